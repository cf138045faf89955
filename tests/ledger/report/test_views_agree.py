"""Every view of a ledger states the same bill and the same saving, and they are those of an independent oracle.

The generated services are fixed or autoscaled, have up to three routers, may be updated, and run into a new month.
"""

from __future__ import annotations

import csv
import io
import json
import re
from contextlib import redirect_stdout
from dataclasses import dataclass
from itertools import permutations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from coe.cli.main import run
from coe.deploy.services.on_cluster import remember
from coe.ledger import Ledger
from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import report_so_far
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.project.cache import ProjectCache
from coe.serving.shared_totals import SharedTotals
from coe.types import LoadPoint, Plan
from coe.types.records import Answer, BatchRun, NodeSpan
from docs.recordings import copy_recording
from tests.support import report_case as case
from tests.support import whole_ledger as oracle
from tests.support.ledger_case import autoscaled_plan, write

pytestmark = pytest.mark.slow

DECEMBER_S = 1_796_083_200.0
PLANNED_PER_S = 0.1
SINGLE_RENT = ((0.02, 3.96), (0.06, 7.56), (0.1, 11.16))


@dataclass
class Deployment:
    """One plan's time in service, with the records of each minute."""

    plan: Plan
    routers: int
    start_s: float
    minutes: list[list]

    @property
    def end_s(self):
        return self.start_s + 60 * len(self.minutes)

    @property
    def records(self):
        return [record for minute in self.minutes for record in minute]

    def expected(self, figure, since_s=0.0, until_s=float("inf"), **options):
        since_s = max(since_s, self.start_s)
        until_s = min(until_s, self.end_s)
        return figure(self.plan, self.records, since_s, until_s, **options) if since_s < until_s else 0.0

    def seen_by(self, router, minute):
        """Return one router's records of a minute: all node time, and its share of the rest."""
        return [r for n, r in enumerate(minute) if isinstance(r, NodeSpan) or n % self.routers == router]


def build_plan(name, is_autoscaled, has_extras):
    """Return a plan for 6 queries a minute. The extras are fees for the baseline, and a price for mistakes."""
    plan = case.plan()
    fees_usd_per_hour = 0.9 if has_extras else 0.0
    baseline = {"fees_usd_per_hour": fees_usd_per_hour, "mistakes_usd": 0.001 if has_extras else None}

    changes = {
        "name": name,
        "workload": plan.workload.model_copy(update={"rate_per_s": PLANNED_PER_S}),
        "stats": plan.stats.model_copy(update={"mistakes_usd": 0.003 if has_extras else None}),
        "baseline": plan.baseline.model_copy(update=baseline),
        "loads": tuple(
            LoadPoint(rate_per_s=rate, single_usd_per_hour=usd, is_single_exact=True)
            for rate, usd in ((0.02, 2.0), (0.05, 6.0))
        ),
    }
    plan = plan.model_copy(update=changes)
    return autoscaled_plan(SINGLE_RENT, plan, 730 * fees_usd_per_hour) if is_autoscaled else plan


def minute_of_service(plan, start_s, queries, large_nodes):
    counts = {"a100-node": large_nodes if plan.month else 1}
    records = [NodeSpan(name, counts.get(name, 1), usd, start_s, start_s + 60) for name, usd in case.PRICES.items()]

    for number in range(queries):
        at_s = start_s + 1 + 6 * number
        answer = oracle.FAILED if number == 6 else 0
        records.append(BatchRun(0, "small", "t4-node", 0.5, 1, at_s, 0.25, "ok", 0.002))
        records.append(BatchRun(1, "large", "a100-node", 1.0, 1, at_s, 0.25, "late" if number == 2 else "ok"))
        records.append(Answer("q", at_s, at_s + 0.25, number % 2, answer, 1.0, False))
    return records


