"""The metrics for Prometheus, read with its own parser and compared with the report of the same records."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace

import httpx
import numpy as np
import pytest
import yaml
from fastapi import FastAPI
from prometheus_client.parser import text_string_to_metric_families

from coe.gateway.metrics import METRICS as GATEWAY_METRICS
from coe.ledger import LedgerState
from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import summarise
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.serving.http import live_page
from coe.serving.http.metrics import exposition, fleet_exposition, ledger_exposition, merged
from coe.types.records import Answer
from coe.types.shift import ShiftStatus
from coe.types.sums import RouterFacts
from tests.ledger.report.records_case import counted, drawn, end_s
from tests.serving.live_case import AUDITS
from tests.support import report_case as case

GRAFANA = Path(__file__).parents[2] / "deployments" / "grafana"
NOW_S = case.START_S + 15


def scraped(
    running: RunningTotals, now_s: float, audits: Audited | None = None
) -> dict[str, dict[tuple[str, ...], float]]:
    """Sample name -> label values without the router's, in the order of their names -> value."""
    text = exposition(running, live_view(running, now_s, router="r1", audits=audits)).decode()
    found: dict[str, dict[tuple[str, ...], float]] = {}
    for family in text_string_to_metric_families(text):
        assert family.documentation
        for sample in family.samples:
            labels = dict(sample.labels)
            assert labels.pop("router") == "r1"
            key = tuple(value for _, value in sorted(labels.items()))
            assert key not in found.setdefault(sample.name, {})
            found[sample.name][key] = sample.value
    return found


def test_metrics_are_the_report_of_the_same_records() -> None:
    records = drawn(np.random.default_rng(5))
    running = counted(records, case.EPOCH_S)
    whole = summarise(case.plan(), records)
    now_s = max(end_s(r) for r in records)
    found = scraped(running, now_s)
    assert sum(found["coe_requests_total"].values()) == whole.served.requests
    assert found["coe_requests_total"][("failed",)] == whole.served.failed
    both = ("degraded",), ("fallback",)
    assert sum(found["coe_requests_total"][k] for k in both) == whole.served.degraded
    for row in whole.calls:
        labels = (row.member, row.node_type)
        votes = found["coe_votes_total"]
        at = {k[2]: v for k, v in votes.items() if k[:2] == labels}
        assert at["ok"] + at["missing"] == pytest.approx(row.items)
        assert at["saved"] == row.saved_items
        calls = {k[2]: v for k, v in found["coe_calls_total"].items() if k[:2] == labels}
        assert sum(calls.values()) == pytest.approx(row.calls)
        assert (calls["late"], calls["failed"], calls["cancelled"]) == (row.late, row.failed, row.cancelled)
        tier = str(row.tier + 1)
        assert found["coe_busy_seconds_total"][(*labels, tier)] == pytest.approx(row.busy_s)
        assert found["coe_member_cost_usd_total"][(*labels, tier)] == pytest.approx(row.usd + row.usd_fees)
    for cost in whole.costs:
        assert found["coe_cost_usd_total"][(cost.basis,)] == pytest.approx(cost.usd)
    assert whole.against is not None
    for saving in whole.against.savings:
        saved = saving.baseline_usd_per_1k - saving.cascade_usd_per_1k
        key = ("large on a100-node", saving.basis)
        assert found["coe_cost_saved_usd"][key] == pytest.approx(saved * whole.served.answered / 1000)
    reached = found["coe_tier_arrivals_total"]
    assert reached[("2",)] / reached[("1",)] == whole.tiers[1].reach
    assert found["coe_escalations_total"] == {("1",): reached[("2",)], ("2",): 0}


def test_the_histogram_counts_what_was_within_each_bound() -> None:
    records = [r for r in drawn(np.random.default_rng(6)) if not isinstance(r, Answer) or r.tier >= 0]
    found = scraped(counted(records, case.EPOCH_S), case.EPOCH_S + 300)
    took_s = np.array([r.done_s - r.arrival_s for r in records if isinstance(r, Answer)])
    for (bound,), count in found["coe_request_latency_seconds_bucket"].items():
        assert count == (took_s <= float(bound)).sum()
    assert found["coe_request_latency_seconds_sum"][()] == pytest.approx(took_s.sum())
    assert found["coe_request_latency_seconds_count"][()] == len(took_s)
    assert (repr(0.5),) in found["coe_request_latency_seconds_bucket"]  # the promise is a bound


def test_counters_never_fall() -> None:
    records = sorted(drawn(np.random.default_rng(8)), key=end_s)
    running, before = RunningTotals(case.plan(), case.EPOCH_S), dict[str, Mapping[tuple[str, ...], float]]()
    for number, record in enumerate(records):
        running.add(record, end_s(record))
        if number % 100 == 0:
            found = scraped(running, end_s(record))
            for name in (n for n in found if n.endswith(("_total", "_bucket"))):
                for key, value in before.get(name, {}).items():
                    assert found[name][key] >= value - 1e-12, (name, key)
            before = dict(found)


def test_only_counters_are_named_as_such() -> None:
    """As `promtool check metrics` asks."""
    running = counted(case.records(), case.START_S - 9)
    text = exposition(running, live_view(running, NOW_S, router="r1", audits=AUDITS)).decode()
    kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", text, flags=re.MULTILINE))
    assert kinds["coe_cost_saved_usd"] == "gauge"
    assert not {name for name, kind in kinds.items() if kind != "counter" and name.endswith("_total")}


def test_the_designs_names_are_there() -> None:
    found = scraped(counted(case.records(), case.START_S - 9), NOW_S, AUDITS)
    assert {
        "coe_requests_total",
        "coe_request_latency_seconds_bucket",
        "coe_escalations_total",
        "coe_agreement_ratio",
        "coe_votes_total",
        "coe_cost_usd_total",
        "coe_hourly_cost_usd",
        "coe_cost_saved_usd",
    } <= found.keys()


