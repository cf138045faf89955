"""A relaxation whose optimum is a lower bound on the cost of every plan, within the analytic latency bound or not."""

from __future__ import annotations

from dataclasses import replace

from coe.placement.solver.batch_sizes import column_series
from coe.placement.solver.problem import PlacementProblem


def without_queues(problem: PlacementProblem) -> PlacementProblem:
    """Return the problem in which a query takes only the time to compute it alone, at the throughput of full batches.

    Batch sizes then make no difference, so each series of columns becomes one. The problem must have no model with
    token rates.
    """
    columns = []
    for series in column_series(problem.columns, with_hosted=True).values():
        column = replace(
            series[-1],
            batch_size=1,
            full_per_s=max(column.full_per_s for column in series),
            latency_s=(series[0].min_latency_s,),
            host_s_per_item=min(column.host_s_per_item for column in series),
            min_reservation=series[0].min_reservation,
        )
        columns.append(column)

    counted = tuple(replace(pin, batch_size=None) for pin in problem.counted)
    return replace(problem, columns=tuple(columns), counted=counted)
