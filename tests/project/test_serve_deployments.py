"""Ray Serve deployments as models, without Ray: entries, consent, pacing, speeds, plans and bills."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from dataclasses import dataclass, field

import numpy as np
import pytest
import yaml

import coe
from coe.cost.deployments import planned_timing
from coe.errors import InvalidInput, Unavailable
from coe.ledger.report.pricing.bill import price_usage
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.members.base import make_runner
from coe.members.profiling.deployments import batch_seconds, time_deployment
from coe.members.runners import deployment_runner
from coe.members.shorthand import member_from
from coe.placement.deployment_evidence import with_deployment_timings
from coe.placement.evidence import ServedTraffic
from coe.project.stages import deployments as stage
from coe.project.stages.deployments import Deployments
from coe.project.stages.observations import store_observations
from coe.project.stages.stored_baseline import baseline_solver
from coe.types import Pool
from coe.types.observations import Observations
from coe.types.records import BatchRun, NodeSpan

ROWS = 1500
LARGE = {"application": "letters", "replica": {"aws/g6.xlarge": 0.8}}
TIMINGS = {"small": {"core": {1: "0.1 ms", 64: "0.2 ms"}}, "large": {"L4": {1: "50 ms", 8: "80 ms", 32: "300 ms"}}}
SMALL = """
import numpy as np

def predict(x):
    p = 1 / (1 + np.exp(-4 * x[:, 0]))
    return np.stack([p, 1 - p], axis=1)
