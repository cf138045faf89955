"""The requests that servers are planned for: as `traffic` states them, else as the gateway recorded them, else assumed."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path

import numpy as np

from coe.cost.sources.table import rows
from coe.errors import InvalidInput, Problem
from coe.gateway.accounting import retention
from coe.gateway.routes.config import Route
from coe.gateway.routes.proof import CHECKED
from coe.gateway.routes.state import RouteState
from coe.io.data.csv_files import csv_records
from coe.ledger import LedgerReader
from coe.placement.servers.queueing import Lengths
from coe.placement.servers.routes import RouteLoad
from coe.project.traffic import Traffic
from coe.types.records import BatchRun

PROMPT_TOKENS, COMPLETION_TOKENS, ESCALATED = 500, 50, 0.3
"""The assumptions where nothing is stated or recorded. Replies that can be compared are mostly short."""
FEWEST_RECORDED = 100
"""The requests from which the gateway's records count."""
MAX_RECORDS = 300_000
"""The records that are read, from the newest files of the ledger."""
_COLUMNS = (
    ("prompttokens", "contexttokens", "inputtokens", "requesttokens", "inputlength"),
    ("completiontokens", "generatedtokens", "outputtokens", "responsetokens", "outputlength"),
)
"""Names of the columns of lengths, in letters alone: OpenAI's, Azure's, Anthropic's, BurstGPT's, Mooncake's."""


@dataclass(frozen=True)
class ExpectedTraffic:
    """The routes' loads, each model's lengths, and sentences on where these come from."""

    routes: tuple[RouteLoad, ...]
    lengths: Mapping[str, Lengths]
    basis: tuple[str, ...]


def expected_traffic(
    stated: Traffic, routes: Mapping[str, Route], models: Collection[str], folder: Path, records: Path
) -> ExpectedTraffic:
    """The traffic of the project in `folder`, whose gateway writes to `records`."""
    states = {
        state.route.name: RouteState.load(state.dump(), routes[state.route.name], 0.0)  # changed models prove anew
        for state in retention.states_in(records).values()
        if state.route.name in routes
    }
    counts = {name: sum(states[name].requests.values()) if name in states else 0 for name in routes}
    lengths, sentence = _lengths(stated, models, folder, records)
    basis, loads = [sentence], []
    if min(counts.values()) < FEWEST_RECORDED:
        counts = dict.fromkeys(routes, 1)
        basis += ["The load is assumed to be split evenly across the routes."] if len(routes) > 1 else []
    for name, route in routes.items():
        load = RouteLoad(
            name, counts[name] / sum(counts.values()), route.members, route.expensive, ESCALATED, checked=CHECKED
        )
        origin = "assumed; set traffic.escalated"
        is_recorded = name in states and sum(states[name].requests.values()) >= FEWEST_RECORDED
        if is_recorded:
            load, origin = _as_recorded(load, states[name])
        if stated.escalated is not None:
            origin = f"configured; {load.escalated:.0%} {origin}" if is_recorded else "configured"
            load = replace(load, escalated=stated.escalated, asked=max(load.asked, 1 - stated.escalated))
        loads.append(load)
        basis.append(
            f"Once {name} leaves shadow mode, {route.expensive} answers {load.escalated:.0%} of its requests "
            f"({origin}) and audits {CHECKED:.0%} of the rest."
        )
        basis += [f"Calls to its judge {judge} are not included." for judge in sorted(route.judges) if judge in models]
    return ExpectedTraffic(tuple(loads), lengths, tuple(basis))


def _as_recorded(load: RouteLoad, state: RouteState) -> tuple[RouteLoad, str]:
    """The load by the proofs of the route's tasks, and its origin in words.

    A task that is still watched counts with its best ensemble among those that have kept the promise so far.
    """
    requests = sum(state.requests.values())
    asked = early = early_now = assumed = 0.0
    for task, proof in state.proofs.items():
        share = state.requests.get(task, 0) / requests * (proof.status != "stopped")
        if proof.status in ("saving", "proved"):
            agreed = proof.tallies[proof.chosen].early / max(1, proof.seen)
        elif proof.seen >= FEWEST_RECORDED:
            agreed = (
                max((t.early for t in proof.tallies if t.worse <= proof.worse * proof.seen), default=0) / proof.seen
            )
        else:
            agreed, assumed = 1 - ESCALATED, assumed + share
        asked, early = asked + share, early + share * agreed
        early_now += share * agreed * (proof.status == "saving")
    origin = f"from {requests:,} recorded requests" + f", assumed for {assumed:.0%} of them" * (assumed > 0.005)
    return replace(load, escalated=1 - early, escalated_now=1 - early_now, asked=asked), origin


