"""Lets the nights of a virtual month share the results of pure functions. Each night reads the same hours again."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from coe.placement import automatic_target, timing_evidence
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from tests.support.planning import misestimated


@contextmanager
def shared_results() -> Iterator[None]:
    """Measure equal hours and plan equal requests only once. No result changes."""
    keys: dict[str, Callable[..., Hashable]] = {
        "batch_curves": lambda plan, profiles: (id(plan), id(profiles)),
        "served_version": lambda plan, name: (id(plan), name),
        "measure_speeds": lambda plan, calls, simulated, curves, timed: (
            id(plan),
            id(calls),
            simulated,
            *curves,
            timed,
        ),
        "extended_ratios": lambda profile, sizes, factors, prior: (
            (id(profile), *sizes, factors.tobytes(), prior.tobytes())
        ),
    }
    functions = {name: _memoized(getattr(timing_evidence, name), key) for name, key in keys.items()}
    planner = _memoized(schedule, _request_key)
    with (
        patch.multiple(timing_evidence, **functions),
        patch.object(automatic_target, "schedule", planner),
        patch.object(misestimated, "schedule", planner),
    ):
        yield


def _request_key(request: PlanRequest) -> Hashable:
    """Return what differs between the requests of one project."""
    profiles = request.profiles.profiles
    speeds = tuple((p.error_factor, *((t.latency_p50_s, t.latency_p99_s) for t in p.timings)) for p in profiles)
    return speeds, request.sample.items.tobytes(), tuple(request.member_targets.items())


def _memoized(function: Callable[..., Any], key_of: Callable[..., Hashable]) -> Any:
    results: dict[Hashable, tuple[Any, Any]] = {}

    def call(*arguments: Any) -> Any:
        key = key_of(*arguments)
        if (entry := results.get(key)) is None:
            entry = results[key] = function(*arguments), arguments  # An ID is unique only while its object lives.
        return entry[0]

    return call
