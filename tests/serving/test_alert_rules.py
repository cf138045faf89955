"""The shipped Prometheus rules and dashboards, evaluated by `promtool` on the metrics that a router exports."""

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import get_args

import pytest

from coe.gateway.metrics import METRICS as GATEWAY_METRICS
from coe.io.web.prometheus import as_text, families
from coe.ledger.report.live.types import Alert, AlertKind
from coe.ledger.report.live.view import live_view
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.serving.http.metrics import exposition, fleet_exposition
from coe.serving.pending_alerts import OverdueReplicas
from coe.types import MISSING_VOTE
from coe.types.records import Answer
from coe.types.shift import ShiftStatus
from coe.types.sums import RouterFacts
from tests.serving.live_case import AUDITS
from tests.support import report_case as case

pytestmark = pytest.mark.system

RULES = Path(__file__).parents[2] / "deployments/grafana/alerts.yaml"
MINUTES = 5

SHOP = {"job": "serve", "namespace": "ml", "service": "shop-serve-svc"}
OTHER_SERVICES = {
    "job": SHOP | {"job": "tickets"},
    "namespace": SHOP | {"namespace": "staging"},
    "service": SHOP | {"service": "tickets-serve-svc"},
    "cluster": SHOP | {"cluster": "eu"},
}


def scrapes(*, every_fourth=(), alerts=(), overdue=(), audits=None, shift=None):
    """Yield the metrics after each minute of one query a second. `every_fourth` changes some of the answers."""
    running = RunningTotals(case.plan(), case.EPOCH_S)
    running.facts = RouterFacts(shift=shift)
    for second in range(60 * MINUTES + 1):
        now_s = case.EPOCH_S + second
        answer = Answer(str(second), now_s, now_s + 0.01, 0, 0, 1.0, False)
        running.add(answer if second % 4 else answer._replace(**dict(every_fourth)), now_s)

        if second % 60 == 0:
            view = live_view(running, now_s, router="r1", audits=audits).with_alerts(alerts)
            yield exposition(running, view) + fleet_exposition(running, dict(overdue), "r1")


def gateway_scrapes(failed_per_minute=0):
    """Yield a gateway's metrics after each minute of 60 requests."""
    for minute in range(MINUTES + 1):
        client = ("chat", "shop", "search")
        readings = {
            "coe_gateway_requests_total": {(*client, "cheap"): 45 * minute, (*client, "expensive"): 15 * minute},
            "coe_gateway_failed_requests_total": {client: failed_per_minute * minute},
            "coe_gateway_cost_usd_total": {client: minute},
            "coe_gateway_saved_usd": {"chat": 2 * minute},
            "coe_gateway_pairs_to_judge": {"chat": 3},
            "coe_gateway_alarms": 0,
        }
        yield as_text(families(GATEWAY_METRICS, readings.items()))


def stored(texts, service=SHOP, pods=4, end=""):
    """Return the series that a ServiceMonitor stores if each pod returns these texts. `end` continues their values."""
    values = {}
    for line in b"".join(texts).decode().splitlines():
        if not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            values.setdefault(series, []).append(value)

    inputs = []
    for pod in range(pods):
        labels = service | {"instance": f"10.0.0.{pod}:8000", "pod": f"pod-{pod}", "container": f"ray-{min(pod, 1)}"}
        target = ",".join(f'{name}="{value}"' for name, value in labels.items())
        for series, samples in values.items():
            name, _, own = series.removesuffix("}").partition("{")
            inputs.append({"series": f"{name}{{{target},{own}}}", "values": " ".join([*samples, end]).strip()})
    return inputs


@pytest.fixture
def assert_samples(tmp_path):
    if not shutil.which("promtool"):
        pytest.skip("needs Prometheus")

    def check(inputs, expected, minutes=MINUTES, step_minutes=1):
        """Assert the results of queries, given as values by labels."""
        queries = [
            {
                "expr": query,
                "eval_time": f"{minutes}m",
                "exp_samples": [{"labels": labels, "value": value} for labels, value in samples.items()],
            }
            for query, samples in expected.items()
        ]
        step = f"{step_minutes}m"
        test = {"interval": step, "input_series": inputs, "promql_expr_test": queries}
        path = tmp_path / "test.yaml"
        path.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": step, "tests": [test]}))

        result = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr

    return check


@pytest.fixture
def assert_firing(assert_samples):
    def check(inputs, counts, **times):
        """Assert the number of firing alerts of every rule."""
        samples = {f'{{alertname="{name}"}}': count for name, count in counts.items()}
        assert_samples(inputs, {'count by (alertname) (ALERTS{alertstate="firing"})': samples}, **times)

    return check