def _lengths(stated: Traffic, models: Collection[str], folder: Path, records: Path) -> tuple[dict[str, Lengths], str]:
    """Each model's lengths, and a sentence on them. A stated mean scales the sample."""
    own: dict[str, Lengths] = {}
    if stated.lengths is not None:
        common, origin = read_lengths(folder / stated.lengths), f"from {Path(stated.lengths).name}"
        if common is None:
            rule = "must have the columns prompt_tokens and completion_tokens"
            raise InvalidInput(Problem(str(folder / stated.lengths), rule, remedy="add them to the header row"))
    elif own := _recorded_lengths(records / "ledger", models):
        common = max(own.values(), key=lambda each: len(each.prompt))
        origin = f"from {len(common.prompt):,} recorded calls"
    else:
        common, origin = spread(PROMPT_TOKENS, COMPLETION_TOKENS), "assumed"

    def scaled(sample: Lengths) -> Lengths:
        pairs = (sample.prompt, stated.prompt_tokens), (sample.completion, stated.completion_tokens)
        return Lengths(*(tokens * mean / tokens.mean() if mean else tokens for tokens, mean in pairs))

    def source(key: str) -> str:
        return (
            "configured" if getattr(stated, key) else f"assumed; set traffic.{key}" if origin == "assumed" else origin
        )

    shown = scaled(common)
    sentence = (
        f"Mean prompt length: {shown.prompt.mean():,.0f} tokens ({source('prompt_tokens')}); mean completion length: "
        f"{shown.completion.mean():,.0f} ({source('completion_tokens')}); p99 completion length: "
        f"{np.quantile(shown.completion, 0.99):,.0f}."
    )
    return {name: scaled(own[name]) if name in own else shown for name in models}, sentence


def spread(prompt_tokens: float, completion_tokens: float) -> Lengths:
    """Lengths with these means, and a standard deviation of half the mean."""
    prompt, completion = np.random.default_rng(0).gamma(4, size=(2, 2_000))
    return Lengths(prompt * prompt_tokens / prompt.mean(), completion * completion_tokens / completion.mean())


def read_lengths(path: Path) -> Lengths | None:
    """The lengths in a CSV file of requests; None where it has no such columns. An empty reply counts as one token."""
    header = {re.sub("[^a-z]", "", name.lower()): name for name in next(csv_records(path))[1]}
    columns = [next((header[name] for name in names if name in header), "") for names in _COLUMNS]
    if not all(columns):
        return None
    problems: list[Problem] = []
    found = [[row.whole(column) for column in columns] for row in rows(path, columns, problems, "a table of requests")]
    if problems or not found:
        raise InvalidInput(problems[:20] or [Problem(str(path), "has no requests")])
    return Lengths(*np.maximum(1.0, np.array(found, dtype=np.float64).T))


def _recorded_lengths(ledger: Path, models: Collection[str]) -> dict[str, Lengths]:
    """The lengths of the latest calls, for each model that has enough of them."""
    calls, left = defaultdict(list), MAX_RECORDS
    for path in sorted(ledger.glob("*.jsonl*"), key=lambda path: -path.stat().st_mtime):
        try:
            records = list(islice(LedgerReader(path), left))
        except InvalidInput:  # just begun, or no ledger
            continue
        for call in records:
            if isinstance(call, BatchRun) and call.status == "ok" and call.prompt_tokens and call.completion_tokens:
                calls[call.member].append((call.prompt_tokens, call.completion_tokens))
        if not (left := left - len(records)):
            break
    return {m: Lengths(*np.array(calls[m], dtype=np.float64).T) for m in models if len(calls[m]) >= FEWEST_RECORDED}
