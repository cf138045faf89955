"""Profiles without a cluster: members are timed on one core of this machine, and estimated on the machines to rent.

    profiles = estimated_profiles(pool, folder, prices, sample, max_seconds=30)

CPU time and waiting are counted, not elapsed time, so that other work on this machine hardly affects them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import date
from functools import cache, partial
from pathlib import Path
from statistics import fmean, median_low
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost import accelerators, gpu_time, rentals
from coe.cost.estimate import (
    ESTIMATED_BATCH_SIZES,
    HEADROOM,
    VCPU_CORES,
    VCPU_SPEED,
    CoreTimes,
    Speed,
    as_measured,
    estimated,
    simulated_speed,
    speed_of,
)
from coe.cost.fees import hosted_model
from coe.cost.machines import HERE, with_reference_cpu
from coe.errors import InvalidInput, Problem
from coe.members.base import Batch, Checked, as_inputs, make_runner
from coe.members.code import fingerprint
from coe.members.devices.assignment import CPU, placed_on
from coe.members.devices.fitness import GpuFitness
from coe.members.devices.local_hardware import cpu_name
from coe.members.preprocessing import apply_steps
from coe.members.profiling.int8 import uses_vnni
from coe.members.profiling.measure import MIN_RUNS, forget_caches
from coe.members.profiling.size_curves import COUNTED_ROWS, profile_sizes
from coe.members.profiling.steps import StepTimer, time_host
from coe.members.profiling.stopwatch import CallTime, core_speed, time_call
from coe.members.profiling.timing_sample import lengths, representative
from coe.members.remote import resolved
from coe.members.server_entry import server_of
from coe.types import Member, Offer, Pool, Prices, Profile, Profiles
from coe.types.pool import STUDENTS
from coe.types.shapes import GraphUse
from coe.types.sizes import WorkBySize
from coe.utils.release import installed_version
from coe.utils.timing import SHORTEST_S

BATCH_SIZES = (1, 4, 16, 64)
ENOUGH_RUNS, ENOUGH_S = 12, 0.2
"""Runs, or seconds of them, that are enough for one batch size."""
MIXED_ROWS = 64
"""Rows that are enough for one batch size where lengths differ."""
TRIFLE = 0.1
"""The share of a batch's time below which waiting is ignored."""
COPY_BYTES_PER_S = 4e9
"""The rate at which a vCPU makes a tensor of a batch and copies it to a GPU (assumed)."""
LOAD_GIB_PER_S = 0.25
"""The assumed speed of loading weights, for a model that was never run."""
ONNX_ML_NODE = b"\x3a\x0aai.onnx.ml"
"""The serialized `domain` field of a classical ML operator. tf2onnx imports that domain even for graphs without one."""


def estimated_profiles(
    pool: Pool,
    folder: str | Path,
    prices: Prices,
    sample: NDArray[Any],
    *,
    max_seconds: float = 30.0,
    today: str | None = None,
    progress: Callable[[int, int], None] | None = None,
) -> Profiles:
    """Estimate latencies on every CPU and accelerator of a price list, from timings on one local core.

    The profiles are marked ``estimated``, except that CPU profiles are ``measured`` with ``machines: here``. Hosted
    models are skipped, because only real requests can time them (see `coe.members.profiling.hosted`). Nothing is estimated for
    a GPU without a datasheet. The vCPUs of a GPU node have profiles of their own, such as ``CPU-g6.xlarge``.

    Args:
        pool: The models to profile.
        folder: The folder that contains the models' files and code.
        prices: The instance types to estimate for.
        sample: Example inputs of shape (n, *input_shape), in the form that the models receive.
        max_seconds: The time budget for timing all models together, excluding loading.
        today: The date (YYYY-MM-DD) to record in the profiles. The default is the current date.
        progress: A callback that receives the number of models done and their total.

    Returns:
        A `Profiles` with one profile for each model and each device that it can run on.

    Raises:
        InvalidInput: If a model fails to run, or can run on none of the instance types.

    Examples:
        >>> project = coe.open(".")
        >>> sample = project.data.x[:64]
        >>> profiles = coe.estimated_profiles(project.pool, project.folder, project.prices, sample, max_seconds=1)
        >>> profiles.profiles[0].member
        'first'
    """
    members = [m for m in pool.members if hosted_model(m, prices) is None]
    times = []
    for member in members:
        measured = core_times(member, pool, Path(folder), sample, max_seconds / len(members))
        if measured.uses_gpu:
            measured = with_fitness(measured, gpu_fitness(member, pool, Path(folder), sample))
        times.append(measured)
        if progress is not None:
            progress(len(times), len(members))
    if not all(one.uses_gpu for one in times) and all(offer.accelerators_per_node for offer in prices.offers):
        prices = with_reference_cpu(prices)
    return profiles_on(times, prices, today)