@pytest.mark.parametrize(
    ("every_fourth", "rules"),
    [
        ({}, []),
        ({"degraded": True}, ["CoeAnswersDegraded"]),
        ({"degraded": True, "status": "fallback"}, ["CoeAnswersDegraded", "CoeAnswersUncertified"]),
        ({"tier": -1, "answer": MISSING_VOTE, "status": "refused"}, ["CoeQueriesFail"]),
    ],
    ids=["healthy", "missing votes", "fallback answers", "rejections"],
)
def test_answers_fire_their_rules(assert_firing, every_fourth, rules):
    assert_firing(stored(scrapes(every_fourth=every_fourth)), dict.fromkeys(rules, 1))


@pytest.mark.parametrize(("minutes", "counts"), [(5, {}), (11, {"CoeTrafficShift": 1})])
def test_a_lasting_shift_fires_only_its_own_rule(assert_firing, minutes, counts):
    *_, text = scrapes(shift=ShiftStatus(since_s=case.EPOCH_S, signals=("class", "confidence")))
    assert_firing(stored([text] * 12), counts, minutes=minutes)


def test_every_kind_of_dashboard_alert_fires_once(assert_firing):
    alerts = [Alert(kind=kind, text="") for kind in get_args(AlertKind)]
    overdue = {"large@a100-node": OverdueReplicas("large@a100-node", "a100-node", 1, "")}
    audits = AUDITS.model_copy(update={"verdict": "drift"})

    expected = {"CoeDrift": 1, "CoeReplicasPending": 1, "CoeDashboardAlert": len(alerts) - 2}
    assert_firing(stored(scrapes(alerts=alerts, overdue=overdue, audits=audits)), expected)


@pytest.mark.parametrize(("usd_per_router", "counts"), [(1.0, {}), (1.3, {"CoeDearerThanPlanned": 1})])
def test_the_cost_of_each_router_counts_once_and_for_its_own_service(assert_firing, usd_per_router, counts):
    def costs(usd):
        text = ""
        for router in ("r1", "r2"):
            text += f'coe_plan_info{{router="{router}"}} 1\n'
            text += f'coe_hourly_cost_usd{{router="{router}",cost_basis="allocation"}} {usd}\n'
            text += f'coe_planned_hourly_cost_usd{{router="{router}",cost_basis="allocation"}} 2\n'
        return [text.encode()] * 41

    others = [series for service in OTHER_SERVICES.values() for series in stored(costs(1.0), service)]
    assert_firing(stored(costs(usd_per_router)) + others, counts, minutes=40)


@pytest.mark.parametrize("label", OTHER_SERVICES)
def test_one_of_several_services_is_down(assert_firing, label):
    running = [b'coe_plan_info{router="r1"} 1\n']
    inputs = stored(running * 21) + stored(running * 5, OTHER_SERVICES[label], end="stale")
    inputs += stored([b"coe_gateway_alarms 0\n"] * 5, SHOP | {"job": "gateway"}, end="stale")

    assert_firing(inputs, {"CoeDown": 1, "CoeGatewayDown": 1}, minutes=20)


@pytest.mark.parametrize(("up", "counts"), [("0x600", {"CoeDown": 1}), ("stale", {})], ids=["failing", "removed"])
def test_an_outage_alert_lasts_for_as_long_as_scrapes_fail(assert_firing, up, counts):
    running = [b'coe_plan_info{router="r1"} 1\n']
    tickets = OTHER_SERVICES["job"]
    inputs = stored(running * 601, pods=1) + stored(running * 2, tickets, pods=1, end="stale")
    inputs += stored([b"up 1\n"] * 2, tickets, pods=1, end=up)

    assert_firing(inputs, counts, minutes=1800, step_minutes=3)


def test_no_metrics_at_all_are_an_outage(assert_firing):
    assert_firing(stored([b"up 0\n"] * 6), {"CoeDown": 1})


@pytest.mark.parametrize(("failed", "counts"), [(0, {}), (6, {"CoeGatewayRequestsFail": 1})])
def test_a_gateway_alone_fires_only_its_own_rules(assert_firing, failed, counts):
    assert_firing(stored(gateway_scrapes(failed)), counts)


@pytest.mark.parametrize(("board", "texts"), [("coe", scrapes), ("gateway", gateway_scrapes)])
def test_panels_show_the_same_for_one_target_as_for_many_beside_other_services(assert_samples, board, texts):
    def for_service(query, service):
        return re.sub(r"\$(\w+)", lambda variable: service.get(variable[1], ""), query)

    panels = json.loads(RULES.with_name(f"{board}.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]

    alone = {"job": "alone"}
    scraped = list(texts())
    inputs = stored(scraped, alone, pods=1) + stored(scraped) + stored(scraped[:3], OTHER_SERVICES["namespace"], pods=1)

    # NaN differs from itself, so the comparison first drops it.
    differences = {f"(({for_service(q, SHOP)}) > -Inf) != ({for_service(q, alone)})": {} for q in queries}
    rate = next(
        query for query in queries if "requests_total" in query and query.endswith(("(status)", "(answered_by)"))
    )
    assert_samples(inputs, differences | {f"round(sum({for_service(rate, SHOP)}), 0.01)": {"{}": 1}})
