"""The loss of a voter in a project: its check, its plan with `survive_node_loss`, its replies and its report."""

import asyncio
import json
import time

import numpy as np
import pytest
import yaml

import coe
from coe.ledger import LedgerReader
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.virtual_clock import run_virtually
from coe.placement.solver.packing import pack_nodes
from coe.router.queries import MemberReply
from coe.router.scaling import replica_bounds
from coe.serving.active_plan import ActivePlan
from coe.serving.http.predict_api import answer_body
from coe.serving.http.request_codecs import answer_lines
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import Scaling
from coe.types.records import Answer
from tests.support.service import voter_loss
from tests.support.service.voter_loss import LOAD_PER_S, VOTERS

pytestmark = pytest.mark.slow


def project_with(folder, promise=None, **keys):
    """Three voters and a large model, each of which needs most of a T4's memory."""
    voter_loss.write_project(folder, port=8000)
    settings = yaml.safe_load((folder / "coe.yaml").read_text()) | keys
    settings["promise"] = {key: value for key, value in (settings["promise"] | (promise or {})).items() if value}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))
    return coe.open(folder)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return project_with(tmp_path_factory.mktemp("voters"))


def replicas(plan):
    return {placement.member: placement.replicas for placement in plan.placements}


def test_voters_on_their_own_nodes_need_no_spare_replicas(project):
    plan = project.plan()

    assert replicas(plan) == dict.fromkeys(VOTERS, 1) | {"large": 3}
    assert all(len(node.replicas) == 1 for node in pack_nodes(plan))
    assert [(outage.without, outage.fits) for outage in plan.outages] == [((voter,), True) for voter in VOTERS]
    assert "covered by reduced cascades: small, middle, other" in plan.explain()


def test_the_reduced_cascades_spend_none_of_the_main_error_budget(project):
    certificate = project.plan().cascade.certificate

    assert yaml.safe_load((project.folder / ".coe/looks.yaml").read_text())["questions"] == [
        *certificate.looks.questions
    ]
    assert len(certificate.looks.questions) == 1
    assert certificate == coe.certify(project.stages.cascades.candidate_front(), project.predictions()).certificate


def test_check_says_what_each_loss_costs(project):
    check = project.check()

    assert "Without small, middle or other, a certified cascade escalates" in check.details()
    outages = json.loads(json.dumps(check.as_dict()))["voter_outages"]
    assert [(outage["without"], outage["certified"], outage["bottleneck"]) for outage in outages] == [
        ([voter], True, "large") for voter in VOTERS
    ]


def test_a_pasted_plan_keeps_its_covered_voters(project, tmp_path):
    placement = {voter: {"machine": "t4box", "replicas": 1, "share": 1} for voter in VOTERS}
    assert replicas(project_with(tmp_path, placement=placement).plan()) == replicas(project.plan())


def test_autoscaling_adds_no_spare_to_a_covered_voter(tmp_path):
    load = {"mean": "6/s", "peak": f"{LOAD_PER_S}/s"}
    plan = project_with(tmp_path, {"load": load}, service={"scaling": True, "access": {"anyone": True}}).plan()

    floors = {placement.member: replica_bounds(plan, placement, Scaling()).minimum for placement in plan.placements}
    assert floors == dict.fromkeys(VOTERS, 1) | {"large": 2}
    assert all(outage.fits for outage in plan.outages)


def test_a_voter_that_needs_two_replicas_for_its_load_keeps_a_spare(tmp_path):
    timings = {name: {"core": {1: "60 s"}, "T4": {1: "5 ms"}} for name in VOTERS}
    timings["other"]["T4"] = {1: "100 ms"}
    timings["large"] = {"core": {1: "60 s"}, "T4": {1: "300 ms"}}

    counts = replicas(project_with(tmp_path, timings=timings).plan())

    assert (counts["small"], counts["middle"]) == (1, 1)
    assert counts["other"] >= 3


def test_on_larger_servers_only_one_voter_of_a_type_is_covered(tmp_path):
    server = {"vcpus": 16, "memory_gib": 128, "accelerator": "T4", "accelerators_per_node": 2, "usd_per_hour": 1}
    plan = project_with(tmp_path, {"load": "8/s"}, machines=[{"server": server}]).plan()

    (covered,) = (placement.member for placement in plan.placements if placement.is_covered)
    (outage,) = (outage for outage in plan.outages if outage.without == (covered,))
    assert sorted(replicas(plan)[voter] for voter in VOTERS) == [1, 3, 3]
    assert (replicas(plan)["large"] - 2) * 0.9 >= 8 * outage.escalated * voter_loss.LARGE_S


def test_a_last_tier_without_room_is_said_to_be_too_small(tmp_path):
    cascade = [{"ask": "middle", "answer_if": "confidence >= 0.7"}, "large"]
    check = project_with(tmp_path, {"survive_node_loss": False}, cascade=cascade).check()

    (outage,) = check.plan.outages
    assert (outage.escalated, outage.fits) == (1.0, False)
    assert outage.utilization == pytest.approx(
        LOAD_PER_S * voter_loss.LARGE_S / replicas(check.plan)["large"], rel=0.05
    )
    assert "large cannot take within the SLO: at the peak, some get 503" in check.details()


def test_a_budget_has_no_limit_to_certify_a_reduced_cascade_against(tmp_path):
    promise = {"accuracy": None, "survive_node_loss": False, "budget": "$4000/month"}
    check = project_with(tmp_path, promise).check()

    assert [outage.cascade for outage in check.plan.outages] == [None] * 3
    assert "no cascade is certified" in check.details()


def test_replies_ledger_alert_and_report_name_the_absent_voter(project, tmp_path):
    plan = project.plan()
    table = project.predictions()
    started_s = time.time()

    async def call(placement, batch):
        if placement.member == "middle":
            raise ConnectionResetError
        return MemberReply(table.probs[batch[:, 0].astype(int), table.members.index(placement.member)], 0.001, "node")

    async def serve():
        loop = asyncio.get_running_loop()
        active = ActivePlan(
            plan, ModelAccess(call), RouterSettings(ledger_dir=str(tmp_path)), clock=lambda: started_s + loop.time()
        )
        replies = [await active.predict({f"q{row}": np.array([row])}, 10.0) for row in range(50)]
        alerts = active.totals.view().alerts
        await active.close()
        return replies, alerts

    replies, alerts = run_virtually(serve())

    reduced = sum(answer.without == "middle" for (answer,) in replies)
    assert reduced >= 47
    assert answer_body(["a"], replies[-1], table.classes)["answers"][0]["without"] == ["middle"]
    assert "without" not in answer_body(["a"], replies[0], table.classes)["answers"][0]
    assert "x-coe-without: middle\r\n" in answer_lines(replies[-1])
    assert ("voter_down", "middle") in [(alert.kind, alert.subject) for alert in alerts]

    ledger = LedgerReader(tmp_path)
    assert (
        sum(isinstance(record, Answer) and record.without == "middle" for record in LedgerReader(tmp_path)) == reduced
    )
    assert sum(hour.without["middle"] for hour in ledger.sums().hours) == reduced
    assert summarise(plan, ledger).served.without == {"middle": reduced}


@pytest.mark.long
@pytest.mark.serving
def test_on_ray_the_service_survives_each_voter_a_node_and_a_restart():
    rows, report = voter_loss.measure()

    for row in rows:
        assert row["by the reduced cascade"] > 0, rows
        assert row["differ from offline"] == 0, rows
    assert report["served"]["without"].keys() == set(VOTERS)
