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
from coe.profiling.measure import measure
from coe.profiling.quote import WARM_UP_RUNS, SpendingLimit
from coe.types import ApiPrice, Member, Pool, Prices, Profile, Profiles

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
    progress: Callable[[int, int], None] | None = None,
    known: Sequence[Profile] = (),
    keep: Callable[[Profile], None] | None = None,
    most_usd: float | None = None,
) -> Profiles:
    """Time every member that the price list sells as a hosted model, on items drawn from `sample` (n, *input_shape).

    The 99th percentile under 100 runs is the longest of them. Profiles in `known` of the same code are not measured again; `keep`
    gets every new profile as soon as it is complete. Raises `InvalidInput` where nothing is hosted, and `Unavailable` where
    requests fail (an early failure would look fast) and where they have cost more than `most_usd` together.
    """
    members = [m for m in pool.members if hosted_model(m, prices) is not None]
    if not members:
        remedy = "list the hosted models under apis, and set each model's option `model` to one of them"
        raise InvalidInput(Problem("pool", "has no hosted model that is in the price list", remedy=remedy))
    profiles = []
    limit = SpendingLimit(most_usd)
    for done, member in enumerate(members, start=1):
        before = measured_before(member, base_dir, known)
        if before is None:
            price = prices.api(str(member.options["model"]))
            before = _profile(
                member,
                pool=pool,
                base_dir=base_dir,
                sample=sample,
                batch_sizes=batch_sizes,
                runs=runs,
                today=today,
                seed=seed,
                clock=clock,
                price=price,
                limit=limit,
            )
            if keep is not None:
                keep(before)
        profiles.append(before)
        if progress is not None:
            progress(done, len(members))
    return Profiles(profiles=tuple(profiles))


def measured_before(member: Member, base_dir: Path, known: Sequence[Profile]) -> Profile | None:
    """The profile of the member as a hosted model in `known`, if its code is still the same."""
    code = fingerprint(member, base_dir)
    return next((p for p in known if (p.member, p.accelerator, p.code) == (member.name, HOSTED, code)), None)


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
    price: ApiPrice,
    limit: SpendingLimit,
) -> Profile:
    runner = make_runner(member, pool, base_dir)
    rng = np.random.default_rng(seed)

    def ask(batch: NDArray[Any]) -> None:
        rows = rng.choice(len(sample), len(batch), replace=len(batch) > len(sample))
        reply = runner.ask(sample[rows])
        limit.pay(member.name, price, reply)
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
