"""Response times of hosted models by the number of requests in flight: profiles on the accelerator ``API``.

Every figure comes from real requests, which the provider bills, so few are sent: `runs` batches per size, each with new items.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost.fees import HOSTED, hosted_model
from coe.errors import InvalidInput, Problem, Unavailable
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.profiling.measure import measure
from coe.members.profiling.quote import WARM_UP_RUNS
from coe.types import Member, Pool, Prices, Profile, Profiles

BATCH_SIZES = (1, 2, 4, 8, 16)


def profile_hosted(
    pool: Pool,
    base_dir: Path,
    prices: Prices,
    sample: NDArray[Any],
    *,
    batch_sizes: Sequence[int] = BATCH_SIZES,
    runs: int = 20,
    today: str,
    seed: int = 0,
    clock: Callable[[], float] = time.perf_counter,
) -> Profiles:
    """Time every member that the price list sells as a hosted model, on items drawn from `sample` (n, *input_shape).

    The 99th percentile under 100 runs is the longest of them.

    Raises:
        InvalidInput: Nothing is hosted.
        Unavailable: A request failed, which would look fast.
    """
    members = [m for m in pool.members if hosted_model(m, prices) is not None]
    if not members:
        remedy = "list the hosted models under apis, and set each model's option `model` to one of them"
        raise InvalidInput(Problem("pool", "has no hosted model that is in the price list", remedy=remedy))

    profiles = (_profile(member, pool, base_dir, sample, batch_sizes, runs, today, seed, clock) for member in members)
    return Profiles(profiles=tuple(profiles))


def _profile(
    member: Member,
    pool: Pool,
    base_dir: Path,
    sample: NDArray[Any],
    batch_sizes: Sequence[int],
    runs: int,
    today: str,
    seed: int,
    clock: Callable[[], float],
) -> Profile:
    runner = make_runner(member, pool, base_dir)
    rng = np.random.default_rng(seed)

    def ask(batch: NDArray[Any]) -> None:
        rows = rng.choice(len(sample), len(batch), replace=len(batch) > len(sample))
        reply = runner.ask(sample[rows])
        failed = np.isnan(reply.probs).any(axis=1)
        if failed.any():
            raise Unavailable(f"model '{member.name}': {failed.sum()} of {len(batch)} requests failed during profiling")

    runner.load()
    try:
        timings = measure(
            ask,
            lambda size: np.empty(size),
            batch_sizes,
            clock=clock,
            min_runs=runs,
            max_runs=runs,
            max_s=float("inf"),
            warm_up_runs=WARM_UP_RUNS,
        )
    finally:
        runner.close()
    return Profile(
        member=member.name,
        accelerator=HOSTED,
        timings=timings,
        memory_gib=0.0,
        origin="measured",
        source=f"{member.options.get('model')} at {member.options.get('base_url')}, {runs} batches of each size",
        date=today,
        code=fingerprint(member, base_dir),
    )
