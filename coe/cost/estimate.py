"""Estimated timings of a member on other machines.

On a real GPU they come from the network's counted operations (`coe.cost.gpu_time`). On CPUs and simulated GPUs, and where
`coe.yaml` states the time on a core, they come from that time:

    seconds(batch) = call + core_seconds(batch) / cores + waiting(batch)

`cores` is the number of such cores that equal one device; `call` is the fixed cost of a batch there: kernel launches and copies,
which are why small models gain nothing on a large GPU. Waiting (sleep, network) takes as long on every machine.

CPU time predicts GPU time well: over the 1,433 models of timm that were timed on a 14-core CPU and on an RTX 3090, nine of ten
ratios are within a factor of 1.9 of their median (`python -m benchmarks.planning.roofline`). The speed of one GPU
relative to another is taken from their datasheets.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar, Literal

import numpy as np

from coe.cost import accelerators, gpu_time
from coe.cost.gpu_rates import RATES
from coe.cost.gpu_time import Work
from coe.cost.instance_types import has_vnni
from coe.cost.machines import laptop
from coe.types import BatchTiming, Offer, Profile
from coe.types.base import ExtendedModel
from coe.types.provenance import GIVEN_MACHINE as GIVEN_MACHINE
from coe.types.shapes import Buckets, GraphUse
from coe.types.sizes import WorkBySize
from coe.types.variants import Engine, HalfPrecision, Precision, Variant

T4_CORES = 50.0
"""The number of cores that equal a T4 in fp32, from timm's figures for ResNet-50. An RTX 3090 takes 3,219 images per second in
half precision; a T4 has 1 / 3.6 of its rates, and fp32 takes about twice as long: some 450. Fourteen cores together take 67; a
single one would do 8 or 9, since they do not share the work of one image well (assumed)."""
CALL_S = 0.002
"""The fixed time of a batch on a GPU: some tens of kernel launches, and the copies to and from the device."""
VCPU_CORES = 2 / 3
"""The speed of a vCPU, one of two threads of a core: with both busy, each does about two thirds of what one does alone."""
VNNI_SPEEDUP = 2.5
"""The assumed speed of an int8 model with VNNI, relative to a CPU without. DistilBERT's cascade gains 2 to 3 times."""
GPU_BATCH_SIZES = (1, 4, 16, 64)
_FINER_BATCH_SIZES = (2, 8, 32, 6, 12, 24, 48, 10, 20, 40)
LARGE_BATCH_SIZES = (128, 256, 512, 1024)
"""The sizes that are offered to a model as long as they lower its time per item. Plans keep to those within the SLO."""
MIN_BATCH_GAIN = 1.1
"""The factor by which a large batch must lower the time per item."""
ESTIMATED_BATCH_SIZES = (*GPU_BATCH_SIZES, *_FINER_BATCH_SIZES, *LARGE_BATCH_SIZES)
_INTERPOLATION_ERROR = 1.02
COUNTED_ERROR = 2.0
"""The error factor of an estimate from counted operations. On sources that it leaves out of the fit,
`python -m benchmarks.planning.gpu_estimates` finds 1.8 for nine of ten times; the rest is for the host's part."""
SCALED_ERROR = 3.0
"""The error factor of an estimate for a GPU that rests on a CPU's time, wholly or for its unknown operators."""
COMPILE_S = 60.0
"""The time in which a new node compiles a network with torch.compile (assumed)."""
HOP_S = 0.003
"""The overhead of a call to a replica on another machine of the same zone."""
HEADROOM = 1.5
"""The least p99 of a batch on a real machine, as a multiple of its mean: other work and cold caches slow single calls down."""
TIMED_ON_ONE_CORE = "timed on one core of"
"""The beginning of the `source` of every profile that is made from `CoreTimes`."""
PROCESS_GIB = 0.3
"""Memory of its machine that a replica's process takes beside a model on a CPU."""
TORCH_GIB = 0.3
"""The further memory of a process that imports torch and transformers, with torch's default build for CUDA."""


@dataclass(frozen=True)
class Speed:
    """The speed of one device relative to one core of the machine that members were timed on."""

    cores: float
    call_s: float = 0.0
    error_factor: float = 1.0
    """The truth should be within this factor of the estimate in nine of ten cases."""


VCPU_SPEED = Speed(VCPU_CORES, error_factor=1.5)


