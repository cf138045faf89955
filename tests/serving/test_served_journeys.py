"""Journeys on Ray: served answers equal offline and scored ones, all are billed, and the documented commands work."""

from __future__ import annotations

import csv
import io
import json
import os
import re
import shutil
import signal
import subprocess
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import psutil
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

import coe
from coe.errors import InvalidInput
from coe.gateway.hosting.plan import served_routes
from coe.opening import kind_of
from coe.placement.servers import timing
from coe.project.running import running
from coe.router.balancing import ROUTER
from coe.serving.cluster.applications import applications
from coe.serving.cluster.local_cluster import free_port
from coe.serving.replica_discovery import running_replicas
from tests.journeys import steps
from tests.journeys.commands import run
from tests.journeys.matrix import Journey
from tests.journeys.projects import generated_project, model_store
from tests.members.servers.server_case import ONE_AT_A_TIME, PYTHON, SCRIPT, is_gone
from tests.serving.service_case import config_with_two_routers, edit
from tests.serving.service_case import wait_until as poll_until
from tests.support import server_plan_case
from tests.support.stock_cluster import BIN, HTTP_OPTIONS, TIMEOUT_S, StockCluster

pytestmark = pytest.mark.serving

# These need no torch, ONNX exporter or boosted trees, which the environment of `make test-newest` lacks.
JOURNEY = "sklearn-records-parquet-no_students-written-recall-groups-names-planned-servers-constant-fixed"
LONG_JOURNEYS = (
    "function-images-folders-no_students-outlined-accuracy-rows-binary-planned-servers-peak-fixed",
    "hosted-text-jsonl-students_alone-written-differs-rows-names-planned-servers-trace-autoscaled",
)
EDITED_JOURNEY = "function-numbers-csv-no_students-written-accuracy-rows-names-planned-servers-constant-fixed"
QUERIES_PER_TIER = 15


@pytest.mark.parametrize("name", [JOURNEY, *(pytest.param(name, marks=pytest.mark.long) for name in LONG_JOURNEYS)])
def test_served_answers_equal_offline_and_scored_ones_and_are_billed(name, ports, tmp_path):
    with project_on_cluster(name, ports, tmp_path) as project:
        steps.score_with_certified_cascade(project)
        expected = steps.offline_answers(project).groupby("tier").head(QUERIES_PER_TIER)
        assert set(expected["tier"]) == {1, 2}

        try:
            run(project.folder, "up", "--yes", "--address", ports.address)
            url = running(coe.open(project.folder)).url
            assert_answers(url, project, expected)
            poll_until(lambda: count_billed_answers(project) >= len(expected))
        finally:
            run(project.folder, "down")

        check_service_report(project, len(expected))


@pytest.mark.long
def test_serve_run_reload_certifies_and_serves_edited_code(ports, tmp_path):
    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:
        before = steps.offline_answers(project)

        with serve_run(["coe.serve:app", "--reload"], project.folder, ports, tmp_path / "log") as wait_until_ready:
            url = wait_until_ready(1)
            assert_answers(url, project, before.head(QUERIES_PER_TIER))

            # The small model becomes less confident, so the cascade escalates more rows.
            edit(project.folder / "small.py", "return MODEL", "return 0.1 + 0.7 * MODEL")
            wait_until_ready(2)
            certified = coe.read(project.folder / ".coe/predictions.npz")
            assert certified.probs[:, certified.members.index("small")].max() <= 0.801

            assert_answers(url, project, changed_answers(project, before))


@pytest.mark.long
def test_serve_run_serves_a_written_plan_and_reloads_it(ports, tmp_path):
    folder = tmp_path / "deployment" / "cluster"
    arguments = ["coe.serve:planned", "folder=cluster", "--reload"]

    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:
        before = steps.offline_answers(project)
        run(project.folder, "plan", "--write", folder)

        with serve_run(arguments, folder.parent, ports, tmp_path / "log") as wait_until_ready:
            url = wait_until_ready(1)
            assert_answers(url, project, before.groupby("tier").head(QUERIES_PER_TIER))

            edit(project.folder / "coe.yaml", "confidence >= 0.8", "confidence >= 0.95")
            run(project.folder, "plan", "--write", tmp_path / "rewritten")
            (tmp_path / "rewritten" / "serve.yaml").replace(folder / "serve.yaml")  # one change, so one deployment
            wait_until_ready(2)
            assert_answers(url, project, changed_answers(project, before))