def profiles_on(times: Sequence[CoreTimes], prices: Prices, today: str | None = None) -> Profiles:
    """The same profiles from existing timings."""
    today = today or date.today().isoformat()
    found: list[Profile] = []
    problems: list[Problem] = []
    # simulated GPUs are slowed down and simulated CPUs are not, so the two must not compete for a model
    has_simulated_gpus = any(o.market == "simulated" and o.accelerators_per_node for o in prices.offers)
    for one in times:
        profiles: dict[str, Profile] = {}
        able = [offer for offer in prices.offers if runs_on(one, offer)]
        if one.precision != "float32":  # a CPU's speed in 16 bits depends on its instruction set, and is mostly poor
            able = [offer for offer in able if offer.accelerators_per_node and _speed(offer)] or able
        for offer in able:
            if one.uses_gpu and has_simulated_gpus and offer.market == "simulated" and not offer.accelerators_per_node:
                continue
            speed = _speed(offer)
            if not offer.accelerators_per_node and offer.market != "simulated":
                profiles.setdefault(offer.accelerator, _on_cpu(one, offer, today))
            elif speed is not None and (one.uses_gpu or not offer.accelerators_per_node):
                profiles.setdefault(offer.accelerator, estimated(one, offer, speed, today))
        for cpus in _cpu_sides(prices) if one.precision == "float32" and not one.is_counted_only else ():
            profiles.setdefault(cpus.accelerator, _on_cpu(one, cpus, today))
        if not profiles:
            rule = "runs on CPUs only, but no CPU-only instance type is listed"
            if len(able) < len(prices.offers) and one.uses_gpu:
                rule = f"runs in {one.variant}, which no listed GPU supports, and no CPU-only instance type is listed"
            example = "aws/c7i.xlarge"
            if one.is_counted_only:
                rule, example = f"needs a GPU that supports {one.variant}", "aws/g6e.xlarge"
            problems.append(Problem(f"model '{one.member}'", rule, remedy=f"add one, for example {example}"))
        found += (with_size_curves(profile, one) for profile in profiles.values())
    if not times:
        problems.append(Problem("pool", "has no model that runs on a node: all are hosted models"))
    if problems:
        raise InvalidInput(problems)
    return Profiles(profiles=tuple(found))


def with_size_curves(profile: Profile, times: CoreTimes) -> Profile:
    """Return a profile with the dependence on sizes that was found on this machine, unless it has its own."""
    by_size = times.by_size
    if profile.by_size is not None or by_size is None or by_size == WorkBySize():
        return profile
    return profile.model_copy(update={"by_size": by_size})


def _cpu_sides(prices: Prices) -> list[Offer]:
    """Return the vCPUs of the real GPU nodes."""
    return [offer.cpu_side for offer in prices.offers if offer.accelerators_per_node and offer.market != "simulated"]


