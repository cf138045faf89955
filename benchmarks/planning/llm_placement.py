"""Compare plans for self-hosted LLMs with Mélange and with separately planned tiers, and simulate them on a real trace.

    python -m benchmarks.planning.llm_placement [--data DATA] [--json OUT]

All speeds are estimated, and all costs are computed or simulated; no GPU is used. DATA holds Azure's trace
(`trace_azure_llm`) and ZeroEval's answers (`llm_zeroeval`).
"""

from __future__ import annotations

import argparse
import csv
import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import product
from pathlib import Path

import numpy as np
from scipy.stats import beta

from benchmarks.figures import publish, save
from coe.cli.console import quiet_solver
from coe.cost import machines
from coe.errors import Infeasible
from coe.gateway.hosting.plan import command_of
from coe.gateway.hosting.traffic import read_lengths, spread
from coe.gateway.routes.proof import CHECKED
from coe.io.storage.files import read_text
from coe.placement.servers.options import OwnModel, options_of
from coe.placement.servers.placement import Demand, place_servers
from coe.placement.servers.queueing import Lengths, most_per_s
from coe.placement.servers.routes import RouteLoad, ServedRoutes
from coe.placement.servers.simulation import run_servers
from coe.placement.simulator.arrivals import summary
from coe.project.traces import read_trace
from coe.types import BoolArray, Workload
from coe.types.servers import ServedModel
from tests.support.planning.llm_speed import size_of
from tests.support.planning.melange import melange_usd_per_hour

MODELS = {
    "llama": ("meta-llama/Llama-3.1-8B-Instruct", "Meta-Llama-3.1-8B-Instruct"),
    "qwen": ("Qwen/Qwen2-7B", "Qwen2-7B-Instruct"),
    "large": ("meta-llama/Llama-3.1-70B", "Meta-Llama-3.1-70B-Instruct"),
}
"""Each model's name for its size, and its column in ZeroEval."""
MACHINES = ("g6.xlarge", "g5.xlarge", "g6e.xlarge", "p5.4xlarge", "g6e.12xlarge", "p4de.24xlarge", "p5.48xlarge")
ENTRY = ServedModel(serve="vllm serve MODEL --port {port} -tp {gpus} --gpu-memory-utilization {memory_share}")
LENGTHS = (spread(200, 20), spread(1000, 200), spread(4000, 50))
LOADS_PER_S, PROMISES_S = (2, 10, 50, 200), (10, 30, 60)

Figures = dict[str, object]


def cascade(lengths: Lengths, rate_per_s: float, p95_s: float, escalated: float = 0.25) -> ServedRoutes:
    """Two small models before a large one, all on machines of AWS."""
    offers = machines.with_cpu_nodes(machines.offers([f"aws/{name}" for name in MACHINES])).offers
    models = [OwnModel(name, ENTRY, command_of(ENTRY), lengths, size_of(hub)) for name, (hub, _) in MODELS.items()]
    return ServedRoutes(
        routes=(RouteLoad("chat", 1.0, ("llama", "qwen"), "large", escalated, checked=CHECKED),),
        options=tuple(option for model in models for option in options_of(model, offers, model.name)),
        offers=offers,
        workload=Workload(
            rate_per_s=rate_per_s, latency_s=p95_s, latency_quantile=0.95, reference="large", max_accuracy_loss=0.02
        ),
        lengths=dict.fromkeys(MODELS, lengths),
        prices={},
        usd_per_hour={},
        hosted_s=0.0,
    )


def ours(routes: ServedRoutes, model: str, rate_per_s: float, within_s: float) -> float:
    """The rent of one model by itself; infinite without a plan."""
    with suppress(Infeasible):
        demands = {model: Demand(rate_per_s, within_s=within_s)}
        return place_servers(routes.options, demands, routes.offers, routes.workload).plan.rent_usd_per_hour
    return math.inf


