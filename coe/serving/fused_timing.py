"""Times several models in the pipeline of one replica, without a service around it."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from coe.errors import Unavailable
from coe.members.base import Batch, Checked
from coe.members.devices.assignment import Device
from coe.members.profiling.measure import measure
from coe.serving.batch_executor import BatchExecutor
from coe.serving.model_loading import loaded
from coe.serving.pipeline import Pipeline, build_pipeline
from coe.types import BatchTiming, Placement, Pool
from coe.types.plan_parts import SharedModel


def trial_placement(members: Sequence[str], batch_size: int, compiled: Sequence[str] = ()) -> Placement:
    """Return the placement of one replica with these models. Its load and its times are placeholders."""
    shared = tuple(SharedModel(member=name, busy_share=1 / len(members)) for name in members)
    return Placement(
        member=members[0],
        shared=shared if len(members) > 1 else (),
        compiled=tuple(compiled),
        batch_size=batch_size,
        node_type="trial",
        replicas=1,
        share=1.0,
        traffic=1.0,
        expected_batch=1.0,
        expected_busy_s=0.0,
        utilisation=0.0,
    )


def loaded_pipeline(pool: Pool, placement: Placement, base_dir: Path, device: Device) -> Pipeline:
    """Return a placement's models as a replica runs them, after their warm-up."""

    def load(name: str) -> Checked:
        return loaded(pool, placement.of_one(name), str(base_dir), device)

    return build_pipeline(load, pool, placement, BatchExecutor(placement.node_type, device))


def time_pipeline(
    pipeline: Pipeline, make_batch: Callable[[int], Batch], batch_sizes: Sequence[int], *, min_runs: int, max_s: float
) -> tuple[BatchTiming, ...]:
    """Time one batch after another, each with its preprocessing. See `measure` for the arguments.

    Raises:
        Unavailable: A model fails, so that the others would be timed without it.
    """
    predict = partial(_run_all_models, pipeline)
    return measure(predict, make_batch, batch_sizes, clock=time.perf_counter, min_runs=min_runs, max_s=max_s)


def _run_all_models(pipeline: Pipeline, batch: Batch) -> None:
    if errors := pipeline.submit(batch).result().model_errors:
        raise Unavailable(f"{', '.join(errors)} failed in a replica with other models")