def _on_cpu(times: CoreTimes, cpus: Offer, today: str) -> Profile:
    """Return the profile on a real CPU, which is a measurement if that is this machine's."""
    if cpus.accelerator == rentals.cpu_name(HERE) and times.machine == cpu_name():
        return as_measured(times, cpus, today)
    return estimated(times, cpus, VCPU_SPEED, today)


def _speed(offer: Offer) -> Speed | None:
    return simulated_speed(offer) if offer.market == "simulated" else speed_of(offer)


def runs_on(times: CoreTimes, offer: Offer) -> bool:
    """False where the offer's GPU lacks the member's precision or engine."""
    gpu = accelerators.find(offer.accelerator) if offer.accelerators_per_node else None
    return not times.is_counted_only if gpu is None else gpu_time.supports(gpu, times.variant)


def core_times(
    member: Member, pool: Pool, folder: Path, sample: NDArray[Any], max_seconds: float, *, for_gpus: bool = True
) -> CoreTimes:
    """CPU seconds and waiting of one member per batch size, within about `max_seconds` of both together; see `time_batches`.

    for_gpus: also count the operations of a network.
    """
    started, uses_gpu = time.perf_counter(), member.traits.uses_gpu and not is_cpu_only(member, folder)
    with placed_on(CPU):
        runner = make_runner(member, pool, folder)
        if for_gpus and member.logged and runner.inner.is_too_large():
            return _counted_times(member, runner, pool, folder, as_inputs(sample, pool))
        runner.load()
    load_s = time.perf_counter() - started
    rows = as_inputs(sample, pool)
    try:
        timer = StepTimer(runner)
        with one_thread():
            runs = time_batches(timer.predict, rows, max_seconds)
        memory_gib = runner.memory_gib()
        host_share, network_share = timer.time_shares()
        step_shares = timer.step_shares()
        item_s = fmean(run.cpu_s for run in runs[max(runs)]) / max(runs)
        host_s = host_share * item_s

        is_counted = uses_gpu and for_gpus
        if is_counted and (on_host := time_host(runner, rows)):
            host_s, shares_of_host = on_host
            speedup = network_share / max(SHORTEST_S, 1 - host_share)
            host_share = min(1.0, host_s / max(SHORTEST_S, item_s))
            network_share = speedup * (1 - host_share)
            step_shares = {key: share * host_share for key, share in shares_of_host.items()}
        on_gpus = _for_gpus(runner, rows, host_s) if is_counted else {}
        with placed_on(CPU), one_thread():
            work, by_size = profile_sizes(runner, rows, pool, is_counted=is_counted, is_timed=max_seconds > 0)
    finally:
        runner.close()
    if (wait_s := waiting(runs)) is None:
        runs = {size: [CallTime(run.cpu_s) for run in each] for size, each in runs.items()}
    slowest = {size: max(run.total_s for run in each) / _mean_s(each) for size, each in runs.items()}
    return CoreTimes(
        version=1 if work is None else 2,
        member=member.name,
        seconds={size: max(SHORTEST_S, fmean(run.cpu_s for run in each)) for size, each in runs.items()},
        wait_s=wait_s,
        slowest={size: factor for size, factor in slowest.items() if factor > HEADROOM} or None,
        memory_gib=memory_gib,
        load_s=load_s,
        uses_gpu=uses_gpu,
        machine=cpu_name(),
        code=fingerprint(member, folder),
        host_share=host_share,
        network_share=network_share,
        step_shares=step_shares or None,
        precision=runner.inner.variant.precision,
        engine=runner.inner.variant.engine if uses_gpu else "torch",
        used_vnni=uses_vnni(member, folder),
        imports_torch="torch" in member.traits.libraries,
        work=work,
        by_size=by_size,
        **on_gpus,
    )