def test_audits_are_there_where_they_are_made() -> None:
    running = counted(case.records(), case.START_S - 9)
    found = scraped(running, NOW_S, AUDITS)
    assert found["coe_audits_total"] == {
        ("same",): 27,
        ("differs",): 3,
        ("failed",): 2,
        ("skipped",): 1,
    }
    assert found["coe_audit_disagreement_ratio"][("alarm",)] == 0.08
    assert found["coe_certificate_drift"] == {(): 0}
    drifting = AUDITS.model_copy(update={"verdict": "drift"})
    assert scraped(running, NOW_S, drifting)["coe_certificate_drift"] == {(): 1}
    assert scraped(running, NOW_S, drifting)["coe_alarms"][()] == 1 + found["coe_alarms"][()]
    assert not any("audit" in name for name in scraped(running, NOW_S))


def labels_by_metric() -> dict[str, set[str]]:
    """Sample name -> the labels that it has, with the two that Prometheus adds."""
    records = drawn(np.random.default_rng(5))
    running = counted(records, case.EPOCH_S)
    running.facts = RouterFacts(shift=ShiftStatus())
    text = exposition(running, live_view(running, max(map(end_s, records)), router="r1", audits=AUDITS)).decode()
    text += ledger_exposition(LedgerState(last_write_s=case.EPOCH_S), "r1").decode()
    text += fleet_exposition(running, {}, "r1").decode()
    labels_of: dict[str, set[str]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels_of.setdefault(sample.name, {"cluster", "namespace", "job", "service"}).update(sample.labels)
    return labels_of


BOARD = json.loads((GRAFANA / "coe.json").read_text())
RULES = yaml.safe_load((GRAFANA / "alerts.yaml").read_text())["groups"][0]["rules"]  # the second group is the gateway's
SHOWN = [target for panel in BOARD["panels"] for target in panel.get("targets", ())]


def test_dashboard_and_alerts_ask_for_metrics_and_labels_that_there_are() -> None:
    labels_of = labels_by_metric()
    queries = [target["expr"] for target in SHOWN] + [rule["expr"] for rule in RULES]
    assert len(SHOWN) > 10
    assert len(RULES) > 5
    for query in queries:
        metrics = set(re.findall(r"coe_\w+", query)) - GATEWAY_METRICS.keys()
        assert metrics
        assert metrics <= labels_of.keys(), query
        grouped = {name for names in re.findall(r"(?:by|without) \(([^)]*)\)", query) for name in names.split(", ")}
        assert grouped <= set.union(*(labels_of[m] for m in metrics)), query
    for target in SHOWN:
        (metric,) = set(re.findall(r"coe_\w+", target["expr"]))
        assert set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= labels_of[metric]
    assert {"coe_cost_saved_usd", "coe_ledger_records_waiting"} <= {
        m for q in queries for m in re.findall(r"coe_\w+", q)
    }


def test_two_routers_are_one_scrape_whose_sums_are_the_service() -> None:
    """Each has half of the rent, and knows what is planned for both."""
    plan = case.plan().model_copy(update={"router": case.plan().router.model_copy(update={"replicas": 2})})
    running = RunningTotals(plan, case.EPOCH_S)
    texts = [exposition(running, live_view(running, case.EPOCH_S + 60, router=name)) for name in ("r1", "r2")]
    text = merged(texts).decode()
    families = list(text_string_to_metric_families(text))
    assert len({family.name for family in families}) == len(families)  # Prometheus wants each in one place
    found = {
        family.name: [s.value for s in family.samples if s.labels.get("cost_basis") == "allocation"]
        for family in families
    }
    now, planned = found["coe_hourly_cost_usd"], found["coe_planned_hourly_cost_usd"]
    assert len(now) == 2
    assert sum(now) == pytest.approx(planned[0])
    assert planned[0] == planned[1] == pytest.approx(plan.cost.usd_per_hour_allocation)
    alone = {line for text in texts for line in text.decode().splitlines()}
    assert set(text.splitlines()) == alone


@pytest.mark.parametrize(
    ("asked_at", "listens_on", "answers_for_itself"),
    [
        ("10.0.0.1:30000", 30000, True),  # whoever scrapes each router adds up
        ("10.0.0.1:8000", 30000, False),  # through the proxy
        ("models.internal", 30000, False),  # through a load balancer
        ("10.0.0.1:30080", 30000, False),  # a node port of Kubernetes
        ("127.0.0.1:8000", 8000, False),  # Serve without its fast proxy
    ],
)
def test_a_router_gives_its_own_figures_at_its_own_port_alone(
    asked_at: str, listens_on: int, answers_for_itself: bool
) -> None:
    async def asked() -> bytes:
        api, running = FastAPI(), RunningTotals(case.plan(), case.EPOCH_S)
        totals = SimpleNamespace(metrics=lambda *_: exposition(running, live_view(running, NOW_S, router="own")))

        async def of_all() -> list[bytes]:
            return [b'# TYPE coe_alarms gauge\ncoe_alarms{router="%b"} 0\n' % name for name in (b"own", b"other")]

        live_page.mount(api, lambda: totals, dict, of_all)  # type: ignore[arg-type,return-value]
        here = httpx.ASGITransport(api)
        async with httpx.AsyncClient(transport=here, base_url=f"http://10.0.0.1:{listens_on}") as client:
            return (await client.get("/metrics", headers={"host": asked_at})).content

    assert (b'router="other"' not in asyncio.run(asked())) == answers_for_itself
