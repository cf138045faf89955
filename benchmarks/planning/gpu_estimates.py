"""Fit the GPUs' sustained rates to published times of image and text models, and test them on sources left out.

    python -m benchmarks.planning.gpu_estimates --data DATA [--json OUT]
    PYTHONPATH=.venv/timm python -m benchmarks.planning.gpu_estimates --data DATA --count   # counts the networks again

Each source is judged with constants that were fitted without it. A ratio is the published time divided by the
estimate, so a ratio above 1 overloads a fleet. The last table has the fit on all sources, which is `coe.cost.gpu_rates`.
"""

from __future__ import annotations

import argparse
import csv
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import median

import numpy as np
from numpy.typing import NDArray
from scipy.optimize import least_squares

from benchmarks.figures import publish
from benchmarks.planning.hardware import counted_networks
from benchmarks.planning.published_gpu_times import MATRIX_PRODUCT_TFLOPS, Published, end_to_end_times, published_times
from coe.cost import gpu_time
from coe.cost.accelerators import accelerator
from coe.cost.gpu_rates import RATES, Bits, GpuRates, bits_of
from coe.cost.gpu_time import Work
from coe.cost.machines import price_list

ABSORBED = 1 / 0.6
"""The ratio that the default target utilization absorbs."""
BITS: tuple[Bits, ...] = (32, 16)
DATASHEET = GpuRates(
    tflops={32: {}, 16: {}},
    datasheet_share={32: 0.85, 16: 0.85},
    bandwidth_share=0.85,
    depthwise_share=0.15 / 0.85,
    launch_s=57e-6,
    unfused={"torch": 1.0, "compile": 0.5, "onnxruntime": 1.0, "tensorrt": 0.5},
)
"""The starting point of the fit, and the alternative that it is compared with: 85% of every datasheet."""
PRIOR_WEIGHT = 0.3
"""The pull of a constant toward its prior, relative to one table of times. It decides what the times leave open."""

Works = Mapping[str, Work]
Ratios = NDArray[np.float64]


def fit(times: Sequence[Published], works: Works) -> GpuRates:
    """Return the constants with the least squared error of the log times.

    Each table, that is, each source's times for one GPU and variant, has the same weight. A GPU's rate is a common
    share of its rate in matrix products, times a factor of its own that only its networks' times can move from 1.
    It never exceeds the rate in matrix products.
    """
    table_sizes = Counter((time.source, time.gpu, time.variant) for time in times)
    weights = np.array([table_sizes[time.source, time.gpu, time.variant] ** -0.5 for time in times])
    timed = sorted({(bits_of(time.variant.precision), time.gpu) for time in times})
    launch_s = slowest_launch_s(times, works)
    common_count = 6

    def rates_at(log_factors: NDArray[np.float64]) -> GpuRates:
        factors = np.exp(log_factors).tolist()
        share_32, share_16, bandwidth, depthwise, compiled, tensorrt = factors[:common_count]

        rates = _from_matrix_products({32: share_32, 16: share_16})
        tflops = {bits: dict(rates.tflops[bits]) for bits in BITS}
        for (bits, gpu), factor in zip(timed, factors[common_count:], strict=True):
            prior = rates.flops_per_s(accelerator(gpu), "float32" if bits == 32 else "float16")
            assert prior is not None
            tflops[bits][gpu] = min(factor * prior / 1e12, _matrix_product_tflops(bits).get(gpu, np.inf))

        unfused = DATASHEET.unfused
        return replace(
            rates,
            tflops=tflops,
            bandwidth_share=bandwidth * DATASHEET.bandwidth_share,
            depthwise_share=depthwise * DATASHEET.depthwise_share,
            launch_s=launch_s,
            unfused={**unfused, "compile": compiled * unfused["compile"], "tensorrt": tensorrt * unfused["tensorrt"]},
        )

    def residuals(log_factors: NDArray[np.float64]) -> NDArray[np.float64]:
        errors = np.log(ratios(times, works, rates_at(log_factors)))
        return np.concatenate([weights * errors, PRIOR_WEIGHT * log_factors])

    return rates_at(least_squares(residuals, np.zeros(common_count + len(timed)), ftol=1e-6).x)