def deploy(folder, start_s, settings, **limits):
    """Serve one plan after the other, and write the ledgers of all routers."""
    (folder / "coe.yaml").write_text("name: tiny\nmodels: {a: a.onnx}\n")

    deployments = []
    for number, (is_autoscaled, has_extras, routers, phases) in enumerate(settings):
        deployment = Deployment(build_plan(f"plan-{number}", is_autoscaled, has_extras), routers, start_s, [])
        for minutes, queries, large_nodes in phases:
            for _ in range(minutes):
                deployment.minutes.append(minute_of_service(deployment.plan, deployment.end_s, queries, large_nodes))

        for router in range(routers):
            records = [record for minute in deployment.minutes for record in deployment.seen_by(router, minute)]
            name = f"run{number}-{router}"
            write(folder / ".coe/ledger", records, name=name, cluster="one", plan=deployment.plan, **limits)

        deployments.append(deployment)
        start_s = deployment.end_s
    return deployments


def run_routers(deployment):
    """Return each router's own sums, and the first router's copy of the sums of all."""
    own = [RunningTotals(deployment.plan, deployment.start_s, deployment.routers) for _ in range(deployment.routers)]
    shared = [SharedTotals(totals, str(router)) for router, totals in enumerate(own)]

    for number, minute in enumerate(deployment.minutes):
        now_s = deployment.start_s + 60 * number + 59
        for router, totals in enumerate(own):
            for record in deployment.seen_by(router, minute):
                totals.add(record, now_s)
                shared[router].record(record)
            shared[router].publish(now_s)

        for asking, asked in permutations(range(deployment.routers), 2):
            request = shared[asking].known_of(str(asked))
            shared[asking].take(str(asked), request, shared[asked].news(request), now_s)
    return own, shared[0].totals


def coe_report(folder, *options):
    with redirect_stdout(io.StringIO()) as output:
        assert run(["report", str(folder), *options]) == 0
    return output.getvalue()


def focus_totals(folder, *options):
    rows = list(csv.DictReader(io.StringIO(coe_report(folder, "--focus", *options))))
    return sum(float(row["EffectiveCost"]) for row in rows), sum(float(row["x_SavedCost"] or 0) for row in rows)


def assert_states(text, pattern, usd):
    """Check the amount at the `$` of a pattern, to its last printed digit."""
    words = " ".join(re.sub(r"<[^<>]+>", " ", text).split())
    amount = re.search(pattern.replace("$", r"\$(\d[\d,]*(?:\.\d+)?)"), words)[1]
    last_digit = 10.0 ** -len(amount.partition(".")[2])
    assert float(amount.replace(",", "")) == pytest.approx(usd, abs=0.51 * last_digit)


def close_to(expected):
    return pytest.approx(expected, abs=1e-8)


phases = st.lists(st.tuples(st.integers(1, 25), st.integers(0, 8), st.integers(1, 3)), min_size=1, max_size=5)
with_traffic = phases.filter(lambda phases: any(queries for _, queries, _ in phases))
services = st.lists(st.tuples(st.booleans(), st.booleans(), st.integers(1, 3), with_traffic), min_size=1, max_size=2)
BURST = [(10, 1, 1), (8, 7, 3), (25, 0, 2), (25, 2, 1)]


@given(minutes_in_november=st.integers(0, 40), settings=services)
@example(minutes_in_november=20, settings=[(True, True, 3, BURST)])
@example(minutes_in_november=20, settings=[(True, False, 1, BURST), (False, True, 2, BURST)])
@example(minutes_in_november=20, settings=[(False, True, 1, BURST)])
def test_all_views_state_the_bill_and_the_saving_of_the_oracle(tmp_path_factory, minutes_in_november, settings):
    folder = tmp_path_factory.mktemp("service")
    deployments = deploy(folder, DECEMBER_S - 60 * minutes_in_november, settings)

    check_report(folder, deployments[-1], is_updated=len(deployments) > 1)
    check_statements(folder, deployments)
    check_dashboard(deployments[-1])


