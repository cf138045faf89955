"""Measurements lower the headroom with `target_utilization: auto`, and a trial measures another GPU type."""

from __future__ import annotations

import re
from contextlib import nullcontext

import pytest
import yaml

import coe
from coe.cost.money import monthly
from coe.deploy.retraining import observing
from coe.deploy.services.on_cluster import remember
from coe.errors import InvalidInput
from coe.ledger.report.sums.totals import Totals
from coe.opening import kind_of
from coe.placement.automatic_target import AUTOMATIC_TARGET
from coe.placement.corrections import scaled_profile
from coe.placement.evidence import ServedTraffic
from coe.project.kind import PlanOptions
from coe.project.stages.timings import Timings
from coe.types import Profiles
from tests.journeys.commands import run
from tests.project.test_replanning import edit, scores
from tests.support.classifiers.virtual_service import write_project

pytestmark = pytest.mark.long

GUARANTEE = "differs: at most 2% from large"


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Return a function that gives a project a ledger of hours in which everything went as planned."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_TMPDIR", str(tmp_path))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)

    def serve_as_planned(project, plan, hours, load=1.0, **fields):
        reached = [round(3600 * load * plan.workload.rate_per_s * share) for share in plan.stats.reach]
        totals = Totals(2)
        totals.answered = [reached[0] - reached[1], reached[1]]
        for placement, curve in zip(plan.placements, plan.batch_curves, strict=True):
            tier = plan.cascade.tier_of(placement.member)
            calls = totals.calls[tier, placement.member, placement.node_type]
            calls.calls = calls.items = calls.ok_items = reached[tier] * placement.traffic
            calls.times.add(placement.batch_size, curve.busy_s[-1], calls=1000)

        remember(project.cache, plan)
        history = [ServedTraffic(plan, totals, 3600.0 * hour, **fields) for hour in range(1, hours + 1)]
        monkeypatch.setattr(observing, "served_hours", lambda _: history)

    return serve_as_planned


def note_of(check, code):
    return " ".join(note.text for note in check.all_notes if note.code == code)


def test_the_automatic_target_follows_the_evidence(tmp_path, serve):
    project = write_project(tmp_path, scores(4000), GUARANTEE, "placement: {large: {share: 1}}\n")
    first = project.plan()
    serve(project, first, hours=23)
    assert project.check().plan.nodes == first.nodes

    serve(project, first, hours=24)
    automatic = project.check()
    month = monthly(automatic.plan)
    assert month.usd < monthly(first).usd
    assert re.fullmatch(r"the target utilization is 82% for large.* \(planned: 60%\)", *automatic.plan_change.reasons)
    assert month.single_usd < monthly(first).single_usd, "the baseline gets the same target"

    serve(project, first, hours=24, burst_per_s=1.98 * first.workload.rate_per_s)
    assert AUTOMATIC_TARGET not in project.check().plan.inputs

    serve(project, first, hours=24, load=1.3)
    overloaded = project.check()
    assert overloaded.plan.nodes == first.nodes
    assert AUTOMATIC_TARGET in automatic.plan.inputs.keys() - overloaded.plan.inputs.keys()

    project = edit(tmp_path, "p99:", "target_utilization: 60%, p99:")
    serve(project, first, hours=24)
    assert project.check().plan.nodes == first.nodes, "a written target stays"


def test_an_autoscaled_service_gets_the_automatic_target(tmp_path, serve):
    settings = "service: {scaling: true}\nplacement: {large: {share: 1}}\n"
    project = write_project(tmp_path, scores(4000), GUARANTEE, settings)
    first = project.plan()
    serve(project, first, hours=24)
    month = monthly(project.check().plan)

    assert month.usd < monthly(first).usd
    assert month.single_usd < monthly(first).single_usd


def test_a_quoted_trial_moves_the_plan_to_a_faster_type(tmp_path, serve, monkeypatch):
    folder = tmp_path / "shop"
    folder.mkdir()
    write_project(folder, scores(4000), GUARANTEE, "service: {access: {anyone: true}}\n")
    edit(folder, "aws/c7i.large", "aws/c7i.large, aws/g4dn.xlarge, aws/g6.xlarge")
    project = edit(folder, "{1: 100 ms, 8: 800 ms}", "{1: 9 s}, T4: {1: 80 ms, 8: 640 ms}, L4: {1: 70 ms, 8: 560 ms}")

    # The written timings stand in for the estimates of a real network.
    written = Timings._all_profiles

    def as_estimates(*arguments):
        profiles = written(*arguments).profiles
        return Profiles(profiles=tuple(profile.model_copy(update={"origin": "estimated"}) for profile in profiles))

    monkeypatch.setattr(Timings, "_all_profiles", as_estimates)

    first = project.plan()
    serve(project, first, hours=1)
    quote = note_of(project.check(), "promising_gpu")
    node_type = re.search(r"\(\$0\.\d\d\): coe plan .*--measure ADDRESS --trial (\S+)", quote)[1]
    assert node_type not in first.node_counts

    run(folder, "plan", "--write", str(tmp_path / "cluster"), "--trial", node_type)
    groups = yaml.safe_load((tmp_path / "cluster/aws.yaml").read_text())["available_node_types"].values()
    (added,) = (group for group in groups if group["node_config"]["InstanceType"] == node_type)
    assert (added["min_workers"], added["max_workers"]) == (0, 1)

    estimate = project.profiles().find("large", project.prices.offer(node_type).accelerator)
    monkeypatch.setattr("coe.serving.cluster.trial_node.rented_node", lambda *_, **__: nullcontext())
    monkeypatch.setattr(Timings, "_profile_on_cluster", lambda *_: ([scaled_profile(estimate, 0.4)], []))
    kind_of(project).plan(PlanOptions(measure="127.0.0.1:1", trial=node_type, as_json=True), print)

    check = coe.open(folder).check()
    assert node_type in check.plan.node_counts
    assert monthly(check.plan).usd < 0.9 * monthly(first).usd
    assert "in a trial" in note_of(check, "measured_timings")
    assert not note_of(check, "promising_gpu")

    with pytest.raises(InvalidInput, match="must be an on-demand instance type from"):
        kind_of(project).plan(PlanOptions(measure="127.0.0.1:1", trial="p5.48xlarge"), print)