class CoreTimes(ExtendedModel):
    """Timings of one member on one core of this machine."""

    kind: Literal["timings"] = "timings"
    version: Literal[1, 2] = 2
    """In version 1, `work` has neither recurrent steps nor unknown operators."""
    member: str
    seconds: dict[int, float]
    """Batch size -> mean CPU seconds."""
    memory_gib: float
    load_s: float
    uses_gpu: bool
    """False for models that only run on CPUs: scikit-learn, decision trees in ONNX, most functions."""
    machine: str
    code: str
    host_share: float = 0.0
    """The share of the seconds that stays on a CPU beside a GPU: decoding pictures, tokenizing."""
    network_share: float = 1.0
    """The network's time in torch, as a share of the seconds: a GPU does not gain from a faster engine for CPUs."""
    wait_s: dict[int, float] | None = None
    """Batch size -> mean seconds of waiting (sleep, network) beside `seconds`; None for a model that does not wait."""
    slowest: dict[int, float] | None = None
    """Batch size -> the slowest batch's time as a multiple of the mean, where that is above `HEADROOM`: rows differ in cost."""
    precision: Precision = "float32"
    engine: Engine = "torch"
    """On a GPU."""
    work: Work | None = None
    """The network's operations; None where they were not counted."""
    host_item_s: float = 0.0
    """Seconds of a rented vCPU for each item beside a GPU, whatever the speed of this machine."""
    decodes_in_threads: bool = False
    used_vnni: bool | None = None
    """Whether an int8 model was timed with fast int8 instructions; None for other models."""
    thread_speedups: dict[int, float] | None = None
    """See `Profile.thread_speedups`."""
    step_shares: dict[str, float] | None = None
    """Each preprocessing step's share of the seconds, by its key. They are part of `host_share`."""
    gpu_passes: dict[int, tuple[float, ...]] | None = None
    """By batch size, the passes of a batch on a GPU, each in items' worth of `work`. None for one pass without padding."""
    by_size: WorkBySize | None = None
    """How the times depend on an item's size; None if all rows have about the same size, or if it was not examined."""
    imports_torch: bool = False
    """Whether the model's runner imports torch, whose memory `memory_gib` leaves out."""
    is_counted_only: bool = False
    """Whether the model never ran. `seconds` is then a rough guess, and only GPUs get a profile."""
    gpu_precision: HalfPrecision | None = None
    """See `Member.gpu_precision`. All other fields describe the model in `precision`."""
    graphs: GraphUse | None = None
    """The model's use of CUDA graphs. None if it was not tested, or does not run in torch."""

    added: ClassVar[tuple[str, ...]] = (
        *("host_share", "network_share", "wait_s", "slowest"),
        *("precision", "engine", "work", "host_item_s", "decodes_in_threads", "used_vnni"),
        "thread_speedups",
        "step_shares",
        "gpu_passes",
        "by_size",
        "imports_torch",
        "is_counted_only",
        "gpu_precision",
        "graphs",
    )

    @property
    def variant(self) -> Variant:
        """The precision and engine on a GPU, apart from `gpu_precision`."""
        return Variant(self.precision, self.engine)

    def variant_on(self, gpu: accelerators.Accelerator | None) -> Variant:
        """Return the precision and engine in which the model runs on a GPU. None stands for a CPU or an unknown GPU."""
        if gpu is None or self.gpu_precision is None or self.precision != "float32":
            return self.variant

        half = Variant(self.gpu_precision, self.engine)
        return half if gpu_time.supports(gpu, half) else self.variant

    @property
    def start_s(self) -> float:
        """The time to load the model, and to compile it if its entry says so."""
        return self.load_s + (COMPILE_S if self.engine == "compile" else 0.0)

    @property
    def buckets(self) -> Buckets | None:
        """The shapes that are replayed from CUDA graphs. None if every pass runs eagerly."""
        return None if self.graphs is None else self.graphs.buckets

    def on(self, gpu: accelerators.Accelerator | None) -> CoreTimes:
        """Return the times with the `precision`, the weights' memory and the buckets that the model has on a GPU."""
        if gpu is None:
            return self

        variant = self.variant_on(gpu)
        changes = {
            "precision": variant.precision,
            "memory_gib": self.memory_gib * gpu_time.BYTES[variant.precision] / gpu_time.BYTES[self.precision],
            "gpu_precision": None,
        }
        return self.model_copy(update={**changes, "graphs": self._graphs_on(gpu, variant)})

    def _graphs_on(self, gpu: accelerators.Accelerator, variant: Variant) -> GraphUse | None:
        graphs = self.graphs
        if graphs is None or graphs.buckets is None or self.work is None:
            return graphs

        if graphs.is_packed and (gpu.capability is None or variant.engine != "torch"):  # see `Texts._packs_on_gpu`
            return None

        shapes = graphs.buckets.shapes()
        kept = [one.size for one in shapes if gpu_time.replay_s(self.work, gpu, variant, graphs.computed_items(one))]
        return graphs.model_copy(update={"buckets": graphs.buckets.up_to(size=max(kept)) if kept else None})

    def as_run_today(self) -> CoreTimes:
        """Return the times of the model as the user's own code runs it on a GPU: in `precision`, padded and eagerly."""
        graphs = None if self.graphs is None or self.graphs.passes_differ else self.graphs
        return self.model_copy(update={"gpu_precision": None, "graphs": graphs})

    def passes_of(self, batch_size: int) -> tuple[float, ...]:
        """Return the passes of a batch on a GPU. See `gpu_passes`."""
        return (self.gpu_passes or {}).get(batch_size, (batch_size,))

    def gpu_memory_gib(self, batch_size: int) -> float:
        """Return the GPU memory for the weights, for a batch's counted activations, and for the CUDA graphs."""
        work = self.work
        if work is None:
            return self.memory_gib

        eager_items = max(self.passes_of(batch_size))
        if self.graphs is not None and self.graphs.is_packed:
            eager_items = max(shape.size for shape in self.graphs.passes_of(batch_size)) / self.graphs.item_size

        if self.graphs is None or not (shapes := self.graphs.captured_shapes(batch_size)):
            return self.memory_gib + work.activations_gib(eager_items, self.precision)

        # The graphs have a pool of their own, and the largest also runs eagerly, for comparison.
        graph_items = shapes[-1].size / self.graphs.item_size
        activations_gib = work.activations_gib(graph_items + max(graph_items, eager_items), self.precision)
        driver_gib = len(shapes) * work.calls * gpu_time.GRAPH_KERNEL_BYTES / gpu_time.GIB
        return self.memory_gib + activations_gib + driver_gib

    def total_s(self, batch_size: int) -> float:
        """Mean seconds of a batch of a timed size on one core, with its waiting."""
        return self.seconds[batch_size] + (self.wait_s or {}).get(batch_size, 0.0)

    @property
    def row_s(self) -> float:
        """Mean seconds per row in the largest batch."""
        return self.total_s(max(self.seconds)) / max(self.seconds)