def check_report(folder, current, is_updated):
    bill_usd = current.expected(oracle.bill_usd)
    single_usd = current.expected(oracle.baseline_usd)
    answers = oracle.answers_between(current.records, current.start_s, current.end_s)

    report = json.loads(coe_report(folder, "--json"))
    assert report["costs"][1]["usd"] == close_to(bill_usd)
    assert report["baseline"]["usd"] == close_to(single_usd)
    assert report["baseline"]["saved_usd"] == close_to(current.expected(oracle.saved_usd))
    check_summary(report["summary"], current)
    if current.plan.month is not None:
        assert sum(hour["usd"] for hour in report["timeline"]["hours"]) == close_to(bill_usd)

    coe_report(folder, "--html", str(folder / "report.html"))
    check_headline(coe_report(folder), current)
    for text in (coe_report(folder, "--details"), (folder / "report.html").read_text()):
        assert_states(text, r"= total \(allocation\) $", bill_usd)
        assert_states(text, r"alone 1M queries \S+ \S+ $", 1e6 * single_usd / answers)
        check_headline(text, current)
        assert ("covers only the current plan" in " ".join(text.split())) == is_updated


def check_summary(summary, current):
    to_month = 730 * 60 / len(current.minutes)
    parts_usd = {cost["name"]: cost["usd_per_month"] for cost in summary["costs"]}

    assert summary["saved_usd_per_month"] == pytest.approx(to_month * current.expected(oracle.saved_usd), abs=1e-5)
    assert sum(parts_usd.values()) == pytest.approx(summary["cost"]["value"])
    parts_usd.pop("misclassifications", None)
    assert sum(parts_usd.values()) == pytest.approx(to_month * current.expected(oracle.bill_usd))


def check_headline(text, current):
    to_month = 730 * 60 / len(current.minutes)
    saved_usd = current.expected(oracle.saved_usd)

    if saved_usd > 0.005 * current.expected(oracle.baseline_usd):
        assert_states(text, "$ a month saved", to_month * saved_usd)
    elif "The saving at this load is uncertain" in text:  # The baseline saves nothing only if it is rounded down.
        costs = re.search(r"costs \$(\S+) a month, and .*? would cost \$(\S+) to \$([\d,]+)", " ".join(text.split()))
        usd, low_usd, high_usd = (float(cost.replace(",", "")) for cost in costs.groups())
        assert low_usd - usd == pytest.approx(to_month * saved_usd, abs=1.5)
        assert high_usd > usd
    else:
        assert re.search("Nothing saved|One model is cheaper", text)


def check_statements(folder, deployments):
    def expected(*period):
        figures = (oracle.bill_usd, oracle.saved_usd)
        return tuple(sum(deployment.expected(figure, *period) for deployment in deployments) for figure in figures)

    assert focus_totals(folder) == close_to(expected())
    assert_states(coe_report(folder, "--all"), r"= total \S+ $", expected()[0])

    for month, period in {"2026-11": (0.0, DECEMBER_S), "2026-12": (DECEMBER_S, float("inf"))}.items():
        bill_usd, saved_usd = expected(*period)
        if bill_usd:
            assert focus_totals(folder, "--month", month) == close_to((bill_usd, saved_usd))
            text = coe_report(folder, "--month", month)
            assert_states(text, "$ in total", bill_usd)
            assert_states(text, "About $ (?:saved|lost)", abs(saved_usd))


def check_dashboard(current):
    own, of_all = run_routers(current)

    view = live_view(of_all, current.end_s)
    for window in view.windows:
        assert window.costs[1].usd == close_to(current.expected(oracle.bill_usd, window.since_s))
        assert window.baseline.saved_usd == close_to(current.expected(oracle.saved_usd, window.since_s))
    check_headline(view.window("all").saving, current)
    check_summary(view.window("all").summary.model_dump(), current)
    assert report_so_far(of_all).baseline.saved_usd == close_to(current.expected(oracle.saved_usd))

    # The metrics come from each router's own view.
    parts_usd = [live_view(totals, current.end_s).window("all").costs[1].usd for totals in own]
    assert sum(parts_usd) == close_to(current.expected(oracle.bill_usd))


def test_a_sampled_ledger_is_replayed_by_the_hour_across_midnight(tmp_path):
    hours = [(60, 1, 1), (60, 7, 3), (60, 0, 1), (60, 3, 2)]
    (current,) = deploy(tmp_path, DECEMBER_S - 7200, [(True, True, 2, hours)], sample=0.1)

    report = json.loads(coe_report(tmp_path, "--json"))
    _, december_usd = focus_totals(tmp_path, "--month", "2026-12")

    assert report["baseline"]["saved_usd"] == close_to(current.expected(oracle.saved_usd, bin_s=3600))
    assert december_usd == close_to(current.expected(oracle.saved_usd, DECEMBER_S, bin_s=3600))
    assert "hourly means" in coe_report(tmp_path, "--month", "2026-12")