@pytest.mark.long
def test_coe_up_adds_a_model_to_a_running_service(ports, tmp_path):
    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:
        settings = project.read_settings()
        expected = steps.offline_answers(project).groupby("tier").head(QUERIES_PER_TIER)

        # The large model leaves room for the others, so nothing has to restart.
        settings["placement"] = {"large": {"machine": "router", "replicas": 1, "share": 0.25}}
        project.write_settings(settings | {"cascade": ["large"]})

        try:
            run(project.folder, "up", "--yes", "--address", ports.address)
            service = running(coe.open(project.folder))
            routers = running_replicas(service.application)[ROUTER]

            project.write_settings(settings)
            run(project.folder, "up", "--yes", "--address", ports.address)

            assert running_replicas(service.application)[ROUTER] == routers
            assert_answers(service.url, project, expected)
        finally:
            run(project.folder, "down")


@pytest.mark.long
def test_coe_up_names_a_model_that_fails_only_on_the_cluster(ports, tmp_path):
    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:
        # Replicas warm up with zeros, so this model starts.
        failure = "if 'PLACE' in __import__('os').environ and batch.any():\n        raise KeyError('age')\n    "
        edit(project.folder / "small.py", "return MODEL", f"{failure}return MODEL")

        try:
            with pytest.raises(coe.Unavailable, match="small raised .*KeyError: 'age'"):
                coe.open(project.folder).up(address=ports.address)
        finally:
            run(project.folder, "down")


@pytest.mark.long
def test_the_bill_is_shared_among_teams_by_their_queries(ports, tmp_path):
    queries = {"search": 3, "shop": 9}

    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:
        new_token = ("token", "new", "--add", "tokens.yaml", "--name")
        tokens = {team: run(project.folder, *new_token, team).stdout.strip() for team in queries}
        settings = project.read_settings()
        settings["service"] |= {"access": {"tokens": "tokens.yaml"}, "billing": {"split": "queries"}}
        project.write_settings(settings)

        try:
            run(project.folder, "up", "--yes", "--address", ports.address)
            url = running(coe.open(project.folder)).url
            for team, count in queries.items():
                body = {"items": [{"input": request_input(project.rows, position)} for position in range(count)]}
                headers = {"authorization": f"Bearer {tokens[team]}"}
                httpx.post(f"{url}/predict", json=body, headers=headers, **HTTP_OPTIONS).raise_for_status()
        finally:
            run(project.folder, "down")

        usd = Counter()
        for charge in csv.DictReader(io.StringIO(run(project.folder, "report", "--focus").stdout)):
            usd[charge["x_Team"]] += float(charge["EffectiveCost"])

    assert usd["search"] > 0
    assert usd["shop"] == pytest.approx(3 * usd["search"], rel=0.01)


@pytest.mark.long
def test_the_builder_needs_tokens_if_the_proxy_calls_routers_on_other_machines(ports, tmp_path, monkeypatch):
    monkeypatch.setattr("coe.serving.cluster.service.routers_may_be_apart", lambda _: True)

    with project_on_cluster(EDITED_JOURNEY, ports, tmp_path) as project:

        def build(*, has_direct_ingress):
            monkeypatch.setattr("coe.serving.cluster.service.has_direct_ingress", lambda: has_direct_ingress)
            kind = kind_of(coe.open(project.folder))
            with kind.deploying(is_local=False, needs_nodes=True, is_config=False, notify=print) as deployment:
                return deployment.blueprint

        assert build(has_direct_ingress=False).config["http_options"]["host"] == "127.0.0.1"
        with pytest.raises(InvalidInput, match="must listen on all interfaces.*token"):
            build(has_direct_ingress=True)


@pytest.mark.long
def test_a_scrape_counts_the_queries_of_all_routers(ports, deployed):
    url = f"http://127.0.0.1:{ports.http}"
    statuses = []

    def queries_by_router():
        queries = Counter()
        for family in text_string_to_metric_families(httpx.get(f"{url}/metrics", **HTTP_OPTIONS).text):
            for sample in family.samples:
                if sample.name == "coe_requests_total" and sample.labels["status"] != "failed":
                    queries[sample.labels["router"]] += sample.value
        return +queries

    def have_both_answered():
        for _ in range(10):
            response = httpx.post(f"{url}/predict", json={"items": [{"input": [0.5, 0.5]}]}, **HTTP_OPTIONS)
            statuses.append(response.status_code)
        return len(queries_by_router()) == 2

    with deployed(config_with_two_routers()):
        poll_until(have_both_answered)
        poll_until(lambda: queries_by_router().total() == statuses.count(200))


