"""A route on simulated traffic whose rate of worse replies is known, for counting wrong proofs.

Three cheap models agree on a worse reply at the given rate, so all their ensembles have that rate. The first two agree
on most other requests. The third seldom does, so that the route drops it in some streams and not in others.
"""

from __future__ import annotations

import numpy as np

from coe.gateway.routes.config import route_from
from coe.gateway.routes.decision import Observation
from coe.gateway.routes.state import RouteState

USD = {"first": 0.05, "second": 0.05, "third": 0.05, "large": 1.0}
PAIR_AGREES = 0.8
THIRD_AGREES = 0.1
REQUEST = {"model": "large", "messages": [{"role": "user", "content": "How many? End with: The answer is N."}]}


def route_saves_after(worse: float, max_requests: int, rng: np.random.Generator, *, allowed: float) -> int | None:
    """Return the number of requests until a new route starts to save, or None if that takes over `max_requests`.

    Args:
        worse: The true share of requests on which every ensemble gives a worse reply.
        max_requests: The length of the stream.
        rng: The source of the traffic and of the route's sampling.
        allowed: The share of worse replies that the guarantee allows.
    """
    entry = {"ask": ["first", "second", "third"], "else": "large", "worse": allowed}
    state = RouteState(route_from("large", entry, dict.fromkeys(USD)))

    for number, (chance, quality, agreement) in enumerate(rng.random((max_requests, 3)).tolist()):
        routing = state.routing_for(REQUEST, number, chance)
        if routing.action == "ask_first":
            return number
        if routing.action == "forward":
            state.pay_forwarded(USD["large"], number)
            continue

        answers = {"first": 0, "second": int(agreement >= PAIR_AGREES), "third": 2 * (agreement >= THIRD_AGREES)}
        if quality < worse:
            answers = dict.fromkeys(answers, 3)
        groups = (*(answers[name] for name in routing.ask), 0)
        usd = tuple(USD[name] for name in (*routing.ask, "large"))
        state.observe(routing, Observation(str(number), groups, usd), number)

    return None
