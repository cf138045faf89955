"""Measure the LLM gateway: its savings, the validity of its guarantee, and its speed.

    python -m benchmarks.gateway.routing [--data DATA] [--phase PHASE ...] [--requests 20000] [--parts N]
                                         [--seeds N] [--json OUT]

money     Replays recorded answers, drawn at random from each data set, through a route from a cold start. The bill
          includes shadow mode and audits. The expensive model is the most accurate of the most expensive third of the
          models. The cheap models are the four most accurate ones that cost at most a tenth as much (a fifth or a third
          if fewer than two do). If a reply differs, the recorded judgment decides whether it is worse.
honesty   Simulated streams in which a known share of the requests would get a worse reply, under a guarantee of 2%: how
          many streams ever save when that share is just above 2%, how soon they save when it is below, and how soon
          they stop after it rises.
route     The same streams through a whole route, with its budget, loans, stops and dropped models.
speed     Throughput and added latency; see `benchmarks.gateway.gateway_speed`.

Only money needs --data.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping
from pathlib import Path

import numpy as np

from benchmarks.figures import publish, save
from benchmarks.gateway.gateway_speed import speed
from benchmarks.gateway.recorded_replies import SUBSET, read_sets
from benchmarks.gateway.route_replay import Row, replay
from coe.cascade.evaluate import accuracy_interval
from coe.gateway.routes.proof import Proof, Tally
from coe.gateway.routes.transitions import EVALUATION_INTERVAL
from coe.gateway.routes.verdict import audit_share
from tests.support.gateway.simulated_route import route_saves_after

SEED = 7


def in_words(row: Row) -> str:
    """One set, for people."""
    low, high = row["as the route says"]
    return (
        f"{row['set']}: {row['share of its bill']:.1%} of {row['expensive']}'s bill (reported: {low:.1%} to {high:.1%}), "
        f"{row['accuracy, points']:+.2f} points of accuracy, {row['answered early']:.0%} answered early"
        + "".join(f"\n    {row[key]}" for key in ("what happened", "agreeing", "advice") if row[key])
    )


def over_subsets(rows: list[Row]) -> list[Row]:
    """The spread of the bill and of the accuracy change over the random subsets of each data set."""
    subsets: dict[str, list[Row]] = {}
    for row in rows:
        if row["set"].endswith(SUBSET):
            subsets.setdefault(row["set"].removesuffix(SUBSET), []).append(row)
    summary = []
    for name, own in subsets.items():
        bills, points = ([row[key] for row in own] for key in ("share of its bill", "accuracy, points"))
        summary.append(
            {
                "set": name,
                "bill, mean": f"{np.mean(bills):.1%}",
                "bill, range": f"{min(bills):.1%} to {max(bills):.1%}",
                "accuracy, points": f"{min(points):+.2f} to {max(points):+.2f}",
                "highest overspend, requests": round(max(row["highest overspend, requests"] for row in own)),
                "most worse replies while saving": f"{max(row['worse replies while saving'] for row in own):.1%}",
            }
        )
    return summary


def money(args: argparse.Namespace) -> list[Row]:
    """Every set below --data."""
    if args.data is None:
        raise SystemExit(
            "--phase money needs --data: the folder of recorded answers (llm_tools_bfcl, llm_zeroeval, ...)"
        )
    rows = []
    for recorded in read_sets(args.data):
        parts = [recorded.two_thirds(np.random.default_rng(seed)) for seed in range(args.parts)]
        rows.append(replay(recorded, args.requests, np.random.default_rng(SEED)))
        for part in parts:
            rows += [replay(part, args.requests, np.random.default_rng(SEED + seed)) for seed in range(args.seeds)]
    return rows


# --- Honesty ---

PROMISE, DELTA = 0.02, 0.05


def saves_after(worse: float, most: int, rng: np.random.Generator) -> int | None:
    """Requests until a proof is there, looked at as often as a route does; None where that takes more than `most`."""
    hits = np.cumsum(rng.random(most) < worse)
    for seen in range(EVALUATION_INTERVAL, most + 1, EVALUATION_INTERVAL):
        if Proof([Tally(worse=int(hits[seen - 1]))], PROMISE, DELTA, seen=seen).is_proved(0):
            return seen
    return None


def left_after(worse: float, most: int, rng: np.random.Generator) -> int | None:
    """Requests until checks have shown that the promise is broken; None where that takes more than `most`."""
    proof = Proof([Tally()], PROMISE, DELTA)
    for number, (chance, luck) in enumerate(rng.random((most, 2)).tolist(), 1):
        if chance < audit_share(proof) and proof.check(luck < worse):
            return number
    return None


def spread(counts: list[int | None], most: int) -> Row:
    """A row with the share of streams that changed, and quantiles of the requests until then."""
    reached = [n for n in counts if n is not None]
    low, high = accuracy_interval(len(reached), len(counts))
    times = sorted(reached) + [most + 1] * (len(counts) - len(reached))
    half, most_of = (times[int(share * (len(times) - 1))] for share in (0.5, 0.9))
    shown = [n if n <= most else f"> {most}" for n in (half, most_of)]
    return {
        "share": len(reached) / len(counts),
        "95% interval": f"{low:.3f} to {high:.3f}",
        "median": shown[0],
        "90%": shown[1],
    }


def honesty(args: argparse.Namespace) -> list[Row]:
    """Streams whose true rates are known."""
    rng, rows = np.random.default_rng(SEED), list[Row]()
    for what, after, rates, streams, most in (
        ("saves", saves_after, (0.022,), args.streams, 3_000),
        ("saves", saves_after, (0.01, 0.006, 0.003), args.streams // 10, 3_000),
        ("stops saving", left_after, (0.01, 0.04, 0.1, 0.3), args.streams // 5, 20_000),
    ):
        for worse in rates:
            counts = [after(worse, most, rng) for _ in range(streams)]
            rows.append({"worse": worse, "streams": streams, "event": what} | spread(counts, most))
    return rows


def route(args: argparse.Namespace) -> list[Row]:
    """Streams whose true rates are known, through a route that decides what to compare."""
    rng = np.random.default_rng(SEED)
    rows = []
    for worse, streams in ((0.022, args.streams // 10), (0.006, args.streams // 50)):
        counts = [route_saves_after(worse, 3_000, rng, allowed=PROMISE) for _ in range(streams)]
        rows.append({"worse": worse, "streams": streams, "event": "saves"} | spread(counts, 3_000))
    return rows


PHASES: Mapping[str, Callable[[argparse.Namespace], list[Row]]] = {
    "money": money,
    "honesty": honesty,
    "route": route,
    "speed": speed,
}


def main() -> None:
    """Run the phases that were asked for, print each and save all."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, help="folder of recorded answers")
    parser.add_argument("--phase", nargs="+", choices=PHASES, default=list(PHASES))
    parser.add_argument("--requests", type=int, default=20_000, help="requests per data set")
    parser.add_argument(
        "--parts",
        type=int,
        default=0,
        help="also replay this many random subsets of two thirds of the models and items",
    )
    parser.add_argument("--seeds", type=int, default=1, help="number of request orders for each subset")
    parser.add_argument("--streams", type=int, default=1_000, help="number of simulated streams")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of each speed measurement")
    parser.add_argument("--litellm", type=Path, help="path of the litellm executable, to compare with its proxy")
    parser.add_argument("--portkey", type=Path, help="npm prefix of Portkey's gateway, to compare with it")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    found = {phase: PHASES[phase](args) for phase in args.phase}
    for phase, rows in found.items():
        if phase == "money":
            print(*map(in_words, rows), sep="\n")
            if args.parts:
                publish(f"Over {args.parts} random subsets", over_subsets(rows), None)
        else:
            publish(f"LLM gateway: {phase}", rows, None)
    if args.json:
        save("routing", [{"phase": phase} | row for phase, rows in found.items() for row in rows], args.json)


if __name__ == "__main__":
    main()