@pytest.mark.long
def test_self_hosted_servers_run_locally_and_doctor_reports_their_restart(tmp_path):
    command = f"{PYTHON} {SCRIPT.name} --port {{port}} --model"
    port = free_port()
    settings = {
        "models": {name: {"serve": f"{command} {name}", "gpus": 1, "parameters": "4B"} for name in ("small", "large")},
        "machines": ["aws/g6.xlarge"],
        "routes": {"chat": {"ask": ["small"], "else": "large", "worse": "at most 2%"}},
        "promise": {"load": "0.2/s", "p99": "60 s"},
        "service": {"port": port},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))
    shutil.copy(SCRIPT, tmp_path)
    shell = StockCluster({name: value for name, value in os.environ.items() if not name.startswith("RAY_")})

    def ask_large():
        """Return the process of the server that answers."""
        request = {"model": "chat", "messages": [{"role": "user", "content": "Hello"}]}
        response = httpx.post(f"http://127.0.0.1:{port}/v1/chat/completions", json=request, **HTTP_OPTIONS)
        reply = response.raise_for_status().json()
        assert reply["choices"][0]["message"]["content"] == "large"
        return psutil.Process(int(reply["id"]))

    try:
        shell.output("coe", "up", "--local", "--yes", cwd=tmp_path)
        ask_large().kill()
        replacement = ask_large()
        diagnosis = shell.output("coe", "doctor", cwd=tmp_path)
    finally:
        shell.output("coe", "down", cwd=tmp_path)

    [large, small] = [line for line in diagnosis.splitlines() if line.startswith("server ")]
    assert f"(pid {replacement.pid}); restarts: 1, last failure" in large, diagnosis
    assert "small" in small
    assert "restarts" not in small
    assert is_gone(replacement)

    servers = coe.open(tmp_path).report().servers
    assert sum(server.usd for server in servers) > 0


@pytest.mark.long
def test_an_update_whose_server_does_not_start_is_rolled_back(tmp_path):
    command = f"{PYTHON} {SCRIPT.name} --port {{port}} --model"
    port = free_port()
    settings = {
        "models": {name: {"serve": f"{command} {name}", "gpus": 0} for name in ("small", "large")},
        "machines": {"here": 0.1},
        "routes": {"chat": {"ask": ["small"], "else": "large"}},
        "service": {"port": port},
    }
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))
    shutil.copy(SCRIPT, tmp_path)
    shell = StockCluster({name: value for name, value in os.environ.items() if not name.startswith("RAY_")})

    try:
        shell.output("coe", "up", "--yes", cwd=tmp_path)
        settings["models"]["large"]["serve"] = f"{command} larger --status not-a-number"
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings))
        refused = shell.run("coe", "up", "--yes", cwd=tmp_path)

        request = {"model": "chat", "messages": [{"role": "user", "content": "Hello"}]}
        response = httpx.post(f"http://127.0.0.1:{port}/v1/chat/completions", json=request, **HTTP_OPTIONS)
    finally:
        shell.output("coe", "down", cwd=tmp_path)

    message = " ".join(refused.stderr.split())
    assert refused.returncode != 0
    assert "invalid int value: 'not-a-number'" in message
    assert "Rolled back to the previous version" in message
    assert response.raise_for_status().json()["choices"][0]["message"]["content"] == "large"


@pytest.mark.long
def test_a_self_hosted_server_is_measured_on_a_node_of_the_cluster(ports, tmp_path, monkeypatch):
    monkeypatch.setattr(timing, "RUN_S", 0.1)
    monkeypatch.setattr(timing, "CONCURRENCIES", (1, 2))
    (tmp_path / "server.py").write_text(f"import os\nopen('pid', 'w').write(str(os.getpid()))\n{ONE_AT_A_TIME}")
    project = server_plan_case.project(
        tmp_path,
        models={
            "a": {"serve": f"{PYTHON} server.py {{port}}", "gpus": 1, "parameters": "135M"},
            "b": {"openai": "b", "at": "http://b.invalid/v1", "usd_per_hour": 1},
        },
        machines=[{"t4": {"vcpus": 2, "memory_gib": 16, "accelerator": "T4", "usd_per_hour": 0.5}}],
        traffic={"completion_tokens": 10},
        promise={"load": 0.1, "p99": "60 s"},
    )

    run(tmp_path, "plan", "--measure", ports.address)

    (option,) = served_routes(project).options
    assert option.timed.origin == "measured"
    assert 0 < option.carries_per_s(0.99, 30) < 1 / (10 * 0.004), "each token takes the server 4 ms"
    poll_until(lambda: not psutil.pid_exists(int((tmp_path / "pid").read_text())))


