"""The shipped Prometheus rules, evaluated by `promtool` on the metrics that a router exports."""

import shutil
import subprocess
from pathlib import Path
from typing import get_args

import pytest
import yaml

from coe.report.live.types import Alert, AlertKind
from coe.report.live.view import live_view
from coe.report.sums.running_totals import RunningTotals
from coe.serving.http.metrics import exposition, fleet_exposition
from coe.serving.pending_alerts import OverdueReplicas
from coe.types import MISSING_VOTE
from coe.types.records import Answer
from tests import report_case as case
from tests.serving.live_case import AUDITS

pytestmark = pytest.mark.system

RULES = Path(__file__).parents[2] / "deployments/grafana/alerts.yaml"
MINUTES = 5


def scrapes(*, every_fourth=(), alerts=(), overdue=(), audits=None):
    """Yield the metrics after each minute of one query a second. `every_fourth` changes some of the answers."""
    running = RunningTotals(case.plan(), case.EPOCH_S)
    for second in range(60 * MINUTES + 1):
        now_s = case.EPOCH_S + second
        answer = Answer(str(second), now_s, now_s + 0.01, 0, 0, 1.0, False)
        running.add(answer if second % 4 else answer._replace(**dict(every_fourth)), now_s)

        if second % 60 == 0:
            view = live_view(running, now_s, router="r1", audits=audits).with_alerts(alerts)
            yield exposition(running, view) + fleet_exposition(running, dict(overdue), "r1")


@pytest.fixture
def assert_firing(tmp_path):
    if not shutil.which("promtool"):
        pytest.skip("needs Prometheus")

    def check(texts, counts):
        """Assert the number of firing alerts of every rule. The service is scraped at two addresses."""
        values = {}
        for line in b"".join(texts).decode().splitlines():
            if not line.startswith("#"):
                series, _, value = line.rpartition(" ")
                values.setdefault(series, []).append(value)

        inputs = [
            {"series": series.replace("{", f'{{job="coe",instance="{instance}",', 1), "values": " ".join(samples)}
            for series, samples in values.items()
            for instance in "ab"
        ]
        query = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{MINUTES}m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": count} for name, count in counts.items()],
        }
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}
        path = tmp_path / "test.yaml"
        path.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))

        result = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr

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
    assert_firing(scrapes(every_fourth=every_fourth), dict.fromkeys(rules, 1))


def test_every_kind_of_dashboard_alert_fires_once(assert_firing):
    alerts = [Alert(kind=kind, text="") for kind in get_args(AlertKind)]
    overdue = {"large@a100-node": OverdueReplicas("large@a100-node", "a100-node", 1, "")}
    audits = AUDITS.model_copy(update={"verdict": "drift"})

    expected = {"CoeDrift": 1, "CoeReplicasPending": 1, "CoeDashboardAlert": len(alerts) - 2}
    assert_firing(scrapes(alerts=alerts, overdue=overdue, audits=audits), expected)
