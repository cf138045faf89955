"""A service's month, written hour by hour, and the rows that the clouds bill for its nodes."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import coe
from coe.deploy.services.statement import statement
from coe.ledger import Ledger, LedgerLimits
from coe.opening import kind_of
from coe.types import Plan
from coe.types.billing import Statement
from coe.types.records import Answer, BatchRun, NodeSpan
from tests.project.statement_case import MACHINES, Rows, as_csv
from tests.support.ledger_case import PLAN

NOVEMBER_S = datetime(2026, 11, 1, tzinfo=UTC).timestamp()
HOURS = 720
GPU, LARGE_GPU, CPU = MACHINES["aws"]
USD_PER_HOUR = {GPU: 0.72, LARGE_GPU: 3.6, CPU: 0.36}
FLEET_USD_PER_HOUR = sum(USD_PER_HOUR.values())

Traffic = Mapping[str, tuple[int, float | None]]
"""The queries of each team in one hour, and the recorded cost of their calls."""


def cloud_plan(cloud: str = "aws", name: str = "tiny", plan: Plan = PLAN) -> Plan:
    """Return a plan with one node of each of a cloud's three instance types."""
    offers = tuple(
        offer.model_copy(update={"provider": cloud, "instance_type": machine, "region": "east"})
        for offer, machine in zip(plan.offers, MACHINES[cloud], strict=True)
    )
    return plan.model_copy(update={"offers": offers, "name": name})


def serve(
    folder: Path,
    hours: range,
    plan: Plan | None = None,
    *,
    cluster: str = "one",
    closes: bool = True,
    gpus: Callable[[int], int] = lambda _: 1,
    traffic: Callable[[int], Traffic] = lambda _: {"": (1, None)},
) -> None:
    """Write one router's ledger. Hours count from November 1, and `gpus` gives the number of small GPU nodes."""
    plan = plan or cloud_plan()
    now_s = at_s(hours.start)
    path = folder / ".coe/ledger" / f"{cluster}-{hours.start + 10_000}.jsonl"
    limits = LedgerLimits(max_part_hours=25)  # the team counts of one flush go to the hour before a new file
    ledger = Ledger(path, plan.fingerprint(), now_s, limits, lambda: now_s, cluster)
    ledger.store_plan(plan)
    large = next(placement for placement in plan.placements if placement.member == "large")

    for hour in hours:
        now_s = at_s(hour)
        for node in plan.nodes:
            count = gpus(hour) if node.node_type == plan.offers[0].node_type else 1
            ledger.append(NodeSpan(node.node_type, count, node.usd_per_hour, now_s, now_s + 3600))

        for team, (queries, usd) in traffic(hour).items():
            for number in range(queries):
                ledger.append(Answer(f"{hour}{team}{number}", now_s + 1, now_s + 2, 0, 1, 1.0, False))
            if team:
                ledger.count_queries(team, queries, usd)
            if usd:
                busy_s = 3600 * usd / USD_PER_HOUR[LARGE_GPU]
                ledger.append(BatchRun(1, "large", large.node_type, 1.0, queries, now_s + 1, busy_s))
        ledger.flush()

    if closes:
        ledger.close()


def november(folder: Path, *exports: Path, billing: str = "") -> Statement:
    """Return November's statement."""
    (folder / "coe.yaml").write_text(f"name: tiny\nmodels: {{a: a.onnx}}\nservice: {{billing: {{{billing}}}}}\n")
    return statement(kind_of(coe.open(folder)), month="2026-11", exports=exports)


def usd(result: Statement, **fields: object) -> float:
    """Return the cost of the charges that have these values."""
    return sum(c.usd for c in result.charges if all(getattr(c, name) == value for name, value in fields.items()))


def at_s(hour: float) -> float:
    """Return the time that many hours after the start of November."""
    return NOVEMBER_S + 3600 * hour


def stamp(hour: float) -> str:
    """Return the same time as exports write it."""
    return f"{datetime.fromtimestamp(at_s(hour), UTC):%Y-%m-%dT%H:%M:%SZ}"


def cur_row(
    hour: int, machine: str, resource: str, usd_per_hour: float, hours: float = 1, length: int = 1
) -> dict[str, Any]:
    """Return a row of AWS's Cost and Usage Report 2.0 for `hours` of usage in a period of `length` hours."""
    return {
        "bill_payer_account_id": "1234",
        "line_item_line_item_type": "Usage",
        "line_item_usage_start_date": stamp(hour),
        "line_item_usage_end_date": stamp(hour + length),
        "line_item_usage_type": f"BoxUsage:{machine}",
        "line_item_resource_id": resource,
        "line_item_usage_amount": hours,
        "line_item_currency_code": "USD",
        "line_item_unblended_cost": hours * usd_per_hour,
        "pricing_public_on_demand_cost": hours * USD_PER_HOUR.get(machine, usd_per_hour),
        "resource_tags": json.dumps({"user_coe_project": "tiny"}),
    }


def fleet_rows(hours: Iterable[int], price_share: float = 1.0) -> Rows:
    """Return the rows of the planned fleet."""
    return [
        cur_row(hour, machine, f"i-{machine}", price_share * price)
        for hour in hours
        for machine, price in USD_PER_HOUR.items()
    ]


def as_focus(rows: Rows) -> Rows:
    """Return the same charges as AWS's FOCUS export has them."""
    return [
        {
            "BillingAccountId": row["bill_payer_account_id"],
            "BillingCurrency": "USD",
            "ChargePeriodStart": row["line_item_usage_start_date"],
            "ChargePeriodEnd": row["line_item_usage_end_date"],
            "ChargeCategory": "Usage",
            "ChargeDescription": f"On Demand Linux {row['line_item_usage_type'].partition(':')[2]} Instance Hour",
            "BilledCost": row["line_item_unblended_cost"],
            "EffectiveCost": row["line_item_unblended_cost"],
            "ListCost": row["pricing_public_on_demand_cost"],
            "ConsumedQuantity": row["line_item_usage_amount"],
            "ConsumedUnit": "Hours",
            "ProviderName": "AWS",
            "ResourceId": row["line_item_resource_id"],
            "Tags": json.dumps({"user:coe_project": "tiny"}),
        }
        for row in rows
    ]


def write_export(path: Path, rows: Rows) -> Path:
    """Write rows as CSV, or as JSON Lines if the name says so."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join(map(json.dumps, rows)) if path.suffix == ".jsonl" else as_csv(rows))
    return path