@contextmanager
def project_on_cluster(name, ports, root):
    """Generate a journey's project for the shared cluster, and afterward delete the ledger that its router wrote."""
    with generated_project(Journey.parse(name), model_store(root), root) as project:
        service_name = f"journey-{free_port()}"
        fit_to_cluster(project, service_name, ports.http)
        try:
            yield project
        finally:
            shutil.rmtree(Path.home() / ".coe" / service_name, ignore_errors=True)


@contextmanager
def serve_run(arguments, folder, ports, log):
    """Run `serve run` until Ctrl-C. Yield a function that waits for its n-th deployment, and returns the URL."""
    with log.open("w") as output:
        process = subprocess.Popen(
            [BIN / "serve", "run", *arguments, "--address", ports.address],
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # background jobs ignore it
        )

    def ready_urls():
        text = log.read_text()
        assert process.poll() is None, text
        assert not re.search("^Error: ", text, re.MULTILINE), text
        return re.findall(r"is ready at (\S+)/", text)

    def wait_until_ready(deployments):
        poll_until(lambda: len(ready_urls()) >= deployments)
        return ready_urls()[-1]

    try:
        yield wait_until_ready
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(TIMEOUT_S)
        finally:
            process.kill()

    assert process.returncode == 0, log.read_text()
    assert not applications()


def changed_answers(project, before):
    """Return the offline answers of an edited project, for some rows whose tier the edit has changed."""
    after = steps.offline_answers(replace(project))  # a copy has no cached plan
    changed = after[after["tier"] != before["tier"]]
    assert len(changed) > 0
    return changed.head(QUERIES_PER_TIER)


def assert_answers(url, project, expected):
    answers = [predict(url, request_input(project.rows, position)) for position in expected.index]
    assert [answer["answer"] for answer in answers] == list(expected["answer"])
    assert [answer["tier"] for answer in answers] == list(expected["tier"])


def fit_to_cluster(project, service_name, port):
    """Plan for the shared cluster's head node, with an SLO that a busy machine cannot miss."""
    settings = project.read_settings()
    settings["name"] = service_name
    settings["machines"] = [{"router": {"vcpus": 2, "memory_gib": 8, "usd_per_hour": 0.1, "quota": 1}}]
    settings["timings"] = {name: {"core": {1: "1 ms", 8: "2 ms"}} for name in settings["timings"]}
    settings["promise"]["p99"] = "120 s"
    settings["service"] = {**settings.get("service", {}), "port": port}
    project.write_settings(settings)


def request_input(rows, position):
    if rows.inputs == "images":
        return rows.x[position].tolist()
    if rows.inputs == "numbers":
        return rows.x.iloc[position].tolist()
    if rows.inputs == "text":
        return rows.x["text"][position]
    return json.loads(rows.x.iloc[position].to_json())


def predict(url, item):
    response = httpx.post(f"{url}/predict", json={"items": [{"input": item}]}, **HTTP_OPTIONS)
    assert response.status_code == 200, response.text
    return response.json()["answers"][0]


def count_billed_answers(project):
    try:
        return coe.open(project.folder).report().served.answered
    except InvalidInput:  # the ledger has no answer yet
        return 0


def check_service_report(project, queries):
    """`coe report` counts every query, and gives the same dollars as text, as JSON, as FOCUS and in Python."""
    report = coe.open(project.folder).report()
    assert (report.served.answered, report.served.failed, report.served.unaccounted) == (queries, 0, 0)
    assert run(project.folder, "report", "--json").json() == report.model_dump(mode="json")
    steps.assert_mentions_dollars(run(project.folder, "report"), report.month.usd)

    jobs_usd = sum(bill["usd"] for bill in run(project.folder, "report", "--jobs", "--json").json())
    charges = csv.DictReader(io.StringIO(run(project.folder, "report", "--focus").stdout))
    total_usd = sum(float(charge["EffectiveCost"]) for charge in charges)
    assert total_usd == pytest.approx(report.cost("allocation").usd + jobs_usd, abs=1e-6)