def speed_of(offer: Offer) -> Speed | None:
    """Speed of one device of an offer; None where its maker publishes no rates."""
    if not offer.accelerators_per_node:
        return VCPU_SPEED
    rate = _rate(accelerators.find(offer.accelerator, offer.accelerator_memory_gib or None))
    t4 = _rate(accelerators.find("T4"))
    if rate is None or t4 is None:
        return None
    return Speed(T4_CORES * rate / t4, CALL_S, error_factor=SCALED_ERROR)


def simulated_speed(offer: Offer) -> Speed | None:
    """Speed of one device of the simulated fleet, which is exact; None where the fleet has no such machine."""
    node = next((n for n in laptop().nodes if n.offer.node_type == offer.node_type), None)
    return None if node is None else Speed(node.cpu_share, node.call_s)


def _rate(kind: accelerators.Accelerator | None) -> float | None:
    """The geometric mean of the rates of arithmetic and memory, as a model's layers are bound by either; only for comparisons."""
    if kind is None or not kind.fp32_tflops or not kind.bandwidth_gb_per_s:
        return None
    return math.sqrt(kind.fp32_tflops * kind.bandwidth_gb_per_s)


def estimated(times: CoreTimes, offer: Offer, speed: Speed, date: str) -> Profile:
    """The profile of a member on one device of an offer, marked as an estimate. Its p99 is the upper end of the error band."""
    cores, gpu = speed.cores, gpu_of(offer)
    times = times.on(gpu)
    if gpu is not None and times.machine != GIVEN_MACHINE and (profile := _from_work(times, offer, gpu, date)):
        return with_steps(profile, times, is_gpu=True)
    if gpu is not None:
        cores /= times.network_share / _gain(times, gpu) + times.host_share * speed.cores / VCPU_CORES
    elif times.used_vnni and has_vnni(offer) is False:
        cores /= VNNI_SPEEDUP
    wait_s, slowest = times.wait_s or {}, times.slowest or {}
    seconds = {n: speed.call_s + core_s / cores + wait_s.get(n, 0.0) for n, core_s in sorted(times.seconds.items())}
    beside = 0.0 if offer.accelerators_per_node else PROCESS_GIB + (TORCH_GIB if times.imports_torch else 0.0)
    profile = Profile(
        member=times.member,
        accelerator=offer.accelerator,
        timings=tuple(
            BatchTiming(
                batch_size=size,
                latency_p50_s=s,
                latency_p99_s=s * max(speed.error_factor, slowest.get(size, 1.0)),
                origin="estimated",
            )
            for size, s in seconds.items()
        ),
        memory_gib=times.memory_gib + beside,
        load_s=times.start_s,
        hop_p99_s=HOP_S,
        origin="estimated",
        error_factor=speed.error_factor,
        source=(
            f"{TIMED_ON_ONE_CORE} {times.machine}; one {offer.accelerator} counts as {cores:.3g} such cores"
            + (f" and {1000 * speed.call_s:g} ms per call" if speed.call_s else "")
        ),
        date=date,
        code=times.code,
    )
    profile = with_steps(profile, times, is_gpu=gpu is not None)
    return profile if gpu is None else with_activations(profile, times)


