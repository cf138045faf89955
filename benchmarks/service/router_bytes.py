"""Measure the CPU time that a router and its proxy need for each megabyte of a request.

    python -m benchmarks.service.router_bytes [--seconds 1] [--turns 3] [--json OUT]

The processes are those of `benchmarks.service.router_time`. The router's time includes its parser process, and sending
the item to the given number of models. `coe.cost.capacity` holds the values that plans use.
"""

from __future__ import annotations

import argparse
import base64
import io
import json
from dataclasses import dataclass

import numpy as np
from PIL import Image

from benchmarks.figures import publish
from benchmarks.service import serving
from benchmarks.service.router_time import RouterSetup, in_turns, started
from coe.cost.capacity import PROXY_QUERY_S, RouterTime
from coe.io.web.load import Post
from coe.types import Plan

CLIENTS = 8
SMALL_SIDE = 430
LARGE_SIDE = 2240
"""The sides of square images of noise whose JPEG files have 110 KB and 3 MB."""


@dataclass(frozen=True)
class PayloadSetup(RouterSetup):
    """A router for large items, whose first tier has `models` models that always agree."""

    encoding: str = "file"
    side: int = SMALL_SIDE
    models: int = 1

    @property
    def plan(self) -> Plan:
        """The plan that the router serves."""
        plan = super().plan
        first, last = plan.cascade.tiers
        first = first.model_copy(update={"members": first.members[: self.models], "quorum": self.models})
        cascade = plan.cascade.model_copy(update={"tiers": (first, last)})
        placements = tuple(placement for placement in plan.placements if placement.member in cascade.members)

        pool = plan.pool
        if self.encoding != "numbers":
            pool = pool.model_copy(update={"input_dtype": "picture", "input_shape": (1,)})
        return plan.model_copy(update={"cascade": cascade, "placements": placements, "pool": pool})

    def requests(self) -> list[Post]:
        """Return the requests that the clients send in turn."""
        if self.encoding == "numbers":
            return serving.requests_of(self.body)

        pixels = np.random.default_rng(0).integers(256, size=(self.side, self.side, 3), dtype=np.uint8)
        file = io.BytesIO()
        Image.fromarray(pixels).save(file, "JPEG")
        if self.encoding == "file":
            return [Post("/predict", file.getvalue(), "image/jpeg")]

        item = {"input": base64.b64encode(file.getvalue()).decode()}
        return [Post("/predict", json.dumps({"items": [item]}).encode())]


SETUPS = (
    PayloadSetup(),
    PayloadSetup(side=LARGE_SIDE),
    PayloadSetup(side=LARGE_SIDE, models=3),
    PayloadSetup(encoding="base64"),
    PayloadSetup(encoding="base64", side=LARGE_SIDE),
    PayloadSetup(encoding="numbers", body="600 KB"),
)


def measure(setup: PayloadSetup, turns: int, seconds: float) -> dict[str, object]:
    """Return the CPU time per megabyte of request, beyond the time that is planned for a small query."""
    with started(setup) as run_turn:
        (turn,) = in_turns([run_turn], turns, seconds, CLIENTS)

    request_mb = len(setup.requests()[0].body) / 1e6
    router_s = turn.router_s - RouterTime.of(None).busy(1, turn.calls)
    return {
        "request": setup.encoding,
        "MB": request_mb,
        "models": setup.models,
        "router, ms/MB": 1000 * router_s / request_mb,
        "proxy, ms/MB": 1000 * (turn.proxy_s - PROXY_QUERY_S) / request_mb,
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each round")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    publish("router_bytes", [measure(setup, args.turns, args.seconds) for setup in SETUPS], args.json)


if __name__ == "__main__":
    main()
