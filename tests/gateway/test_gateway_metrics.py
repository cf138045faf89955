"""The gateway's figures for Prometheus: they are those of the bill, and no provider is asked."""

from __future__ import annotations

import json
import re
from pathlib import Path

import httpx
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from tests.gateway.gateway_case import CHEAP_USD, DEAR_USD, SUM, served
from tests.gateway.tenants_case import tenants

Samples = dict[tuple[str, ...], float]
GRAFANA = Path(__file__).parents[2] / "deployments" / "grafana"


def scraped(response: httpx.Response) -> dict[str, Samples]:
    """Name -> the values of its labels, by the labels' names -> the sample."""
    found: dict[str, Samples] = {}
    for family in text_string_to_metric_families(response.text):
        for sample in family.samples:
            found.setdefault(sample.name, {})[tuple(sample.labels[name] for name in sorted(sample.labels))] = (
                sample.value
            )
    return found


@pytest.mark.parametrize("path", ["/metrics", "/v1/metrics"])
def test_a_scrape_has_requests_dollars_savings_and_alarms(path: str) -> None:
    with served() as case:
        for team in ("checkout", "search"):
            case.ask(extra_headers={"x-coe-team": team})
        case.save()
        for team in ("checkout", "search"):
            headers = {"x-coe-team": team}
            httpx.post(f"{case.url}/v1/chat/completions", json=SUM, headers=headers).raise_for_status()
        case.settle()
        asked = len(case.provider.seen)
        response = httpx.get(case.url + path)
        assert len(case.provider.seen) == asked
        assert response.headers["content-type"].startswith("text/plain; version=")
        found = scraped(response)
    requests = found["coe_gateway_requests_total"]
    assert requests["cheap", "local", "gpt-4o", "checkout"] == requests["cheap", "local", "gpt-4o", "search"] == 1
    assert sum(requests.values()) == 5
    dollars = found["coe_gateway_cost_usd_total"]
    assert dollars["local", "gpt-4o", "checkout"] == pytest.approx(2 * CHEAP_USD)
    assert sum(dollars.values()) == pytest.approx(3 * DEAR_USD + 10 * CHEAP_USD)
    assert found["coe_gateway_tasks"] == {("gpt-4o", "saving"): 3}
    assert found["coe_gateway_alarms"] == {(): 0}


def test_a_team_sees_its_own_figures_alone(tmp_path: Path) -> None:
    with tenants(tmp_path) as case:
        for name in ("anna", "ben"):
            case.ask(case.tokens[name], json=SUM)
        case.settle()
        own = scraped(case.ask(case.tokens["anna"], "GET", "/metrics"))
        everything = scraped(case.ask(case.tokens["olga"], "GET", "/metrics"))
    assert {labels[1] for labels in own["coe_gateway_requests_total"]} == {"anna"}
    assert {labels[1] for labels in everything["coe_gateway_requests_total"]} == {"anna", "ben"}
    assert "coe_gateway_alarms" not in own


def test_what_browsers_ask_any_server_for_reaches_no_provider() -> None:
    with served() as case:
        assert httpx.get(f"{case.url}/favicon.ico").status_code == 404
        assert httpx.get(f"{case.url}/health").json() == {"status": "ok"}
        assert case.provider.seen == []


def test_dashboard_and_alerts_ask_for_metrics_and_labels_that_there_are() -> None:
    with served(judge="person") as case:
        case.provider.answers["a"] = case.provider.answers["b"] = "The answer is 7."
        case.ask()
        case.settle()
        families = text_string_to_metric_families(httpx.get(f"{case.url}/metrics").text)
        labels_of = {sample.name: set(sample.labels) for family in families for sample in family.samples}
    panels = json.loads((GRAFANA / "gateway.json").read_text())["panels"]
    targets = [target for panel in panels for target in panel["targets"]]
    rules = yaml.safe_load((GRAFANA / "alerts.yaml").read_text())["groups"][1]["rules"]
    for query in [target["expr"] for target in targets] + [rule["expr"] for rule in rules]:
        metrics = set(re.findall(r"coe_\w+", query))
        assert metrics
        assert metrics <= labels_of.keys(), query
        named = {name for names in re.findall(r"by \(([^)]*)\)", query) for name in names.split(", ")}
        named |= set(re.findall(r"(\w+)=~?\"", query))
        assert named - {"cluster", "namespace", "job", "service", "alertname"} <= set.union(
            *(labels_of[each] for each in metrics)
        ), query
    for target in targets:
        assert set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= set(re.findall(r"by \((\w+)\)", target["expr"]))
    assert len(targets) > 10
