"""Plans and ledger records for cost reports."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import numpy as np

from coe.ledger.report.sums.running_totals import RunningTotals
from coe.serving.recorder import Recorder
from coe.types import MISSING_VOTE, Plan, PlannedNodes, PredictedCost, RouterPlacement
from coe.types.records import Answer, BatchRun, NodeSpan, Record
from tests.support import factories
from tests.support import report_case as case


def end_s(record: Record) -> float:
    """The time at which a router writes the record."""
    if isinstance(record, NodeSpan):
        return record.end_s
    return record.start_s + record.busy_s if isinstance(record, BatchRun) else record.done_s


def counted(records: Sequence[Record], start_s: float, plan: Plan | None = None) -> RunningTotals:
    """The records, each at its end."""
    running = RunningTotals(plan or case.plan(), start_s)
    for record in sorted(records, key=end_s):
        running.add(record, end_s(record))
    return running


def drawn(rng: np.random.Generator, seconds: float = 200.0) -> list[Record]:
    """A ledger as a router writes it: spans one after the other, calls of every status, answers of every kind."""
    t0 = case.EPOCH_S
    edges = [0.0, *np.sort(rng.uniform(0, seconds, 12)), seconds]
    records: list[Record] = [
        NodeSpan(node, 1 + int(rng.integers(2)), usd, t0 + a, t0 + b)
        for a, b in itertools.pairwise(edges)
        for node, usd in case.PRICES.items()
    ]
    where = {"small": (0, "t4-node", 0.5), "other": (0, "t4-node", 0.5), "large": (1, "a100-node", 1.0)}
    for member in rng.choice(list(where), 300):
        tier, node, share = where[member]
        status = str(rng.choice(["ok", "ok", "ok", "late", "failed", "cancelled", "skipped"]))
        busy_s = 0.0 if status == "skipped" else float(rng.uniform(0.01, 0.5))
        start_s = t0 + float(rng.uniform(0, seconds - 1))
        items, unpriced = int(rng.integers(1, 9)), int(status != "skipped" and rng.integers(2))
        is_audit = bool(member == "large" and rng.random() < 0.3)
        records.append(
            BatchRun(
                tier, member, node, share, items, start_s, busy_s, status, 0.001, audit=is_audit, unpriced=unpriced
            )
        )
    for n in range(500):
        arrival_s = t0 + float(rng.uniform(0, seconds - 10))
        done_s = arrival_s + float(rng.lognormal(-2, 1))
        kind = rng.random()
        if kind < 0.004:
            records.append(Answer(f"q{n}", arrival_s, done_s, -1, MISSING_VOTE, 0.0, True, "failed"))
        else:
            tier = int(rng.random() < 0.3)
            records.append(
                Answer(f"q{n}", arrival_s, done_s, tier, 0, 1.0, kind < 0.1, "fallback" if kind < 0.05 else "ok")
            )
    return records


HOUR_S = 3600.0
GPU = factories.offer("g4dn.xlarge", "T4", 0.526, vcpus=4, provider="aws")
CPU = factories.offer("c7i.xlarge", "CPU-c7i", 0.20, accelerators_per_node=0, vcpus=4)


def shared_plan(*offers, count=1, routers=1):
    """Return a plan with the routers and all three models on the first offer."""
    plan = case.plan()
    first = offers[0]
    share = 0.25 if first.accelerators_per_node else 1.0
    nodes = [PlannedNodes(count=count, **offer.model_dump(include=set(PlannedNodes.model_fields))) for offer in offers]
    changes = {
        "placements": tuple(
            p.model_copy(update={"node_type": first.node_type, "share": share}) for p in plan.placements
        ),
        "router": RouterPlacement(node_type=first.node_type, replicas=routers, vcpus=1),
        "nodes": tuple(nodes),
        "offers": offers,
        "cost": PredictedCost.of(0.1, count * sum(offer.usd_per_hour for offer in offers), 1.0, 0.9),
    }
    return plan.model_copy(update=changes)


def record_hour(plan, replica_nodes=("a",), router_nodes=("a",)):
    """Return the records of one hour in which `large` is busy for half an hour."""
    now_s = [case.START_S]
    records = []
    recorder = Recorder(plan, None, lambda: now_s[0], records.append)
    large = plan.placements[-1]

    recorder.router_nodes.update(router_nodes)
    for node in replica_nodes:
        recorder.note_node(large.deployment, node)
    recorder.record(BatchRun(1, "large", large.node_type, large.share, 1, case.START_S, HOUR_S / 2))
    recorder.record(Answer("item", case.START_S, case.START_S + 0.1, 1, 0, 1.0, False))

    now_s[0] += HOUR_S
    recorder.flush()
    return records
