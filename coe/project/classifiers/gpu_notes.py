"""What `coe check` says about a plan's GPUs: decisions that change on them, and the saving of float16."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from coe.cascade.evaluate import route
from coe.cost.estimate import CoreTimes, gpu_of
from coe.errors import Infeasible, InvalidInput
from coe.members.base import BatchReply
from coe.planner.pins import Pins
from coe.profiling.estimate import profiles_on
from coe.report.money import dollars, monthly
from coe.simulator.planning import plan as cheapest_plan
from coe.types import Plan, Pool, Prices, Profiles
from coe.types.tables import PredictionTable

WORTH = 0.05
"""The share of the bill from which a saving is mentioned."""


def changed_decisions(plan: Plan, certified: PredictionTable, repeated: Mapping[str, BatchReply], gpu: str) -> str:
    """The cascade's decisions with some members' replies on a GPU type, against those of the certificate, in a sentence."""
    answers, probs = certified.answers.copy(), None if certified.probs is None else certified.probs.copy()
    for member, reply in repeated.items():
        column = certified.members.index(member)
        answers[:, column] = np.asarray(reply.answers)
        if probs is not None:
            probs[:, column] = reply.probs
    before, now = (
        route(plan.cascade, table) for table in (certified, replace(certified, answers=answers, probs=probs))
    )
    changed, moved = np.sum(before.answer != now.answer), np.sum(before.tier != now.tier)
    where = f"With {', '.join(repeated)} on {gpu}"
    if not changed and not moved:
        return f"{where}, all {len(certified):,} certification rows get the same decision as in the certificate."
    was, is_now = (certified.mean(routing.answer == certified.labels) for routing in (before, now))
    return (
        f"{where}, {changed:,} of {len(certified):,} certification rows get a different answer and {moved:,} end in "
        f"a different tier: accuracy {is_now:.2%} instead of {was:.2%}. The certificate does not cover this change."
    )


def float16_saving(
    plan: Plan,
    times: Mapping[str, CoreTimes],
    table: PredictionTable,
    pool: Pool,
    profiles: Profiles,
    prices: Prices,
    pins: Pins,
) -> str:
    """The estimated saving if the plan's networks on GPUs ran in float16, in a sentence; empty where there is none."""
    on_gpus = dict.fromkeys(p.member for p in plan.placements if not p.api and gpu_of(plan.offer(p.node_type)))
    able = [
        name
        for name in on_gpus
        if pool.member(name).runner in ("torch", "transformers")
        and pool.member(name).precision is None
        and times[name].work is not None
        and times[name].precision == "float32"
    ]
    if not able:
        return ""
    others = tuple(p for p in profiles.profiles if p.member not in able)

    def usd(precision: str) -> float:
        own = profiles_on([times[name].model_copy(update={"precision": precision}) for name in able], prices).profiles
        found = cheapest_plan(
            plan.cascade,
            table,
            pool,
            Profiles(profiles=(*others, *own)),
            prices,
            plan.workload,
            pins=pins,
            uncertified=True,
            reasons=False,
            simulated=False,
        )
        return monthly(found).usd

    try:
        before, after = usd("float32"), usd("float16")
    except (Infeasible, InvalidInput):
        return ""
    if after > (1 - WORTH) * before:
        return ""
    return (
        f"In float16 this cascade would cost about {1 - after / before:.0%} less ({dollars(before - after)} a month; "
        f"estimated, not certified). To certify it, add `precision: [float32, float16]` to {', '.join(able)}."
    )
