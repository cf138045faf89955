"""An unchanged project needs no solver, and a changed one never gets a stored answer."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace

import pytest

import coe
from coe.cascade.reduced import ReducedCascades
from coe.errors import Infeasible
from coe.opening import kind_of
from coe.placement import sensitivity
from coe.placement.solver.pins import Pin
from coe.project.cache import ProjectCache
from coe.project.check import verdict
from coe.project.kind import PlanOptions
from coe.project.stages import cascades, plans
from coe.project.stages.stored_advice import unless_known_infeasible
from coe.types import Scaling
from coe.types.fingerprints import fingerprint_of
from coe.types.loads import LoadCurve
from tests.support.planning.small_projects import small_project
from tests.support.planning.timed_starter import encoder_timings, write_project

CHECK = """
import sys
from coe.cli.main import run
code = run(["-q", "check", sys.argv[1]])
print(code, [name for name in ("httpx", "numba", "scipy.optimize", "scipy.special") if name in sys.modules])
"""


def write(folder, load="300/s", accuracy="within 2% of large", **settings):
    timings = {"small": encoder_timings(3, 0.1, 4), "large": encoder_timings(15, 4.5, 280)}
    promise = {"accuracy": accuracy, "p99": "500 ms", "load": load}
    keys = {"timings": timings, "machines": ["aws/g4dn.xlarge"], "promise": promise, **settings}
    return write_project(folder, {"small": 0.3, "large": 0.05}, **keys)


def fail(*_arguments, **_keywords):
    raise AssertionError("computed again")


def test_every_change_of_a_request_changes_its_fingerprint():
    request = small_project(0).request
    sample = request.sample
    variants = [
        request,
        request.with_workload(latency_s=9.0),
        replace(request, sample=replace(sample, labels=sample.labels[::-1].copy())),
        replace(request, pins=(Pin("large", frozenset({"a", "b"})),)),
        replace(request, pins=(Pin("large", frozenset({"a", "c"})),)),
        replace(request, load=LoadCurve.daily(10, 30)),
        replace(request, load=LoadCurve.daily(11, 30)),
        replace(request, scaling=Scaling()),
        replace(request, scaling=Scaling(min_replicas=Scaling().min_replicas)),
        replace(request, shadow_share=1.0),
    ]

    assert len(set(map(fingerprint_of, variants))) == len(variants)
    assert fingerprint_of(small_project(0).request) == fingerprint_of(request)


def test_a_result_is_computed_again_after_a_change_of_its_inputs_or_its_file(tmp_path):
    cache = ProjectCache(tmp_path)

    assert cache.get_result("price", float, "a", lambda: 1.0) == 1
    assert cache.get_result("price", float, "a", fail) == 1
    assert cache.get_result("price", float, "b", lambda: 2.0) == 2

    cache.path("results/price.json").write_text("0.0")
    assert cache.get_result("price", float, "b", lambda: 2.0) == 2


def test_a_rejection_is_repeated_only_for_the_same_request_and_built_in_rules(tmp_path):
    cache = ProjectCache(tmp_path)
    request = small_project(0).request

    first, last = request.cascades[0].tiers
    tiers = (first.model_copy(update={"rule": "my_rules:score"}), last)
    custom = request.for_cascades(request.cascades[0].model_copy(update={"tiers": tiers}))

    def reject():
        raise Infeasible(["too slow"], ["a longer SLO"])

    for attempt, compute in ((request, reject), (request, fail), (custom, reject)):
        with pytest.raises(Infeasible) as error:
            unless_known_infeasible(cache, "rejection", attempt, compute)
        assert (error.value.conflict, error.value.nearest) == (("too slow",), ("a longer SLO",))

    assert unless_known_infeasible(cache, "rejection", custom, lambda: "plan") == "plan"
    assert unless_known_infeasible(cache, "rejection", request.with_workload(latency_s=9.0), lambda: "plan") == "plan"


@pytest.mark.slow
def test_an_unchanged_check_prints_the_same_without_importing_the_solvers(tmp_path):
    command = [sys.executable, "-c", CHECK, str(write(tmp_path))]
    environment = os.environ | {"COE_AGREE": "1"}

    first = subprocess.check_output(command, env=environment, text=True).splitlines()
    second = subprocess.check_output(command, env=environment, text=True).splitlines()

    assert first[-1] == "0 ['numba', 'scipy.optimize', 'scipy.special']"
    assert second == [*first[:-1], "0 ['scipy.special']"]  # for the audits' threshold


@pytest.mark.slow
def test_another_load_needs_no_test_but_another_guarantee_does(tmp_path, monkeypatch):
    coe.open(write(tmp_path)).cascades()
    certified = coe.open(tmp_path).cascades()

    with monkeypatch.context() as patch:
        patch.setattr(cascades, "certify_all", fail)
        assert coe.open(write(tmp_path, load="900/s")).cascades() == certified

    stricter = coe.open(write(tmp_path, accuracy="within 1% of large")).cascades()
    assert stricter[0].certificate.epsilon == 0.01


@pytest.mark.slow
def test_another_load_keeps_the_cascades_without_a_voter_but_another_guarantee_does_not(tmp_path, monkeypatch):
    def without_first(load, accuracy):
        noise = {"first": 0.3, "second": 0.3, "large": 0.05}
        write_project(
            tmp_path,
            noise,
            timings={name: encoder_timings(3, 0.1, 4) for name in noise},
            machines=["aws/g4dn.xlarge"],
            cascade=[{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.9"}, "large"],
            promise={"accuracy": accuracy, "p99": "500 ms", "load": load},
        )
        stage = coe.open(tmp_path).stages.cascades
        return stage.certify_without(stage.certified()[0], ["first"])

    reduced = without_first("300/s", "within 2% of large")
    assert reduced.members == ("second", "large")

    with monkeypatch.context() as patch:
        patch.setattr(ReducedCascades, "certify", fail)
        assert without_first("900/s", "within 2% of large") == reduced

    assert without_first("900/s", "within 3% of large").certificate.epsilon == 0.03


@pytest.mark.slow
def test_only_json_prices_the_daily_cycle_and_the_text_keeps_its_warning(tmp_path, monkeypatch):
    # This cascade escalates most queries, so the autoscaled baseline beats its fixed fleet.
    cascade = [{"ask": ["small"], "answer_if": "confidence >= 0.999"}, "large"]
    project = coe.open(write(tmp_path, load="1500/s", cascade=cascade))

    with monkeypatch.context() as patch:
        patch.setattr(plans, "with_daily_cycle", fail)
        text = kind_of(project).check().prose

    (warning,) = (line for line in str(project.check()).splitlines() if "less than this fixed fleet" in line)
    assert warning in text
    assert '"month_with_daily_cycle": {' in kind_of(project).check(as_json=True).verbatim


@pytest.mark.slow
def test_the_text_of_a_check_skips_unread_advice_but_records_what_reports_read(tmp_path, monkeypatch):
    commands = kind_of(coe.open(write(tmp_path, placement={"large": "T4"})))
    with monkeypatch.context() as patch:
        patch.setattr(verdict, "find_cheaper_types", fail)
        patch.setattr(sensitivity, "_relaxations", fail)
        commands.check()
        commands.plan(PlanOptions(), print)

    recorded = coe.read(tmp_path / ".coe/deployment.json").plan
    assert not coe.read(tmp_path / ".coe/cheapest-plan.yaml").loads

    check = coe.open(tmp_path).check()
    details = {"sensitivities", "loads"}
    assert recorded.model_dump(exclude=details) == check.plan.model_dump(exclude=details)
    for brief, full in zip(recorded.loads, check.plan.loads, strict=True):
        assert brief.single_usd_per_hour == full.single_usd_per_hour
        assert brief == full or brief.rate_per_s > recorded.workload.rate_per_s
    assert all(point.cascade_usd_per_hour for point in recorded.loads)
    assert len(recorded.loads) == len(check.cheapest.loads) > 1


@pytest.mark.slow
def test_a_plan_is_the_same_after_a_plain_check_and_stays_complete(tmp_path):
    planned = write(tmp_path / "planned" / "project", load="3000/s")
    kind_of(coe.open(planned)).check(as_json=True)

    checked = write(tmp_path / "checked" / "project", load="3000/s")
    kind_of(coe.open(checked)).check()
    assert not coe.read(checked / ".coe/plan.yaml").sensitivities

    plan = coe.open(checked).plan()
    assert plan.sensitivities
    assert plan == coe.read(planned / ".coe/plan.yaml") == coe.read(planned / ".coe/deployment.json").plan

    kind_of(coe.open(checked)).check()
    assert coe.read(checked / ".coe/deployment.json").plan == plan