@pytest.mark.parametrize("is_autoscaled", [False, True])
def test_a_second_cluster_with_the_same_traffic_doubles_the_bill_and_the_saving(tmp_path, is_autoscaled):
    (current,) = deploy(tmp_path, DECEMBER_S - 1200, [(is_autoscaled, True, 2, BURST)])
    write(tmp_path / ".coe/ledger", current.records, name="west", cluster="two", plan=current.plan)
    expected = 2 * current.expected(oracle.bill_usd), 2 * current.expected(oracle.saved_usd)

    report = json.loads(coe_report(tmp_path, "--json"))

    assert (report["costs"][1]["usd"], report["baseline"]["saved_usd"]) == close_to(expected)
    assert focus_totals(tmp_path) == close_to(expected)


@pytest.mark.parametrize("sample", [1.0, 0.1], ids=["lines", "sums"])
@pytest.mark.parametrize("is_autoscaled", [False, True])
def test_nodes_are_billed_once_while_the_old_router_drains(tmp_path, is_autoscaled, sample):
    settings = [(is_autoscaled, False, 1, [(5, 4, 2)])] * 2
    old, new = deploy(tmp_path, DECEMBER_S - 300, settings, sample=sample)
    expected = focus_totals(tmp_path)
    assert expected[0] == close_to(old.expected(oracle.bill_usd) + new.expected(oracle.bill_usd))

    for path in tmp_path.glob(".coe/ledger/run0-0*"):
        path.unlink()
    draining = minute_of_service(old.plan, old.end_s, queries=0, large_nodes=2)
    write(tmp_path / ".coe/ledger", old.records + draining, name="old", cluster="one", plan=old.plan, sample=sample)

    bills = json.loads(coe_report(tmp_path, "--all", "--json"))
    assert sum(bill["costs"][1]["usd"] for bill in bills) == close_to(expected[0])
    assert sum(bill["baseline"]["saved_usd"] for bill in bills) == close_to(expected[1])
    assert focus_totals(tmp_path) == close_to(expected)


def test_a_report_from_a_cluster_folder_proposes_only_reports_for_that_folder(tmp_path):
    deploy(tmp_path, DECEMBER_S, [(False, False, 1, [(5, 8, 1)])] * 2)
    (tmp_path / "coe.yaml").rename(tmp_path / "report.yaml")

    text = coe_report(tmp_path, "--json")
    assert set(re.findall(rf"coe (\w+) {tmp_path}", text)) == {"report"}
    assert "coe bench PROJECT, then coe report PROJECT --bench" in text


def test_the_guides_ledger_has_one_saving(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    copy_recording("service")

    report = json.loads(coe_report(".", "--json"))
    hours = (report["window"]["end_s"] - report["window"]["start_s"]) / 3600
    saved_usd = (report["month"]["single_usd"] - report["month"]["usd"]) * hours / 730

    assert_states(coe_report(".", "--month", "2026-12"), "About $ saved", saved_usd)


def test_after_an_update_the_report_points_to_the_earlier_failures(tmp_path, capsys):
    _, current = deploy(tmp_path, DECEMBER_S, [(False, False, 1, [(5, 8, 1)]), (False, False, 1, [(5, 6, 1)])])

    note = json.loads(coe_report(tmp_path, "--json"))["verdict"][-1]
    assert "since 2026-12-01 00:05:00 UTC" in note
    assert note.endswith(f"coe report {tmp_path} --all")
    assert "observed 35 of 40" in " ".join(coe_report(tmp_path, "--all").split())

    newest = build_plan("newest", False, False)
    remember(ProjectCache(tmp_path), newest)
    Ledger(tmp_path / ".coe/ledger/newest.jsonl", newest.fingerprint(), current.end_s).close()

    assert run(["report", str(tmp_path)]) != 0
    assert "no records since its last update" in " ".join(capsys.readouterr().err.split())