def _counted_times(member: Member, runner: Checked, pool: Pool, folder: Path, rows: Batch) -> CoreTimes:
    """Return what GPU estimates need, from a model's configuration. Only its preprocessing is timed."""
    with contextlib.closing(runner), one_thread():
        runner.inner.load_without_weights()
        work, by_size = profile_sizes(runner, rows, pool, is_counted=True, is_timed=False)
        if work is None:
            rule = "has operations that cannot be counted without its weights"
            raise InvalidInput(Problem(f"model '{member.name}'", rule, remedy="remove `data.answers`"))

        host_s = _time_preprocessing_s(runner, rows)
        return CoreTimes(
            member=member.name,
            seconds={1: host_s + work.flops / gpu_time.CORE_FLOPS_PER_S},
            memory_gib=runner.memory_gib(),
            load_s=runner.memory_gib() / LOAD_GIB_PER_S,
            uses_gpu=True,
            machine=cpu_name(),
            code=fingerprint(member, folder),
            precision=runner.inner.variant.precision,
            engine=runner.inner.variant.engine,
            work=work,
            by_size=by_size,
            is_counted_only=True,
            **_for_gpus(runner, rows, host_s),
        )


def _time_preprocessing_s(runner: Checked, rows: Batch) -> float:
    """Return the CPU time per item of tokenizing texts or decoding images."""
    if (on_host := time_host(runner, rows)) is not None:
        return on_host[0]

    steps = runner.preprocessing()
    return fmean(time_call(partial(apply_steps, steps, row)).cpu_s for row in representative(rows, COUNTED_ROWS))


def _for_gpus(runner: Checked, sample: Batch, host_s: float) -> dict[str, Any]:
    """The fields of `CoreTimes` that estimates for GPUs need. host_s: of this machine for one item, beside the network."""
    rows = runner.inputs(representative(sample, COUNTED_ROWS))
    copy_s = rows[0].nbytes / COPY_BYTES_PER_S if rows.dtype.kind in "fiu" else 0.0
    return {
        "host_item_s": copy_s + (host_s * core_speed() / VCPU_CORES if host_s else 0.0),
        "decodes_in_threads": runner.inner.decodes_in_threads,
        "gpu_passes": runner.inner.gpu_passes(runner.inputs(sample), ESTIMATED_BATCH_SIZES),
        "graphs": runner.inner.graph_use(runner.inputs(sample), ESTIMATED_BATCH_SIZES),
    }


def gpu_fitness(member: Member, pool: Pool, folder: Path, sample: NDArray[Any]) -> GpuFitness:
    """Test whether a model would run on a GPU. An error of the test itself gives `not checked`."""
    with placed_on(CPU), contextlib.closing(make_runner(member, pool, folder)) as runner:
        try:
            return runner.inner.gpu_fitness(runner.inputs(representative(as_inputs(sample, pool), 2)))
        except Exception as error:  # the user's code may raise anything
            return GpuFitness(verdict="not checked", reason=f"the test raised {type(error).__name__}")


def graph_use(member: Member, pool: Pool, folder: Path, sample: NDArray[Any]) -> GraphUse:
    """Test whether a model would use CUDA graphs, without timing it."""
    with placed_on(CPU), contextlib.closing(make_runner(member, pool, folder)) as runner:
        if member.logged and runner.inner.is_too_large():
            runner.inner.load_without_weights()
        else:
            runner.load()
        use = runner.inner.graph_use(runner.inputs(as_inputs(sample, pool)), ESTIMATED_BATCH_SIZES)
    return use or GraphUse(obstacle="it does not run in torch")


def with_fitness(times: CoreTimes, fitness: GpuFitness) -> CoreTimes:
    """Return times from which no GPU is estimated if the model fails there."""
    return times.model_copy(update={"uses_gpu": False}) if fitness.verdict == "fails" else times