def gpu_of(offer: Offer) -> accelerators.Accelerator | None:
    """The real GPU of an offer; None for CPUs, and for simulated and unknown GPUs."""
    if not offer.accelerators_per_node or offer.market == "simulated":
        return None
    return accelerators.find(offer.accelerator, offer.accelerator_memory_gib or None)


def _from_work(times: CoreTimes, offer: Offer, gpu: accelerators.Accelerator, date: str) -> Profile | None:
    """The profile on a GPU from counted operations; None without these, or without the GPU's rates."""
    if not (seconds := _device_times_s(times, gpu)):
        return None

    unknown = ", ".join(times.work.unknown_operators if times.work else ())
    exception = f" (except {unknown}, scaled from a CPU)" if unknown else ""
    graphs = ", with CUDA graphs" if times.buckets else ""
    packed = ", without padding" if times.graphs and times.graphs.is_packed else ""
    basis = _basis_of_rate(gpu, times.precision)
    error_factor = SCALED_ERROR if unknown else COUNTED_ERROR

    timings = []
    for size, device_s in sorted(seconds.items()):
        host_s = size * times.host_item_s
        p50_s = device_s + host_s + max((times.wait_s or {0: 0.0}).values())
        p99_s = p50_s * max(error_factor, (times.slowest or {}).get(size, 1.0))
        timings.append(
            BatchTiming(batch_size=size, latency_p50_s=p50_s, latency_p99_s=p99_s, host_s=host_s, origin="estimated")
        )
    profile = Profile(
        member=times.member,
        accelerator=offer.accelerator,
        timings=tuple(timings),
        memory_gib=times.memory_gib,
        load_s=times.start_s,
        hop_p99_s=HOP_S,
        origin="estimated",
        error_factor=error_factor,
        source=f"counted operations in {times.variant}{exception}{packed}{graphs}, and {basis}",
        date=date,
        code=times.code,
        decodes_in_threads=times.decodes_in_threads,
    )
    return with_activations(profile, times)


def _basis_of_rate(gpu: accelerators.Accelerator, precision: Precision) -> str:
    if RATES.is_measured(gpu, precision):
        return f"the sustained rate of the {gpu.name} in published measurements"
    return f"the {gpu.source}, for lack of a published measurement"


def _device_times_s(times: CoreTimes, gpu: accelerators.Accelerator) -> dict[int, float]:
    """Return the GPU's time for the batch sizes worth planning; empty if the operations or the rates are unknown.

    The time is flat while kernel launches limit it, and then linear. Sizes are added if a line would miss that bend,
    or the step to a larger bucket.
    """
    work = times.work
    if work is None or gpu_time.batch_s(work, gpu, times.variant, 1) is None:
        return {}

    def batch_s(size: int) -> float:
        if times.graphs is not None and times.graphs.is_packed:
            return _with_graphs_s(times, gpu, size)

        eager_s = sum(gpu_time.batch_s(work, gpu, times.variant, items) or 0.0 for items in times.passes_of(size))
        return min(eager_s, _with_graphs_s(times, gpu, size))

    fitting = [size for size in LARGE_BATCH_SIZES if times.gpu_memory_gib(size) <= gpu.memory_gib]
    item_s = {size: batch_s(size) / size for size in (GPU_BATCH_SIZES[-1], *fitting)}
    largest = min(size for size in item_s if item_s[size] <= MIN_BATCH_GAIN * min(item_s.values()))

    seconds = {size: batch_s(size) for size in (*GPU_BATCH_SIZES, *fitting) if size <= largest}
    for size in _FINER_BATCH_SIZES:
        known = sorted(seconds)
        ratio = np.interp(size, known, [seconds[n] for n in known]) / batch_s(size)
        if ratio > _INTERPOLATION_ERROR or (times.buckets and ratio < 1 / _INTERPOLATION_ERROR):
            seconds[size] = batch_s(size)
    return seconds