def slowest_launch_s(times: Sequence[Published], works: Works) -> float:
    """Return the time per operation for single items in torch, in the source whose median is the slowest.

    It depends on the host's CPU, which is unknown when planning, and differs by a factor of three between the sources.
    """
    by_source = defaultdict(list)
    for time in times:
        if time.items == 1 and time.variant.engine == "torch":
            by_source[time.source].append((time.seconds - gpu_time.CALL_S) / works[time.network].calls)
    return max(map(median, by_source.values()))


def _matrix_product_tflops(bits: Bits) -> dict[str, float]:
    return {gpu: rate for gpu, rates in MATRIX_PRODUCT_TFLOPS.items() if (rate := rates[BITS.index(bits)])}


def _from_matrix_products(shares: Mapping[Bits, float]) -> GpuRates:
    """Return rates that are these shares of the measured matrix products. Other GPUs get the median GPU's share."""
    tflops: dict[Bits, dict[str, float]] = {}
    datasheet_share: dict[Bits, float] = {}
    for bits in BITS:
        tflops[bits] = {gpu: shares[bits] * rate for gpu, rate in _matrix_product_tflops(bits).items()}
        datasheet_share[bits] = median(rate / _peak_tflops(gpu, bits) for gpu, rate in tflops[bits].items())
    return replace(DATASHEET, tflops=tflops, datasheet_share=datasheet_share)


def _peak_tflops(gpu: str, bits: Bits) -> float:
    peak = accelerator(gpu).fp32_tflops if bits == 32 else accelerator(gpu).fp16_tflops
    assert peak is not None
    return peak


def ratios(times: Sequence[Published], works: Works, rates: GpuRates) -> Ratios:
    """Return each published time divided by its estimate."""
    gpus = {name: accelerator(name) for name in {time.gpu for time in times}}
    estimates_s = [gpu_time.batch_s(works[t.network], gpus[t.gpu], t.variant, t.items, rates) for t in times]
    return np.array([time.seconds for time in times]) / np.array(estimates_s, dtype=float)


def held_out_ratios(times: Sequence[Published], works: Works) -> tuple[Ratios, Ratios]:
    """Return each time's ratio with constants from the other sources, and the same as if its GPU had no measurement."""
    held_out = np.zeros(len(times))
    unmeasured = np.zeros(len(times))
    for source in sorted({time.source for time in times}):
        rates = fit([time for time in times if time.source != source], works)
        is_own = np.array([time.source == source for time in times])
        held_out[is_own] = ratios(times, works, rates)[is_own]
        unmeasured[is_own] = ratios(times, works, replace(rates, tflops=DATASHEET.tflops))[is_own]
    return held_out, unmeasured


def errors(own: Ratios) -> dict[str, object]:
    """Return the median ratio, the share that would overload a fleet, and the factor that nine of ten stay within."""
    return {
        "times": len(own),
        "median": round(float(np.median(own)), 2),
        "over 1.67": f"{np.mean(own > ABSORBED):.1%}",
        "90% within": round(float(np.exp(np.quantile(abs(np.log(own)), 0.9))), 2),
    }


def print_groups(
    title: str, group_of: Callable[[Published], str], times: Sequence[Published], held_out: Ratios, datasheet: Ratios
) -> None:
    """Print the held-out errors by group, beside the median ratio from the datasheets."""
    groups = np.array([group_of(time) for time in times])
    rows = [
        {title: group, **errors(held_out[groups == group]), "datasheet": errors(datasheet[groups == group])["median"]}
        for group in sorted(set(groups.tolist()))
    ]
    publish(f"held out, by {title}", rows, None)