def time_batches(
    predict: Callable[[Batch], object], sample: Batch, max_seconds: float, sizes: Sequence[int] = BATCH_SIZES
) -> dict[int, list[CallTime]]:
    """Batch size -> the times of different batches that together represent the sample, each with cold CPU caches.

    `max_seconds` limits the repetitions. Sizes end early only where a single batch would take longer than that, and more than
    twice as long as the size before. Nothing is extrapolated: plans use no larger batch than was timed. With 0 seconds, only the
    first size is run, once.
    """
    first = time_call(partial(predict, representative(sample, sizes[0])))  # loads what the model loads lazily
    if not max_seconds:
        return {sizes[0]: [first]}
    length = lengths(sample)
    is_mixed = bool(length.max() > HEADROOM * length.mean())
    budget_s = max_seconds / len(sizes)
    runs: dict[int, list[CallTime]] = {}
    forget = forget_caches()

    def cold_run(batch: Batch) -> CallTime:
        forget()
        return time_call(partial(predict, batch))

    for size in sizes:
        if len(runs) >= 2:
            (small, small_s), (large, large_s) = ((n, _mean_s(runs[n])) for n in list(runs)[-2:])
            if large_s + (size - large) * (large_s - small_s) / (large - small) > max(max_seconds, 2 * large_s):
                break
        pilot = time_call(partial(predict, representative(sample, size)))  # also warms up this size
        pilot_s = max(SHORTEST_S, pilot.total_s)
        wanted = max(MIN_RUNS, min(ENOUGH_RUNS, ENOUGH_S / pilot_s), MIXED_ROWS / size if is_mixed else 0)
        count = int(min(wanted, budget_s / pilot_s))
        runs[size] = _runs(cold_run, np.split(representative(sample, count * size), count)) if count else [pilot]
    return runs


def _runs(timed: Callable[[Batch], CallTime], batches: Sequence[Batch]) -> list[CallTime]:
    """The time of each batch. One that stands out is run again: expensive rows stay slow, garbage collection does not."""
    runs = [timed(batch) for batch in batches]
    usual_s = median_low(run.cpu_s for run in runs)
    for number, run in enumerate(runs):
        if run.cpu_s > HEADROOM * usual_s:
            runs[number] = replace(run, cpu_s=min(run.cpu_s, timed(batches[number]).cpu_s))
    return runs


def waiting(runs: Mapping[int, Sequence[CallTime]]) -> dict[int, float] | None:
    """Batch size -> mean seconds of waiting; None where it happened only once, or is a trifle."""
    every = [run for each in runs.values() for run in each]
    waits_s = [run.wait_s for run in every if run.wait_s]
    if len(waits_s) < 2 or all(fmean(r.wait_s for r in each) < TRIFLE * _mean_s(each) for each in runs.values()):
        return None
    return {size: fmean(run.wait_s for run in each) for size, each in runs.items()}


def _mean_s(runs: Sequence[CallTime]) -> float:
    return max(SHORTEST_S, fmean(run.total_s for run in runs))


def is_cpu_only(member: Member, folder: Path) -> bool:
    """True where the runner never uses a GPU. False for functions and runners of your own, which may use one themselves."""
    if str(member.weights).startswith(f"{STUDENTS}/"):
        return member.precision != "float16"  # students have variants of their own for GPUs
    if member.traits.loads_onnx_graph and member.weights:  # trees and other classical models stay on the CPU
        return ONNX_ML_NODE in resolved(member.weights, folder).read_bytes()
    if member.traits.is_server:
        return server_of(member).gpus == 0
    return member.traits.device == "cpu"


def library_versions(member: Member) -> str:
    """The installed versions of the libraries that the member's runner computes with."""
    return ", ".join(f"{name} {_version(name)}" for name in member.traits.libraries)


@cache
def _version(distribution: str) -> str:
    return installed_version(distribution) or "none"


@contextlib.contextmanager
def one_thread() -> Iterator[None]:
    """A context in which numerical libraries use one thread, as in replicas on CPUs."""
    try:
        from threadpoolctl import threadpool_limits
    except ImportError:  # comes with scikit-learn; without it torch and ONNX have limits of their own
        yield
        return
    with threadpool_limits(1):
        yield
