"""Estimates a model's times with fast image preprocessing, by timing both modes without running its network."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from coe.cost.estimate import CoreTimes
from coe.data.images import BadPicture
from coe.members.base import Batch, make_runner
from coe.members.devices.assignment import CPU, placed_on
from coe.members.images.options import with_fast_preprocessing
from coe.members.images.steps import decode_step
from coe.members.preprocessing import Step, with_path_keys
from coe.profiling.estimate import one_thread
from coe.profiling.timing_sample import representative
from coe.types import Member, Pool

MIN_ROWS = 4
MAX_ROWS = 32
TIMED_BYTES = 10_000_000
"""Fewer than `MAX_ROWS` files are timed if they would add up to more than this."""


@dataclass(frozen=True)
class ModeTimes:
    """The CPU seconds that a model's preprocessing takes per image on this machine.

    Attributes:
        standard_s: The time of all standard steps.
        fast_step_s: The time of each fast step, by its key.
    """

    standard_s: float
    fast_step_s: dict[str, float]

    @property
    def fast_s(self) -> float:
        """The time of all fast steps."""
        return sum(self.fast_step_s.values())


def time_modes(member: Member, pool: Pool, folder: Path, sample: Batch) -> ModeTimes:
    """Time a model's standard and fast preprocessing on the same image files."""
    standard = _steps(member, pool, folder)
    fast = with_path_keys(_steps(with_fast_preprocessing(member), pool, folder))

    mean_bytes = np.mean([len(content) for content in sample[:, 0]])
    rows = representative(sample, int(np.clip(TIMED_BYTES / mean_bytes, MIN_ROWS, MAX_ROWS)))

    standard_s = 0.0
    fast_step_s = np.zeros(len(fast))
    with one_thread():
        _time_steps(standard, rows[0])  # warms up
        _time_steps(fast, rows[0])
        for row in rows:
            standard_s += sum(_time_steps(standard, row)) / len(rows)
            fast_step_s += np.array(_time_steps(fast, row)) / len(rows)

    return ModeTimes(standard_s, {step.key: float(seconds) for step, seconds in zip(fast, fast_step_s, strict=True)})


def with_fast_steps(times: CoreTimes, modes: ModeTimes) -> CoreTimes:
    """Return a model's times with the fast steps in place of the standard ones."""
    if not modes.standard_s or not modes.fast_s:
        return times

    # All shares are of the old time, until they are divided by what remains of it.
    standard_share = sum((times.step_shares or {}).values())
    if not times.uses_gpu:  # a function decodes large images within its call
        standard_share = max(standard_share, min(1.0, modes.standard_s / times.row_s))
    if not standard_share:
        return times

    fast_shares = {key: standard_share * seconds / modes.standard_s for key, seconds in modes.fast_step_s.items()}
    saved_share = standard_share - sum(fast_shares.values())
    remaining = 1 - saved_share
    host_share = max(times.host_share, standard_share)

    changes = {
        "seconds": {size: remaining * seconds for size, seconds in times.seconds.items()},
        "step_shares": {key: share / remaining for key, share in fast_shares.items()},
        "host_share": (host_share - saved_share) / remaining,
        "network_share": times.network_share / remaining,
        "host_item_s": times.host_item_s * (1 - saved_share / host_share),
    }
    return times.model_copy(update=changes)


def _steps(member: Member, pool: Pool, folder: Path) -> tuple[Step, ...]:
    if member.traits.calls_function:  # its own step skips large images
        return (decode_step(is_fast=member.preprocessing == "fast"),)

    with placed_on(CPU), closing(make_runner(member, pool, folder)) as runner:
        if member.traits.loads_onnx_graph:  # only the graph knows its layout; other runners need no weights
            runner.load()
        return runner.inner.preprocessing()


def _time_steps(steps: Sequence[Step], item: Any) -> list[float]:
    seconds = [0.0] * len(steps)
    with suppress(BadPicture):
        for number, step in enumerate(steps):
            started_s = time.process_time()
            item = step.apply(item)
            seconds[number] = time.process_time() - started_s
    return seconds