def _with_graphs_s(times: CoreTimes, gpu: accelerators.Accelerator, batch_size: int) -> float:
    """Return the time of a batch whose passes are padded to their buckets; infinite for a model without such passes."""
    graphs = times.graphs
    if graphs is None or not graphs.passes_differ or times.work is None:
        return math.inf

    total_s = 0.0
    for shape in graphs.passes_of(batch_size):
        bucket = None if graphs.buckets is None else graphs.buckets.shape_for(*shape)
        pass_s = gpu_time.batch_s if bucket is None else gpu_time.replay_s
        total_s += pass_s(times.work, gpu, times.variant, graphs.computed_items(bucket or shape)) or math.inf
    return total_s


def _gain(times: CoreTimes, gpu: accelerators.Accelerator) -> float:
    """The speed of the member's variant on a GPU, as a multiple of that of eager float32; 1 where it is unknown."""
    if times.work is None or times.variant in (Variant(), Variant(engine="onnxruntime")):
        return 1.0
    plain_s, own_s = (
        gpu_time.batch_s(times.work, gpu, each, GPU_BATCH_SIZES[-1]) for each in (Variant(), times.variant)
    )
    return plain_s / own_s if plain_s and own_s else 1.0


def with_activations(profile: Profile, times: CoreTimes) -> Profile:
    """A profile on a GPU with the counted memory of each batch whose memory was not measured."""
    if times.work is None:
        return profile

    times = times.on(accelerators.find(profile.accelerator))

    def filled(timing: BatchTiming) -> BatchTiming:
        counted_gib = times.gpu_memory_gib(timing.batch_size)
        return timing.model_copy(update={"memory_gib": timing.memory_gib or counted_gib})

    return profile.model_copy(update={"timings": tuple(map(filled, profile.timings))})


def extended_to(profile: Profile, batch_size: int) -> Profile:
    """Return a profile with estimates for the large sizes up to `batch_size`, at its last time per item.

    The models of a tier get the same batches, so one that gains nothing from a large batch must still accept it.
    Profiles that were stated or measured on a node, or that end early because batches were too slow, stay as they are.
    """
    last = profile.timings[-1]
    is_extensible = profile.origin == "estimated" or profile.is_timed_locally
    if not is_extensible or last.batch_size < GPU_BATCH_SIZES[-1]:
        return profile

    def scaled(size: int) -> BatchTiming:
        factor = size / last.batch_size
        return BatchTiming(
            batch_size=size,
            latency_p50_s=factor * last.latency_p50_s,
            latency_p99_s=factor * last.latency_p99_s,
            host_s=factor * last.host_s,
            origin="estimated",
        )

    larger = [scaled(size) for size in LARGE_BATCH_SIZES if last.batch_size < size <= batch_size]
    return profile.model_copy(update={"timings": (*profile.timings, *larger)})


def with_steps(profile: Profile, times: CoreTimes, *, is_gpu: bool) -> Profile:
    """Return a profile with the time that each preprocessing step takes of it."""
    if not times.step_shares or not times.host_share:
        return profile

    # The time of the whole model on one of the node's vCPUs, of which the steps have their shares.
    largest = profile.timings[-1]
    if largest.host_s:
        item_s = largest.host_s / largest.batch_size / times.host_share
    elif not is_gpu:
        wait_s = max((times.wait_s or {}).values(), default=0.0)
        item_s = max(0.0, largest.latency_p50_s - wait_s) / largest.batch_size
    elif profile.origin == "estimated":
        item_s = times.seconds[largest.batch_size] / largest.batch_size / VCPU_CORES
    else:
        return profile

    step_s = {key: share * item_s for key, share in times.step_shares.items()}
    return profile.model_copy(update={"step_s": step_s})


def as_measured(times: CoreTimes, offer: Offer, date: str) -> Profile:
    """The profile of a member on the CPU that it was timed on, which needs no estimate."""
    profile = estimated(times, offer, Speed(1.0, error_factor=HEADROOM), date)
    timings = tuple(timing.model_copy(update={"origin": "measured"}) for timing in profile.timings)
    source = f"{TIMED_ON_ONE_CORE} {times.machine}"
    return profile.model_copy(
        update={
            "timings": timings,
            "origin": "measured",
            "timed_on": "local_core",
            "error_factor": None,
            "source": source,
        }
    )
