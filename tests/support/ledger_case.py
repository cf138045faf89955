"""Hours of random records for the plan of `report_case`, with every status, and a router's way of writing them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

from coe.ledger import Ledger, LedgerLimits
from coe.ledger.report.sums.window import extent
from coe.placement.simulator.month import price_month, rent_steps
from coe.types import MISSING_VOTE, Plan, Scaling
from coe.types.loads import LoadCurve, Month, RentSteps
from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan, Record
from tests.support import report_case

PLAN = report_case.plan()
START_S = 1_796_076_000.0  # 2026-11-30 22:00:00 UTC
SCALING = Scaling(min_replicas={"large": 0}, peak_window_s=600, node_idle_s=300, node_start_s=120)
STATUSES = ("ok", "ok", "ok", "late", "failed", "cancelled", "skipped")


def autoscaled_plan(single_rent: RentSteps, plan: Plan = PLAN, single_fees_usd: float = 0.0) -> Plan:
    """Return the plan with autoscaling, and with these fleets and monthly fees for its baseline."""
    cost = price_month(plan, LoadCurve.constant(plan.workload.rate_per_s), SCALING)
    month = Month(
        load="constant",
        load_kind="constant",
        mean_per_s=plan.workload.rate_per_s,
        is_autoscaled=True,
        fixed=cost,
        autoscaled=cost,
        single_autoscaled=cost.model_copy(update={"fees_usd": single_fees_usd}),
        scaling=SCALING,
        rent=rent_steps(plan, SCALING),
        single_rent=single_rent,
    )
    return plan.model_copy(update={"month": month})


def traffic(hours: int, per_hour: int = 40, start_s: float = START_S) -> list[Record]:
    """Queries with a call each, audits whose gates tighten within the fourth hour, and node time."""
    random, step_s, records = Random(0), 3600 / per_hour, list[Record]()
    for number in range(hours * per_hour):
        at_s = start_s + number * step_s
        if number % 7 == 0:
            records.append(Auditing(at_s, 0.2, 1.0, 0.05, 0.05, int(number > 3.5 * per_hour)))
        if number % 10 == 0:
            records += [NodeSpan(n.node_type, 1, n.usd_per_hour, at_s, at_s + 10 * step_s) for n in PLAN.nodes]
        placed, status = random.choice(PLAN.placements), random.choice(STATUSES)
        tier, busy_s = int(placed.member == "large"), random.random() * (status != "skipped")
        fee_usd, is_audit = tier * busy_s / 1000, random.random() < 0.1
        records.append(
            BatchRun(tier, placed.member, placed.node_type, placed.share, 2, at_s, busy_s, status, fee_usd, is_audit)
        )
        answer = MISSING_VOTE if random.random() < 0.02 else random.randrange(3)
        records.append(Answer(f"q{number}", at_s, at_s + random.random(), tier, answer, 1.0, random.random() < 0.1))
        if not tier and random.random() < 0.1:
            records.append(Audit(f"q{number}", 0, 1, 2, at_s + 1, at_s + 2, random.choice(["same", "differs", "busy"])))
    return records


def write(
    folder: Path,
    records: Sequence[Record],
    *,
    name: str = "run",
    cluster: str = "",
    plan: Plan = PLAN,
    at_once: int = 100,
    closes: bool = True,
    **limits: Any,
) -> None:
    """Write a ledger on the records' own clock, with a new file every three hours."""
    now_s, settings = extent(records[0])[0], LedgerLimits(max_part_hours=3.0, **limits)
    ledger = Ledger(folder / f"{name}.jsonl", plan.fingerprint(), now_s, settings, lambda: now_s, cluster)
    if cluster:
        ledger.store_plan(plan)
    for start in range(0, len(records), at_once):
        now_s = extent(records[start])[0]
        for record in records[start : start + at_once]:
            ledger.append(record)
        ledger.flush()
    if closes:
        ledger.close()