"""


def label_of(item):
    return "a" if item[0] + 0.3 * item[1] ** 2 > 0.3 else "b"


@dataclass
class FakeApplication:
    """Replicas that each take 0.1 s for a batch of up to four items, on a clock that only pauses advance."""

    replicas: int = 1
    answer: object = label_of
    calls: list = field(default_factory=list)
    pauses_s: list = field(default_factory=list)
    now_s: float = 0.0
    settings: object = None

    def call(self, batches):
        items = [item for batch, _ in batches for item in batch]
        seconds = [0.1 * (1 + row // (4 * self.replicas)) for row in range(len(items))]
        self.calls.append(items)
        self.now_s += max(seconds)
        return [self.answer(item) for item in items], seconds

    def count_replicas(self):
        return self.replicas

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.pauses_s.append(round(seconds, 6))
        self.now_s += seconds


@pytest.fixture
def application(monkeypatch):
    fake = FakeApplication()

    @contextmanager
    def connect(_runner):
        yield fake

    monkeypatch.setattr(deployment_runner, "import_path", lambda *_: connect)
    monkeypatch.setattr(deployment_runner, "time", fake)
    monkeypatch.setattr(Deployments, "can_compare_with_log", Deployments.is_approved)
    monkeypatch.setattr(stage, "_read_from_cluster", lambda _: fake.settings)
    return fake


def write_project(folder, large=LARGE, **keys):
    x = np.random.default_rng(0).normal(size=(ROWS, 2)).round(3)
    lines = [f"{a},{b},{label_of((a, b))},{label_of((a, b))}" for a, b in x]
    (folder / "logged.csv").write_text("\n".join(["p,q,label,reply", *lines]))
    (folder / "rows.csv").write_text("\n".join(["p,q,label", *(line[:-2] for line in lines)]))
    (folder / "front_model.py").write_text(SMALL)

    file = {
        "models": {"small": "front_model:predict", "large": large},
        "data": {"file": "logged.csv", "answers": "reply"},
        "machines": ["aws/c7i.xlarge"],
        "promise": {"accuracy": "within 3% of large", "p99": "500 ms", "load": "400/s"},
        "timings": TIMINGS,
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(file | keys))
    return folder


def runner_for(tmp_path, **options):
    member = member_from("large", LARGE | options, tmp_path)
    runner = make_runner(member, Pool(classes=("a", "b"), input_shape=(2,), members=(member,)), tmp_path)
    runner.load()
    return runner


def placement_of(plan, member="large"):
    return next(placement for placement in plan.placements if placement.member == member)


# --- Entries ---


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"application": "letters"}, "replica: aws/g6.xlarge"),
        (LARGE | {"metod": "classify"}, "did you mean 'method'"),
        (LARGE | {"bound": "large.pkl"}, "either `application` or `bound`"),
        (LARGE | {"batch": 32}, "batch"),
        (LARGE | {"call": "nowhere:call"}, "there is no module nowhere"),
        (LARGE | {"usd_per_hour": 1}, "either by `replica` or by `usd_per_hour`"),
        (LARGE | {"gpus": 2}, "must be at most 1"),
        (LARGE | {"cpus": 2}, "how many GPUs"),
        (LARGE | {"replica": "aws/g6.*"}, "must be one instance type"),
        (LARGE | {"replica": "aws/g6.xlarg"}, "large.replica"),
        (LARGE | {"replica": "aws/g4dn.xlarge"}, "write `replica` instead"),
    ],
)
def test_an_invalid_entry_is_refused(tmp_path, entry, message):
    with pytest.raises(InvalidInput, match=message):
        _ = coe.open(write_project(tmp_path, entry)).prices


@pytest.mark.parametrize(
    ("keys", "usd_per_hour"),
    [
        ({"usd_per_hour": 0.3}, 0.3),
        ({"replica": {"aws/g6.12xlarge": 4.0}}, 1.0),
        ({"replica": {"aws/g6.12xlarge": 4.0}, "gpus": 0.5}, 0.5),
        ({"replica": {"aws/g6.12xlarge": 4.0}, "gpus": 1, "cpus": 24}, 2.0),
        ({"replica": "aws/c7i.xlarge"}, 0.2),
        ({"replica": "aws/c7i.xlarge", "cpus": 1}, 0.05),
    ],
)
def test_a_replica_pays_its_share_of_a_node(tmp_path, keys, usd_per_hour):
    timings = {"large": {"replica": {1: "50 ms"}}}
    write_project(tmp_path, {"application": "letters", **keys}, timings=timings, machines=[{"aws/c7i.xlarge": 0.2}])

    assert coe.open(tmp_path).prices.api("serve:large").servers.usd_per_hour == pytest.approx(usd_per_hour)


def test_create_asks_for_the_hardware_of_a_bare_deployment(tmp_path):
    bound = type("Application", (), {"__module__": "ray.serve.deployment"})()

    with pytest.raises(InvalidInput, match=r'"large": \{"bound": large, "replica": '):
        coe.Project.create(tmp_path, models={"large": bound}, data=np.zeros((9, 2)), machines="here", promise={})


# --- Calls ---


def test_a_running_application_rests_as_long_as_it_has_worked(tmp_path, application):
    runner_for(tmp_path).predict(np.zeros((40, 2), dtype=np.float32))

    assert [len(items) for items in application.calls] == [16, 16, 8]
    assert application.pauses_s == [0.0, 0.4, 0.4]


@pytest.mark.parametrize(
    ("output", "options", "probs"),
    [
        ("b", {}, [0, 1]),
        (1, {}, [0, 1]),
        (0.75, {}, [0.25, 0.75]),
        ([0.25, 0.75], {}, [0.25, 0.75]),
        ({"label": "a", "score": 0.9}, {"output": "label"}, [1, 0]),
    ],
)
def test_outputs_are_read_like_a_functions(tmp_path, application, output, options, probs):
    application.answer = lambda _: output

    assert runner_for(tmp_path, **options).predict(np.zeros((3, 2), dtype=np.float32)).tolist() == [probs] * 3


def test_a_dict_needs_its_key(tmp_path, application):
    application.answer = lambda _: {"label": "a", "confidence": 0.9}

    with pytest.raises(InvalidInput, match="`output: label`"):
        runner_for(tmp_path).predict(np.zeros((1, 2), dtype=np.float32))


def test_failing_calls_back_off_and_then_say_how_they_were_made(tmp_path, application):
    application.answer = lambda _: RuntimeError("no attribute 'json'")

    with pytest.raises(Unavailable, match=r"no attribute 'json'.*handle\.classify\.remote\(item\)"):
        runner_for(tmp_path, method="classify").predict(np.zeros((1, 2), dtype=np.float32))
    assert application.pauses_s == [0.0, 0.1, 0.2]


# --- Speed ---


@pytest.mark.parametrize("replicas", [1, 3])
def test_the_measured_speed_is_that_of_one_replica(tmp_path, application, replicas):
    application.replicas = replicas
    member = member_from("large", LARGE, tmp_path)
    pool = Pool(classes=("a", "b"), input_shape=(2,), members=(member,))

    assert time_deployment(member, pool, tmp_path, np.zeros((9, 2), np.float32)) == {1: 0.1, 2: 0.1, 4: 0.1, 8: 0.2}


def test_one_straggler_hardly_changes_a_batchs_time():
    assert batch_seconds([0.1] * 23 + [0.2]) < 0.11


@pytest.mark.parametrize(("slo_s", "batch_size"), [(1.0, 32), (0.5, 8), (0.01, 1)])
def test_the_planned_batch_is_the_most_efficient_within_the_slo(slo_s, batch_size):
    assert planned_timing({1: 0.05, 8: 0.08, 32: 0.3}, slo_s).batch_size == batch_size


# --- Projects ---


@pytest.mark.slow
def test_no_call_is_made_without_consent_and_none_is_repeated(tmp_path, application):
    write_project(tmp_path, data="rows.csv", timings={"small": TIMINGS["small"]})
    with pytest.raises(InvalidInput, match=r"running application 'letters'.*coe check --yes"):
        coe.open(tmp_path).check()
    assert not application.calls

    questions = []
    coe.open(tmp_path, go_on=lambda question: questions.append(question) or True).check()
    assert len(questions) == 1
    assert sum(map(len, application.calls)) > ROWS - 10

    application.calls.clear()
    write_project(tmp_path, LARGE | {"replica": {"aws/g6.xlarge": 0.5}}, data="rows.csv", timings={})
    coe.open(tmp_path).check()
    assert not application.calls

    with pytest.raises(InvalidInput, match="would send requests to large"):
        coe.open(tmp_path).predict([[0.1, 0.1]])


@pytest.mark.slow
def test_a_log_needs_no_call_and_is_compared_once_calls_are_approved(tmp_path, application):
    assert "large was not called" in str(coe.open(write_project(tmp_path)).check())
    assert not application.calls

    assert "which it repeats on" in str(coe.open(tmp_path, go_on=lambda _: True).check())
    assert 32 <= sum(map(len, application.calls)) <= 200


@pytest.fixture(scope="module")
def planned(tmp_path_factory):
    project = coe.open(write_project(tmp_path_factory.mktemp("front")))
    return project, project.plan()


@pytest.mark.slow
def test_a_report_solves_the_baselines_replicas_for_its_load(planned):
    project, plan = planned
    solved = baseline_solver(project.cache, plan)(RunningTotals(plan, 0.0).usage(60.0), 150.0)

    assert solved.baseline.servers == 3  # 60/s each
    assert solved.baseline.cost.usd_per_hour_allocation == pytest.approx(0.1785 + 3 * 0.8)


@pytest.mark.slow
def test_the_plan_counts_whole_replicas(planned):
    project, plan = planned
    per_replica_per_s = 0.6 * 8 / 0.08
    behind = np.ceil(400 * plan.stats.reach[-1] / per_replica_per_s)

    assert plan.baseline.servers == 7
    assert placement_of(plan).servers == behind < 7
    assert plan.cost.usd_per_hour_allocation == pytest.approx(0.1785 + 0.8 * behind)
    assert f"large needs {behind:.0f} replicas at the peak (7 alone)" in str(project.check())
    assert "which large cannot take" in project.check().details()


@pytest.mark.slow
def test_a_plan_can_be_made_inside_an_event_loop_as_in_a_notebook(planned):
    async def plan():
        return planned[0].plan(load="100/s")

    assert asyncio.run(plan()).baseline.servers == 2


@pytest.mark.slow
def test_a_deployment_can_vote_in_the_first_tier(tmp_path, application):
    del application
    models = {"small": "front_model:predict", "theirs": {"application": "cheap", "usd_per_hour": 0.1}, "large": LARGE}
    timings = TIMINGS | {"theirs": {"replica": {1: "5 ms", 16: "20 ms"}}}
    cascade = [{"ask": ["small", "theirs"], "answer_if": "all agree"}, "large"]
    write_project(tmp_path, models=models, timings=timings, cascade=cascade)

    plan = coe.open(tmp_path, go_on=lambda _: True).plan()

    assert placement_of(plan, "theirs").servers == 1
    assert [line.usd for line in plan.allocation_lines if line.name == "replicas: theirs"] == pytest.approx([0.1])


def call_of(plan, items, seconds):
    placement = placement_of(plan)
    fee_usd = items * plan.api(placement.api).usd_per_call
    return BatchRun(1, "large", placement.node_type, placement.billed_share, items, 0.0, seconds, "ok", fee_usd)


@pytest.mark.slow
@pytest.mark.parametrize(("counted", "items"), [(5, 100), (1, 100), (1, 1_000_000), (0, 0), (None, 100)])
def test_the_bill_has_the_counted_replicas_or_else_the_planned_ones(planned, counted, items):
    _, plan = planned
    totals = RunningTotals(plan, 0.0)
    totals.add(call_of(plan, items, 60.0), 0.0)
    if counted is not None:
        totals.add(NodeSpan("serve:large", counted, 0.8, 0.0, 3600.0), 0.0)

    replicas = placement_of(plan).servers if counted is None else counted
    assert price_usage(plan, totals.usage(3600.0)).usd == pytest.approx(0.1785 + 0.8 * replicas)


@pytest.mark.slow
@pytest.mark.parametrize(("call_s", "planned_s"), [(0.05, None), (0.1, 0.16), (0.025, 0.055)])
def test_the_ledger_corrects_a_speed(planned, call_s, planned_s):
    project, plan = planned
    stages = project.stages

    totals = Totals(2)
    for number in range(200):  # two thirds of the calls wait for another batch
        totals.add_call(call_of(plan, 1, call_s * (2 if number % 3 else 1)))
    replicas = NodeTime()
    replicas.add(NodeSpan("serve:large", 2, 0.8, 0.0, 100.0))

    traffic = ServedTraffic(plan, totals, 100.0, replicas={"serve:large": replicas})
    seconds = {"large": stages.pricing.deployments.seconds(plan.pool.member("large"))}
    context = (seconds, stages.timings.uncorrected_profiles(), stages.timings.versions_for_speed())
    timings = with_deployment_timings((), traffic, *context)

    assert [timing.seconds for timing in timings] == ([] if planned_s is None else [(planned_s,)])
    assert with_deployment_timings(timings, traffic, *context) == timings


@pytest.mark.long
def test_a_slower_service_gets_more_replicas_without_a_new_search(tmp_path, application):
    del application
    promise = {"accuracy": "within 3% of large", "p99": "1 s", "load": "200/s"}
    write_project(tmp_path, timings={"small": TIMINGS["small"]}, promise=promise)
    project = coe.open(tmp_path, go_on=lambda _: True)
    plan, front, stages = project.plan(), project.front(), project.stages

    totals = Totals(2)
    for _ in range(200):
        totals.add_call(call_of(plan, 1, 0.2))
    replicas = NodeTime()
    replicas.add(NodeSpan("serve:large", 2, 0.8, 0.0, 100.0))
    traffic = ServedTraffic(plan, totals, 100.0, replicas={"serve:large": replicas})
    seconds = {"large": stages.pricing.deployments.seconds(plan.pool.member("large"))}
    timings = with_deployment_timings((), traffic, seconds, project.profiles(), stages.timings.versions_for_speed())
    store_observations(project.cache, Observations(timings=timings))

    later = coe.open(tmp_path)
    assert (plan.baseline.servers, later.plan().baseline.servers) == (9, 17)  # 200/s at 24/s and at 12/s each
    assert later.front() == front
    assert "Measured by the service: large" in str(later.check())


@pytest.mark.slow
def test_scoring_and_a_cluster_of_its_own_are_refused(planned, monkeypatch):
    project, plan = planned
    with pytest.raises(InvalidInput, match="scoring jobs do not call"):
        coe.score(project.folder / "rows.csv", project.folder / "out.csv", project=project.folder)

    monkeypatch.setattr("coe.deploy.up.up.refuse_taken_ports", lambda _: None)
    with pytest.raises(Unavailable, match="another Ray cluster"):
        project.up(local=True)
    assert placement_of(plan).calls_deployment