def end_to_end_ratios(works: Works) -> dict[str, float]:
    """Return each engine's ratio for a whole server on an L4, with the rates that plans use. No fit has seen these."""
    times = list(end_to_end_times())
    return {time.variant.engine: float(ratio) for time, ratio in zip(times, ratios(times, works, RATES), strict=True)}


def cheapest(times: Sequence[Published], own: Ratios) -> dict[str, object]:
    """Return how often the estimates pick the cheapest GPU type, among batches timed on several rentable types."""
    usd: dict[str, float] = defaultdict(lambda: np.inf)
    for offer in price_list().offers:
        if offer.accelerators_per_node and offer.market == "on_demand" and offer.provider in ("aws", "gcp"):
            usd[offer.accelerator] = min(usd[offer.accelerator], offer.usd_per_hour / offer.devices_per_node)

    # Each choice has the estimated and the published cost on each GPU type.
    choices = defaultdict(list)
    for time, ratio in zip(times, own, strict=True):
        if time.gpu in usd:
            cost = usd[time.gpu] * time.seconds
            choices[time.source, time.network, time.variant, time.items].append((cost / ratio, cost))

    paid = [min(costs)[1] / min(cost for _, cost in costs) for costs in choices.values() if len(costs) > 1]
    return {"choices": len(paid), "right": paid.count(1), "mean_overpaid": np.mean(paid) - 1, "worst": max(paid) - 1}


def print_constants(rates: GpuRates) -> None:
    """Print the constants in the form of `coe.cost.gpu_rates`."""
    gpus = sorted({*rates.tflops[32], *rates.tflops[16]})
    rows = [{"GPU": gpu, **{f"{bits} bits": rates.tflops[bits].get(gpu, "") for bits in BITS}} for gpu in gpus]
    publish("sustained TFLOP/s, from all sources", rows, None)
    print(*(f"{name}: {value}" for name, value in vars(rates).items() if name != "tflops"), sep="\n")


def count(data: Path) -> None:
    """Count the published networks and those of the ImageNet pool."""
    from benchmarks.planning.count_networks import write_counts  # imports torch

    with open(data / "vision_imagenet" / "models.csv", newline="") as file:
        pool = {f"{row['timm_arch']}@{row['input_px']}" for row in csv.DictReader(file) if row["timm_arch"]}
    write_counts(pool | {time.network for time in (*published_times(data), *end_to_end_times())})


def main() -> None:
    """Print the held-out errors and the fitted constants."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True, help="holds throughput_timm and vision_imagenet")
    parser.add_argument("--count", action="store_true", help="count the networks again; needs timm")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    if args.count:
        count(args.data)

    works = counted_networks()
    times = published_times(args.data)
    held_out, unmeasured = held_out_ratios(times, works)
    datasheet = ratios(times, works, DATASHEET)

    print_groups("GPU", lambda time: time.gpu, times, held_out, datasheet)
    print_groups("source", lambda time: time.source, times, held_out, datasheet)
    print_groups("input", lambda time: "text" if time.is_text else "images", times, held_out, datasheet)

    def limit(time: Published) -> str:
        """Return what decides the time of a batch, according to the estimate from the datasheet."""
        batch = (works[time.network], accelerator(time.gpu), time.variant, time.items)
        without_launches_s = gpu_time.batch_s(*batch, replace(DATASHEET, launch_s=0.0))
        return time.gpu if without_launches_s == gpu_time.batch_s(*batch, DATASHEET) else "launches"

    print_groups("limit", limit, times, held_out, datasheet)

    methods = {"sustained rates": held_out, "without the GPU's own rate": unmeasured, "85% of the datasheet": datasheet}
    publish("gpu_estimates", [{"estimate": name, **errors(own)} for name, own in methods.items()], args.json)
    choices = [{"estimate": name, **cheapest(times, own)} for name, own in methods.items()]
    publish("the cheapest GPU type", choices, None)
    publish("a server of BERT-large on an L4", [end_to_end_ratios(works)], None)
    print_constants(fit(times, works))


if __name__ == "__main__":
    main()
