"""`coe.Project` gives the same results as the commands for a gateway, with and without self-hosted models."""

import json

import pytest

import coe
from coe.cli.main import run
from coe.gateway.project.config import STATE
from coe.gateway.routes.config import route_from
from coe.gateway.routes.state import RouteState
from tests.project.gateway_case import GATEWAY
from tests.support import server_plan_case


@pytest.fixture
def gateway(tmp_path):
    (tmp_path / "coe.yaml").write_text(GATEWAY)
    return coe.open(tmp_path)


@pytest.fixture
def self_hosted(tmp_path):
    server_plan_case.project(tmp_path, machines="aws/g6e.xlarge", promise={"load": 5, "p99": "20 s"})
    return coe.open(tmp_path)


def command_output(capsys, command, project, *options):
    assert run([command, str(project.folder), *options]) == 0
    return capsys.readouterr().out


def test_check_of_a_gateway_matches_the_command(gateway, capsys):
    check = gateway.check()

    assert check.as_dict()["routes"]["gpt-4o"]["else"] == "large"
    assert check.as_dict() == json.loads(command_output(capsys, "check", gateway, "--json"))
    assert str(check).startswith(command_output(capsys, "check", gateway).rstrip())


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda project: project.plan(), id="plan"),
        pytest.param(lambda project: project.check(load="5/s"), id="check-with-load"),
        pytest.param(lambda project: project.predictions(), id="predictions"),
        pytest.param(lambda project: project.workload(), id="workload"),
        pytest.param(lambda project: project.cascades(), id="cascades"),
    ],
)
def test_methods_for_classifiers_say_that_the_project_is_a_gateway(gateway, call):
    with pytest.raises(coe.InvalidInput, match="describes an LLM gateway, not classifiers"):
        call(gateway)


def test_report_of_a_gateway_matches_the_command(gateway, capsys):
    with pytest.raises(coe.Unavailable, match="no gateway has written"):
        gateway.report()

    route = route_from("gpt-4o", {"ask": ["mini"], "else": "large"}, {"mini": {}, "large": {}})
    states = gateway.cache.path(STATE) / "routes"
    states.mkdir(parents=True)
    (states / "gpt-4o.json").write_text(RouteState(route).dump())

    assert gateway.report().model_dump(mode="json") == json.loads(command_output(capsys, "report", gateway, "--json"))


@pytest.mark.slow
def test_plan_and_check_of_self_hosted_models_match_the_command(self_hosted, capsys):
    forecast = json.loads(command_output(capsys, "plan", self_hosted, "--json"))

    assert self_hosted.plan().model_dump(mode="json") == forecast
    assert self_hosted.check().as_dict()["forecast"] == forecast


@pytest.mark.slow
def test_load_and_what_if_apply_to_self_hosted_models(self_hosted):
    assert self_hosted.plan(load="10/s").load_per_s == 10
    assert self_hosted.check(load=10).as_dict()["forecast"]["load_per_s"] == 10
    assert self_hosted.plan(what_if={"aws/g6e.xlarge": 9.0}).now.usd > self_hosted.plan().now.usd


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "subject"), [("gateway", "the gateway"), ("self_hosted", "x g6e.xlarge")])
def test_up_without_a_cluster_proposes_this_machine(kind, subject, request, monkeypatch):
    monkeypatch.delenv("RAY_ADDRESS", raising=False)

    with pytest.raises(coe.Unavailable, match=f"no Ray cluster is specified.*{subject}.*coe up --local"):
        request.getfixturevalue(kind).up()