def melange(routes: ServedRoutes, model: str, rate_per_s: float, within_s: float, *, by_length: bool = False) -> float:
    """The same by Mélange's program with the same speeds, each type of machine at its best number of cards a server.

    by_length: it may send short and long prompts and replies to different cards, which the gateway cannot.
    """
    lengths = routes.lengths[model]
    kinds = by_length * (
        2 * (lengths.prompt > np.median(lengths.prompt)) + (lengths.completion > np.median(lengths.completion))
    )
    classes = [Lengths(lengths.prompt[kinds == kind], lengths.completion[kinds == kind]) for kind in np.unique(kinds)]
    shares = np.array([len(each.prompt) / len(kinds) for each in classes])
    carried = {
        option: option.carries_per_s(0.95, within_s) * (option.offer.devices_per_node // option.gpus)
        for option in routes.options
        if option.model.name == model
    }
    throughput, prices = {}, {}
    for option in sorted(filter(carried.__getitem__, carried), key=carried.__getitem__):
        assert option.speed is not None
        work = np.array([1 / most_per_s(option.speed, each) for each in classes])
        throughput[option.offer.node_type] = (carried[option] * (shares @ work) / work).tolist()
        prices[option.offer.node_type] = option.offer.usd_per_hour
    if not prices:
        return math.inf
    return (
        melange_usd_per_hour((rate_per_s * shares).tolist(), throughput, prices, slices=8, time_limit_s=5) or math.inf
    )


def _compared(title: str, pairs: Sequence[tuple[float, float]]) -> Figures:
    ratios = np.array([own / other for own, other in pairs if math.isfinite(other)])
    return {
        "Mélange with": title,
        "problems": len(ratios),
        "coe cheaper": int((ratios < 1 - 1e-6).sum()),
        "coe more expensive": int((ratios > 1 + 1e-6).sum()),
        "coe / competitor": ratios.mean(),
        "least": ratios.min(),
        "most": ratios.max(),
    }


def comparisons() -> Iterator[Figures]:
    """Our rent beside that of others, on a grid of lengths, loads and promises. Tiers planned apart share the time evenly."""
    single, by_length, apart, unaware = [], [], [], []
    for lengths, rate, p95_s in product(LENGTHS, LOADS_PER_S, PROMISES_S):
        routes = replace(cascade(lengths, rate, p95_s), with_gateway=False)
        for model in ("llama", "large"):
            own = ours(routes, model, rate, p95_s)
            single.append((own, melange(routes, model, rate, p95_s)))
            by_length.append((own, melange(routes, model, rate, p95_s, by_length=True)))
        together, rates = routes.cost_usd_per_hour("saving"), routes.rates_per_s("saving")
        apart.append((together, sum(melange(routes, model, rates[model], p95_s / 2) for model in MODELS)))
        unaware.append((together, sum(melange(routes, model, rate, p95_s / 2) for model in MODELS)))
    yield _compared("one model", single)
    yield _compared("one model, routed by length", by_length)
    yield _compared("each tier, its real load", apart)
    yield _compared("each tier, the whole load", unaware)


def _answers(data: Path) -> tuple[BoolArray, BoolArray, BoolArray]:
    """For each question of GSM8K: whether it is escalated, gets another answer than the large model's, and a worse one."""
    questions, answers = (
        list(csv.DictReader(read_text(data / f"llm_zeroeval/gsm8k_{name}.csv.gz").splitlines()))
        for name in ("questions", "answers")
    )
    gold = {row["item_id"]: row["gold"] for row in questions}
    llama, qwen, large = (np.array([row[column] for row in answers]) for _, column in MODELS.values())
    disagree = (llama != qwen) | np.isin(llama, ("", "-"))
    differs = ~disagree & (llama != large)
    return disagree, differs, differs & (large == np.array([gold[row["item_id"]] for row in answers]))


def replayed(data: Path, p95_s: float = 30.0) -> Iterator[Figures]:
    """Azure's conversations, and shifted copies of them on top of each other, on plans for their busiest minute."""
    disagree, differs, worse = _answers(data)
    bound = beta.ppf(0.95, worse.sum() + 1, len(worse) - worse.sum())
    yield {
        "questions": len(worse),
        "escalated": disagree.mean(),
        "answered differently": differs.mean(),
        "worse": worse.mean(),
        "at most, with 95% confidence": bound,
    }
    trace = data / "trace_azure_llm/azure_llm_2023_conv_first60pct.csv.gz"
    times_s, lengths, rng = read_trace(trace)[0], read_lengths(trace), np.random.default_rng(0)
    assert lengths is not None
    for copies in (1, 4, 16):
        arrival_s = np.concatenate([(times_s + times_s[-1] * n / copies) % times_s[-1] for n in range(copies)])
        tokens = Lengths(np.tile(lengths.prompt, copies), np.tile(lengths.completion, copies))
        peak = summary(np.sort(arrival_s), 60).peak_per_s
        routes, asked = cascade(lengths, peak, p95_s, float(disagree.mean())), rng.choice(disagree, len(arrival_s))
        for phase, placed in routes.place_all().items():
            run = run_servers(routes, phase, placed, arrival_s, times_s[-1], tokens, asked)
            yield {
                "requests/s": len(arrival_s) / times_s[-1],
                "phase": phase,
                "simulated p95, s": run.latency_s,
                "USD/hour": run.usd_per_hour,
            }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    with quiet_solver():
        rents, trace = list(comparisons()), list(replayed(args.data)) if args.data else []
    for title, rows in {"rent": rents, "answers": trace[:1], "trace": trace[1:]}.items():
        publish(title, rows or [{"left out": "it needs --data"}], None)
    if args.json:
        save("llm_placement", [*rents, *trace], args.json)


if __name__ == "__main__":
    main()
