"""An oracle for reports: their figures, computed from the guide's definitions with all records in hand.

It imports only data types from `coe`, and uses plain loops, so that it shares no code with what it checks.
"""

from __future__ import annotations

import math
from collections import Counter
from itertools import pairwise
from typing import NamedTuple

from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan

FAILED = -1
TICK_S = 30


class Query(NamedTuple):
    item: str
    answer: int
    tier: int
    is_degraded: bool
    latency_s: float
    label: int | None


def of_kind(records, kind):
    return [record for record in records if isinstance(record, kind)]


def time_covered(records):
    """Return the first and the last instant of the records."""
    instants = [record.at_s for record in of_kind(records, Auditing)]
    instants += [record.done_s for record in of_kind(records, Audit)]
    for span in of_kind(records, NodeSpan):
        instants += [span.start_s, span.end_s]
    for run in of_kind(records, BatchRun):
        instants += [run.start_s, run.start_s + run.busy_s]
    for answer in of_kind(records, Answer):
        instants += [answer.arrival_s, answer.done_s]
    return min(instants), max(instants)


# --- Dollars ---


def rent_usd(plan, records, start_s, end_s):
    """Integrate the price of the running nodes. While a type has no record, its planned nodes run."""
    spans = of_kind(records, NodeSpan)
    changes_s = {time_s for span in spans for time_s in (span.start_s, span.end_s) if start_s < time_s < end_s}

    usd = 0.0
    for from_s, to_s in pairwise(sorted({start_s, end_s, *changes_s})):
        running = [span for span in spans if span.start_s <= from_s < span.end_s]
        for planned in plan.nodes:
            groups = [span for span in running if span.node_type == planned.node_type] or [planned]
            usd += sum(group.count * group.usd_per_hour for group in groups) * (to_s - from_s) / 3600
    return usd


def calls_inside(records, start_s, end_s):
    """Yield each call that was made, with the share of it that lies in a period."""
    for run in of_kind(records, BatchRun):
        done_s = run.start_s + run.busy_s
        if run.status == "skipped" or done_s < start_s or run.start_s > end_s:
            continue

        outside_s = max(0, start_s - run.start_s) + max(0, done_s - end_s)
        yield run, 1 - outside_s / (done_s - run.start_s) if outside_s else 1


def usage_usd_by_model(plan, records, start_s, end_s):
    """Return the busy time and the fees of each model, at the planned price of a GPU or a vCPU."""
    usd_per_s = {o.node_type: o.usd_per_hour / 3600 / (o.accelerators_per_node or o.vcpus) for o in plan.offers}

    usd = dict.fromkeys(plan.cascade.members, 0.0)
    for run, part in calls_inside(records, start_s, end_s):
        usd[run.member] += part * (run.busy_s * run.share * usd_per_s[run.node_type] + run.fee_usd)
    return usd


def bill_usd(plan, records, start_s, end_s):
    fees_usd = sum(part * run.fee_usd for run, part in calls_inside(records, start_s, end_s))
    return rent_usd(plan, records, start_s, end_s) + fees_usd


def answers_between(records, start_s, end_s):
    return sum(a.answer != FAILED and start_s <= a.done_s <= end_s for a in of_kind(records, Answer))


def baseline_usd(plan, records, start_s, end_s, bin_s=60):
    """Return the single model's rent and fees in whole minutes of a service whose load is known by `bin_s`."""
    hours = (end_s - start_s) / 3600
    answers = answers_between(records, start_s, end_s)
    fee_usd = plan.baseline.fees_usd_per_hour / 3600 / plan.workload.rate_per_s

    if plan.month is not None:
        return _autoscaled_rent_usd(plan.month, records, start_s, end_s, bin_s) + answers * fee_usd

    rate_per_s = answers / (end_s - start_s)
    planned_rent = plan.baseline.cost.usd_per_hour_allocation - plan.baseline.fees_usd_per_hour
    if rate_per_s >= 0.9 * plan.workload.rate_per_s:
        return hours * planned_rent + answers * fee_usd

    node_rent = planned_rent / plan.baseline.nodes
    known = [(point.rate_per_s, point.single_usd_per_hour - 3600 * point.rate_per_s * fee_usd) for point in plan.loads]
    fleets = [(0.0, node_rent), *known, (plan.workload.rate_per_s, planned_rent)]

    _, smaller_rent = max(fleet for fleet in fleets if fleet[0] <= rate_per_s)
    larger_per_s, larger_rent = min(fleet for fleet in fleets[1:] if fleet[0] >= rate_per_s)
    full_nodes_rent = (larger_rent - node_rent) * rate_per_s / larger_per_s
    return hours * min(larger_rent, max(smaller_rent, full_nodes_rent)) + answers * fee_usd


def saved_usd(plan, records, start_s, end_s, bin_s=60):
    extra_mistake_usd = (plan.stats.mistakes_usd or 0) - (plan.baseline.mistakes_usd or 0)
    ours_usd = bill_usd(plan, records, start_s, end_s) + extra_mistake_usd * answers_between(records, start_s, end_s)
    return baseline_usd(plan, records, start_s, end_s, bin_s) - ours_usd


def _autoscaled_rent_usd(month, records, start_s, end_s, bin_s):
    """Follow each additional node through its requests, start-ups and releases, from the start of the records."""
    scaling = month.scaling
    first_s, _ = time_covered(records)
    requests = Counter(answer.done_s // bin_s for answer in of_kind(records, Answer))

    _, smallest_usd_per_hour = month.single_rent[0]
    usd = smallest_usd_per_hour * (end_s - start_s) / 3600

    for (needed_above_per_s, without_usd), (_, with_usd) in pairwise(month.single_rent):
        joins_s = -math.inf
        released_s = first_s  # A node that is needed from the start is there from the start.

        for now_s in range(int(first_s), int(end_s), TICK_S):
            seen_s = max(first_s, now_s - scaling.look_back_s - scaling.upscale_delay_s)
            if requests[seen_s // bin_s] / bin_s > needed_above_per_s:
                if now_s > released_s:
                    joins_s = now_s + scaling.node_start_s
                released_s = now_s + scaling.peak_window_s + scaling.node_idle_s

            if max(start_s, joins_s) <= now_s < released_s:
                usd += (with_usd - without_usd) * TICK_S / 3600
    return usd


# --- Queries ---


def queries_of(records, bench, labels):
    """Return the client's queries, or else the ledger's with the known labels of their items."""
    if bench is not None:
        return [Query(a.item, a.answer, a.tier, a.degraded, a.done_s - a.due_s, a.label) for a in bench.answers]

    answers = of_kind(records, Answer)
    return [
        Query(a.query_id, a.answer, a.tier, a.degraded, a.done_s - a.arrival_s, labels.get(a.query_id)) for a in answers
    ]


def answered(queries):
    return [query for query in queries if query.answer != FAILED]


def judged(queries):
    """Return the first answer to each labeled item."""
    first = {}
    for query in answered(queries):
        if query.label is not None:
            first.setdefault(query.item, query)
    return list(first.values())


def accuracy(queries):
    return sum(query.answer == query.label for query in queries) / len(queries) if queries else None


def latency_s(queries, percent):
    """Return the shortest time within which this percentage of all queries was answered, or None."""
    times_s = [query.latency_s for query in answered(queries)]
    enough_s = [limit_s for limit_s in times_s if 100 * sum(t <= limit_s for t in times_s) >= percent * len(queries)]
    return min(enough_s, default=None)
