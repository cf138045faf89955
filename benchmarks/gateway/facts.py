"""Factual questions whose answers people have judged: the bill, the work of a judge, and whether the promise holds.

Each row is the mean over many cold starts, in which the questions come in a random order until cheap models may answer.
The route's budget and loan decide which of these are compared. What follows is added up: the chosen strictness on all
questions, with its checks. ``--phase money`` replays one stream to its end.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from benchmarks.gateway.recorded_replies import Recorded, read_sets
from benchmarks.gateway.route_replay import Row, models_of, route_of
from coe.gateway.routes.comparable import comparison_of
from coe.gateway.routes.config import Route
from coe.gateway.routes.decision import Observation
from coe.gateway.routes.facts import FACTS, STRICTNESSES
from coe.gateway.routes.proof import CHECKED, Proof, Tally
from coe.gateway.routes.request_costs import charge_proof
from coe.gateway.routes.sampling import votes, weight_of_judgement
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import EVALUATION_INTERVAL
from coe.gateway.routes.verdict import STOPPED_FACTS_SAMPLE_SHARE, verdict
from coe.types import BoolArray

PROMISES = (0.02, 0.03, 0.05)
UNPROVABLE, FEWER = 0.002, 10_000
"""A promise that no strictness can be proved to keep, and the requests over which giving up must cost next to nothing."""
COLD_STARTS = 300


class Start(NamedTuple):
    """One cold start."""

    requests: int
    watched: int
    judged: int
    chosen: int | None
    """The number of the ensemble that answers from then on; None where watching ended without a proof."""


def facts(args: argparse.Namespace) -> list[Row]:
    """A row for each promise; the last one is for a promise that cannot be kept."""
    if args.data is None:
        raise SystemExit("--phase facts needs --data: the folder of judged answers to questions (llm_qa_human)")
    rows, starts = [], min(args.streams, COLD_STARTS)
    for recorded in read_sets(args.data):
        if recorded.kind == "text":
            rows += [promised(recorded, worse, args.requests, starts) for worse in PROMISES]
            rows.append(promised(recorded, UNPROVABLE, min(FEWER, args.requests), starts))
    return rows


def promised(recorded: Recorded, worse: float, requests: int, cold_starts: int) -> Row:
    """The bill and the kept promises of many cold starts with one allowed share of worse replies."""
    expensive, cheap = models_of(recorded)
    recorded = recorded.of([expensive, *cheap])
    expensive, *cheap = recorded.models
    route, replies = route_of(expensive, cheap, worse, FACTS), list[Observation]()
    for item in range(len(recorded.questions)):
        comparison = comparison_of(recorded.request(item), FACTS)
        assert comparison is not None
        given = [recorded.reply(item, model) for model in (*cheap, expensive)]
        groups, usd = map(int, comparison.groups(given)), (float(model.usd[item]) for model in (*cheap, expensive))
        replies.append(Observation("", tuple(groups), tuple(usd), alike=comparison.alike(given)))
    is_worse = expensive.right & ~cheap[0].right
    starts = [start(route, replies, is_worse, requests, np.random.default_rng(seed)) for seed in range(cold_starts)]

    nothing, ensembles = _new_proof(route), route.ensembles(FACTS)
    found = [votes(nothing, ensembles, route.members, each) for each in replies]
    is_early = np.array([[answer is not None for answer, _ in each] for each in found])
    asking = sum(model.usd.sum() for model in cheap) / expensive.usd.sum()
    after = 1 + asking - (1 - CHECKED) * (expensive.usd @ is_early) / expensive.usd.sum()
    bills = [
        (each.requests + each.watched * asking + (requests - each.requests) * after[each.chosen]) / requests
        if each.chosen is not None
        else 1 + asking * (each.watched + STOPPED_FACTS_SAMPLE_SHARE * (requests - each.requests)) / requests
        for each in starts
    ]
    rates, saving = np.mean(is_early & is_worse[:, None], axis=0), [each for each in starts if each.chosen is not None]
    return {
        "allowed worse replies": f"{worse:.1%}",
        "requests": requests,
        "bill": f"{np.mean(bills):.1%}",
        "bill in 90% of streams": f"below {np.quantile(bills, 0.9):.1%}",
        "streams that save": f"{len(saving) / len(starts):.1%}",
        "guarantee violated": f"{np.mean([each in saving and rates[each.chosen] > worse for each in starts]):.1%}",
        "worse replies while saving": f"{np.mean([rates[each.chosen] for each in saving]):.1%}" if saving else "",
        "requests in shadow mode, median": int(np.median([each.requests for each in starts])),
        "judged, median": int(np.median([each.judged for each in starts])),
        "judged per 100 in shadow mode": f"{100 * np.mean([each.judged / each.watched for each in starts]):.1f}",
    }


def start(
    route: Route, replies: Sequence[Observation], is_worse: BoolArray, max_requests: int, rng: np.random.Generator
) -> Start:
    """Watch questions in a random order until cheap models may answer, or watching ends, as `RouteState` does it."""
    proof, ensembles, names = _new_proof(route), route.ensembles(FACTS), (*route.members, route.expensive)
    data = RouteState(route, proofs={FACTS: proof})
    totals = data.bill.totals

    for item in rng.integers(len(replies), size=max_requests).tolist():
        is_compared = rng.random() < data.shadow_share(FACTS)
        *cheap_usd, expensive_usd = (usd or 0.0 for usd in replies[item].usd)
        totals.requests += 1
        totals.alone_usd += expensive_usd
        totals.usd += expensive_usd + is_compared * sum(cheap_usd)
        if not is_compared:
            continue

        charge_proof(data, FACTS, sum(cheap_usd))
        observation = replace(replies[item], chance=float(rng.random()))
        found = votes(proof, ensembles, route.members, observation)
        gave = [number for number, (answer, _) in enumerate(found) if answer is not None]
        differs = bool(gave) and observation.groups[0] != observation.groups[-1]
        weight = weight_of_judgement(proof, observation) if differs else 0
        proof.questions += weight > 0
        charged = dict(zip(names, observation.usd, strict=True))
        proof.count(found, observation.groups[-1], charged, will_be_judged=True, weight=weight)
        if weight:
            proof.judged([], gave, "worse" if is_worse[item] else "same", weight)
        if proof.seen % EVALUATION_INTERVAL == 0 and (change := verdict(proof, route)):
            return Start(totals.requests, proof.seen, proof.questions, proof.chosen if change[0] == "saving" else None)
    return Start(max_requests, proof.seen, proof.questions, None)


def _new_proof(route: Route) -> Proof:
    tallies = [Tally() for _ in route.ensembles(FACTS)]
    return Proof(tallies, route.worse, route.delta, strictnesses=len(STRICTNESSES))
