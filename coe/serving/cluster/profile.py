"""Profiling on a cluster: every member on every kind of accelerator that the cluster has.

Each member is timed in a process of its own, which owns a whole device and is placed like the service's replicas, with the same
runners and the same pacing. A head node is profiled only if it has GPUs. Of several node types with
the same accelerator only the first in the price list is measured.

On a real GPU, a network is also timed compiled, and the networks of a tier are timed together in one process.
"""

from __future__ import annotations

import asyncio
import os
import platform
import textwrap
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from importlib import metadata
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import ray
from numpy.typing import NDArray

from coe.cost import accelerators
from coe.cost.estimate import LARGE_BATCH_SIZES, MIN_BATCH_GAIN
from coe.cost.fees import hosted_model
from coe.cost.gpu_time import supports
from coe.cost.shared_replicas import fused_timing_of, with_fused_timing
from coe.errors import CoeError, InvalidInput, Problem, Unavailable
from coe.members.base import BatchReply, Checked, as_inputs, blank_batch
from coe.members.code import fingerprint
from coe.members.devices.assignment import CPU, Device, is_out_of_memory
from coe.members.devices.local_hardware import cpu_name, listed_gpus, visible_gpus
from coe.members.predict import answered
from coe.members.profiling.compilation import has_equal_outputs, is_faster
from coe.members.profiling.estimate import is_cpu_only, time_batches, waiting
from coe.members.profiling.measure import MIN_RUNS, forget_caches, measure
from coe.members.profiling.quote import refuse_unlisted
from coe.members.profiling.timing_sample import representative
from coe.router.queries import MemberReply
from coe.serving.cluster.connection import connected
from coe.serving.cluster.labels import (
    CPU_SHARE_ENV,
    NODE_TYPE_LABEL,
    SimulatedDevice,
    is_encrypted,
    replica_options,
    simulated_device,
)
from coe.serving.cluster.nodes import NODE_ID_LABEL, Selector, possible_offers
from coe.serving.fused_timing import loaded_pipeline, time_pipeline, trial_placement
from coe.serving.inventory import read_nodes
from coe.serving.model_loading import device_of, loaded_on
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import Address, ReplicaConnection
from coe.types import BatchTiming, Member, Offer, Placement, Pool, Prices, Profile, Profiles
from coe.types.variants import Engine, Variant
from coe.utils.event_loop import outside_event_loop

BATCH_SIZES = (1, 2, 4, 8, 16, 32)
MAX_RUNS = 2000
HOP_CALLS = 200
READY_TIMEOUT_S = 90.0
AT_ONCE = 2
"""Node types that are profiled at the same time: simulated ones share the cores of one machine."""
_WITHOUT_COMPILER_CACHES = {"TORCHINDUCTOR_FORCE_DISABLE_CACHES": "1"}
"""A measured start time must hold for a new node."""

Progress = Callable[[int, int], None]
Code = Callable[..., str | None]
"""Members -> the URI from which the connected cluster's nodes get their code and weights; None where they have none."""
Repeated = Callable[[Profile, BatchReply], None]
Skip = Callable[[Member, Offer, CoeError], None]


@dataclass(frozen=True)
class MemberTimings:
    """Timings, memory and load time of one member on one node."""

    timings: tuple[BatchTiming, ...]
    memory_gib: float
    load_s: float
    device: str
    decodes_in_threads: bool = False
    repeated: BatchReply | None = None
    is_simulated: bool = False
    engine: Engine = "torch"


def profile_members(
    pool: Pool,
    base_dir: Path,
    prices: Prices,
    address: str,
    *,
    batch_sizes: Sequence[int] = BATCH_SIZES,
    min_runs: int = 100,
    max_s: float = 1.0,
    today: str,
    sample: NDArray[Any] | None = None,
    progress: Progress | None = None,
    code: Code | None = None,
    rows: NDArray[Any] | None = None,
    repeated: Repeated | None = None,
    tries_larger: bool = False,
    tries_compiling: bool = False,
    groups: Sequence[Sequence[str]] = (),
    skip: Skip | None = None,
) -> Profiles:
    """Time every member of the pool on every accelerator that the cluster at `address` and the price list both have.

    Members that the price list has as hosted models are left to `coe.members.profiling.hosted`. CPU-only models are not
    timed on GPUs.

    `max_s` bounds the seconds per member, accelerator and batch size; within it there are at least `min_runs` runs. Batches are
    drawn from `sample` (n, *input_shape) where given, and are uniform in [0, 1) otherwise; replayed tables are asked for their
    first row. `today` dates the profiles. `progress` gets (members measured, members times accelerators) from several threads,
    one at a time. Without `code`, every node needs `base_dir`. `repeated` gets each member's reply to
    `rows` on each GPU type. With `tries_larger`, the batch size on a GPU is then doubled for as long as that lowers the time
    per item and fits in memory. With `skip`, a member that fails on a node type is passed to it, unless all do.

    With `tries_compiling`, a network gets its compiled times on a real GPU if they are better and its outputs for
    `rows` are equal. Each of the `groups` of members gets a `FusedTiming` there.

    Raises `Unavailable` where the cluster cannot be reached or a node type has no free or usable device, and `InvalidInput` for a
    cluster without any node of the price list, for members that do not run, and for hosted models without a price.
    """
    base_dir = base_dir.resolve()
    refuse_unlisted(pool, prices, "the price list")
    on_nodes = tuple(m for m in pool.members if hosted_model(m, prices) is None)
    if not on_nodes:
        raise InvalidInput(Problem("pool", "has no model that runs on a node: all are hosted models"))
    pool = pool.model_copy(update={"members": on_nodes})
    if sample is not None and sample.shape[1:] != pool.input_shape:
        rule = f"items must have the pool's input_shape {list(pool.input_shape)}"
        raise InvalidInput(Problem("sample", rule, str(list(sample.shape[1:]))))
    if pool.is_text and (sample is None or sample.dtype.kind not in "UO"):
        raise InvalidInput(
            Problem("sample", "must contain text, because the models take text input", remedy="provide sample texts")
        )
    with connected(address):
        offers = [each for each in _offers_to_profile(prices) if _members_on(each[0], pool, base_dir)]
        if not offers:
            rule = "has only GPU worker nodes, but the models run only on CPUs"
            raise InvalidInput(Problem("cluster", rule, address, "add a worker node without a GPU"))
        counter = _Counter(progress, sum(len(_members_on(offer, pool, base_dir)) for offer, _ in offers), repeated)
        work = _Measurement(
            pool,
            base_dir=base_dir,
            batch_sizes=tuple(batch_sizes),
            min_runs=min_runs,
            max_s=max_s,
            today=today,
            sample=sample,
            rows=rows,
            tries_larger=tries_larger,
            tries_compiling=tries_compiling,
            groups=groups,
        )
        failures: list[_Failure] | None = None if skip is None else []
        with ThreadPoolExecutor(AT_ONCE) as threads:
            found = list(
                threads.map(lambda each: _profiles_on(each[0], each[1], work, counter, code, failures), offers)
            )

    if failures and skip is not None:
        if not any(found):
            raise failures[0].error
        for failure in failures:
            skip(*failure)
    return Profiles(profiles=tuple(profile for profiles in found for profile in profiles))


class _Failure(NamedTuple):
    member: Member
    offer: Offer
    error: CoeError


@dataclass(frozen=True)
class _Measurement:
    """The measurement to make on every node type."""

    pool: Pool
    base_dir: Path
    batch_sizes: tuple[int, ...]
    min_runs: int
    max_s: float
    today: str
    sample: NDArray[Any] | None
    rows: NDArray[Any] | None = None
    tries_larger: bool = False
    tries_compiling: bool = False
    groups: Sequence[Sequence[str]] = ()


class _Counter:
    """A counter of finished measurements that passes them to `progress` and `repeated`."""

    def __init__(self, progress: Progress | None, total: int, repeated: Repeated | None) -> None:
        self._progress = progress
        self._total = total
        self._done = 0
        self._repeated = repeated
        self.lock = threading.Lock()

    def step(self, new: Profile | None = None, reply: BatchReply | None = None) -> None:
        with self.lock:
            if new is not None and reply is not None and self._repeated is not None:
                self._repeated(new, reply)
            self._done += 1
            if self._progress is not None:
                self._progress(self._done, self._total)


def _offers_to_profile(prices: Prices) -> list[tuple[Offer, Selector]]:
    """One offer per accelerator that a living node has, with the label selector of its nodes; in the prices' order."""
    workers = [node for node in read_nodes() if node.gpus or not node.is_head]
    offers: dict[str, tuple[Offer, Selector]] = {}
    for offer in prices.offers:
        own = [node for node in workers if possible_offers(node, prices.offers) == [offer]]
        if own:
            offers.setdefault(offer.accelerator, (offer, {NODE_ID_LABEL: f"in({','.join(n.id for n in own)})"}))
    if not offers:
        there = ", ".join(sorted({node.node_type or node.hardware for node in workers})) or "none"
        wanted = textwrap.shorten(", ".join(offer.node_type for offer in prices.offers), 200, placeholder=" ...")
        rule = f"no worker node matches exactly one instance type in the price list ({wanted})"
        remedy = f"list only their instance types under `machines`, or label the nodes with {NODE_TYPE_LABEL}"
        raise InvalidInput(Problem("cluster", rule, there, remedy))
    return list(offers.values())


def _members_on(offer: Offer, pool: Pool, base_dir: Path) -> list[Member]:
    """The members that may run on a device of the offer."""
    if not offer.accelerators_per_node:
        return list(pool.members)
    gpu = accelerators.find(offer.accelerator)
    able = (m for m in pool.members if not is_cpu_only(m, base_dir))
    return [m for m in able if gpu is None or supports(gpu, Variant(m.computes_in))]


def _profiles_on(
    offer: Offer,
    selector: Selector,
    work: _Measurement,
    counter: _Counter,
    code: Code | None,
    failures: list[_Failure] | None,
) -> list[Profile]:
    """Profiles of all members on one node type. A member's error is added to `failures` if given, and else raised."""
    probers = _Probers(offer, selector, work, counter, code)
    profiles: dict[str, Profile] = {}
    hop_p99_s = None

    for member in _members_on(offer, work.pool, work.base_dir):
        with probers.started([member]) as actor:
            hop_p99_s = hop_p99_s or _hop_p99_s(actor, offer, max(work.batch_sizes), work.pool)
            try:
                measured = _answer_of(actor.measure.remote(member.name, work, offer), offer, None)
            except CoeError as error:
                if failures is None:
                    raise
                failures.append(_Failure(member, offer, error))
                counter.step()
                continue

        compiled = probers.compiled_if_better(member, measured)
        measured = compiled or measured
        profiles[member.name] = Profile(
            member=member.name,
            accelerator=offer.accelerator,
            timings=measured.timings,
            memory_gib=measured.memory_gib,
            load_s=measured.load_s,
            hop_p99_s=hop_p99_s,
            origin="measured",
            timed_on="simulated_node" if measured.is_simulated else None,
            source=f"{offer.node_type}: {measured.device}" + (", with torch.compile" if compiled else ""),
            date=work.today,
            code=fingerprint(member, work.base_dir),
            decodes_in_threads=measured.decodes_in_threads,
            engine="compile" if compiled else None,
        )
        counter.step(profiles[member.name], measured.repeated)

    for group in work.groups:
        if profiles.keys() >= set(group):
            timed = probers.with_time_together([profiles[name] for name in group])
            profiles |= {profile.member: profile for profile in timed}
    return list(profiles.values())


@dataclass(frozen=True)
class _Probers:
    """Starts the processes that measure on one node type. Each has a whole device, and makes one measurement."""

    offer: Offer
    selector: Selector
    work: _Measurement
    counter: _Counter
    code: Code | None

    @contextmanager
    def started(self, members: Sequence[Member]) -> Iterator[Any]:
        """Return a context with a `_Prober` that has the files of these members."""
        runtime_env: dict[str, Any] = {"env_vars": _WITHOUT_COMPILER_CACHES}
        if self.code is not None:
            with self.counter.lock:  # packages are made in one folder
                uri = self.code(*members)
            runtime_env |= {} if uri is None else {"working_dir": uri}

        folder = str(self.work.base_dir) if self.code is None else "."
        options = replica_options(self.offer, 1.0) | {"label_selector": self.selector, "runtime_env": runtime_env}
        actor = ray.remote(_Prober).options(**options).remote(self.work.pool, folder)
        try:
            _answer_of(actor.echo.remote(blank_batch(self.work.pool, 1)), self.offer, READY_TIMEOUT_S)
            yield actor
        finally:
            ray.kill(actor)

    def compiled_if_better(self, member: Member, eager: MemberTimings) -> MemberTimings | None:
        """Return a member's compiled timings, or None if it stays as it is."""
        is_eligible = self.work.tries_compiling and member.may_be_compiled and eager.engine == "torch"
        if not is_eligible or eager.repeated is None or eager.is_simulated:
            return None

        try:
            with self.started([member]) as actor:
                task = actor.measure.remote(member.name, self.work, self.offer, compiles=True)
                compiled: MemberTimings = _answer_of(task, self.offer, None)
        except CoeError:  # it cannot be compiled there
            return None

        assert compiled.repeated is not None
        is_equal = has_equal_outputs(member, compiled.repeated.probs, eager.repeated.probs)
        return (
            compiled
            if compiled.engine == "compile" and is_equal and is_faster(compiled.timings, eager.timings)
            else None
        )

    def with_time_together(self, alone: Sequence[Profile]) -> Sequence[Profile]:
        """Return the profiles of a group's members with its `FusedTiming`, if it runs on a real GPU of this type."""
        if not self.offer.accelerators_per_node or any(profile.timed_on for profile in alone):
            return alone

        sizes = sorted(set.intersection(*({timing.batch_size for timing in profile.timings} for profile in alone)))
        compiled = [profile.member for profile in alone if profile.engine == "compile"]
        placement = trial_placement([profile.member for profile in alone], sizes[-1], compiled)

        # A group that fails, as for lack of memory, keeps the sum of its members' times and memory.
        with suppress(CoeError), self.started([self.work.pool.member(name) for name in placement.members]) as actor:
            task = actor.measure_together.remote(placement, sizes, self.work, self.offer)
            fused = fused_timing_of(alone, *_answer_of(task, self.offer, None))
            return [with_fused_timing(profile, fused) for profile in alone]
        return alone


def _answer_of(task: Any, offer: Offer, timeout_s: float | None) -> Any:
    """The actor's reply; its errors are raised as ours."""
    try:
        return ray.get(task, timeout=timeout_s)
    except ray.exceptions.GetTimeoutError:
        raise Unavailable(
            f"no free device on a node of type {offer.node_type} within {timeout_s:.0f} s; "
            "if a service is running there, stop it with `serve shutdown`"
        ) from None
    except ray.exceptions.RayTaskError as error:
        if isinstance(error.cause, CoeError):
            raise error.cause from None
        raise Unavailable(f"profiling on {offer.node_type} failed: {error}") from error
    except ray.exceptions.RayError as error:
        raise Unavailable(f"profiling on {offer.node_type} failed: {error}") from error


def _hop_p99_s(actor: Any, offer: Offer, size: int, pool: Pool) -> float:
    """99th percentile of a call that sends a full batch and returns its probabilities, without computing anything.

    The call goes straight to the process, like a router's call to a replica; through Ray where that is impossible.
    """
    asked = actor.address.remote(ray.util.get_node_ip_address())
    address, batch = _answer_of(asked, offer, READY_TIMEOUT_S), blank_batch(pool, size)
    seconds = [] if address is None else outside_event_loop(asyncio.run)(_straight_s(address, batch))
    if not seconds:
        for _ in range(HOP_CALLS):
            started = time.perf_counter()
            _answer_of(actor.echo.remote(batch), offer, READY_TIMEOUT_S)
            seconds.append(time.perf_counter() - started)
    return float(np.quantile(seconds, 0.99, method="higher"))


async def _straight_s(address: Address, batch: NDArray[Any]) -> list[float]:
    """Seconds of each call to a port; none where it cannot be reached from here."""
    line, seconds = ReplicaConnection(address), []
    try:
        await line.open()
    except OSError:
        return []
    for _ in range(HOP_CALLS):
        started = time.perf_counter()
        await line.predict(batch)
        seconds.append(time.perf_counter() - started)
    line.close()
    return seconds


class _Prober:
    """An actor on the node that loads and times one member, or one group."""

    def __init__(self, pool: Pool, base_dir: str) -> None:
        self._pool = pool
        self._base_dir = Path(base_dir)

    def echo(self, batch: NDArray[Any]) -> NDArray[np.float32]:
        """A reply as large as a member's."""
        return np.zeros((len(batch), len(self._pool.classes)), dtype=np.float32)

    def _reply(self, batch: NDArray[Any]) -> MemberReply:
        return MemberReply(self.echo(batch), 0.0)

    def address(self, router_host: str) -> Address | None:
        """The address of a port that gives the same reply without Ray, while this process lives; None without ports."""
        if is_encrypted():
            return None

        loop = asyncio.new_event_loop()
        threading.Thread(target=loop.run_forever, daemon=True).start()
        port = ReplicaServer("prober", ray.util.get_node_ip_address(), lambda: self._reply)
        return asyncio.run_coroutine_threadsafe(port.address(router_host), loop).result()

    def measure(self, name: str, work: _Measurement, offer: Offer, *, compiles: bool = False) -> MemberTimings:
        """Time one member on this node, which is of that offer."""
        device = device_of(offer, 1.0)
        return measured_on(device and replace(device, compiles=compiles), self._pool.member(name), work, self._base_dir)

    def measure_together(
        self, placement: Placement, sizes: Sequence[int], work: _Measurement, offer: Offer
    ) -> tuple[tuple[BatchTiming, ...], str]:
        """Time the members of a shared replica, with one thread for preprocessing. Return the timings and their source."""
        device = replace(device_of(offer, 1.0) or CPU, threads=1)
        pipeline = loaded_pipeline(self._pool, placement, self._base_dir, device)

        make_batch = _batches(self._pool.member(placement.member), self._pool, work.sample)
        timings = time_pipeline(pipeline, make_batch, sizes, min_runs=work.min_runs, max_s=work.max_s)
        return timings, f"{offer.node_type}: {describe_device()}"


def measured_on(device: Device | None, member: Member, work: _Measurement, base_dir: Path) -> MemberTimings:
    """Load a member on a device, time it with one thread, and close it. Raises `Unavailable` where it cannot use a GPU."""
    is_gpu, simulated = device is not None and bool(device.gpu), simulated_device()
    started = time.perf_counter()
    runner = loaded_on(device and replace(device, threads=1), member, work.pool, base_dir)
    with closing(runner):
        make_batch = _batches(member, work.pool, work.sample)
        if is_gpu:  # as a replica does
            runner.inner.optimize(LARGE_BATCH_SIZES[-1] if work.tries_larger else max(work.batch_sizes))
        memory = _memory_by_size(runner, make_batch, work.batch_sizes) if is_gpu else {}
        load_s = time.perf_counter() - started  # on a GPU, with any capture or compilation
        between = None if simulated is None else forget_caches()  # simulated nodes compute on a shared CPU
        wait_s: dict[int, float] = {}
        if simulated is not None:  # its clock is CPU time, which leaves out waiting
            rows = make_batch(max(work.batch_sizes))
            wait_s = waiting(time_batches(runner.predict, rows, work.max_s, sorted(work.batch_sizes))) or {}
        timings = measure(
            runner.predict,
            make_batch,
            [*memory] or work.batch_sizes,
            clock=time.perf_counter if simulated is None else time.thread_time,  # a reply waits for the GPU
            min_runs=MIN_RUNS if wait_s else work.min_runs,
            max_runs=MIN_RUNS if wait_s else MAX_RUNS,
            max_s=work.max_s,
            between=between,
        )
        if simulated is not None:
            known = [t for t in timings if not wait_s or t.batch_size in wait_s]
            timings = tuple(_on_device(t, simulated, wait_s.get(t.batch_size, 0.0)) for t in known)
        is_simulated = CPU_SHARE_ENV in os.environ
        if not is_gpu:
            return MemberTimings(
                timings, runner.memory_gib(), load_s, describe_device(is_gpu=False), is_simulated=is_simulated
            )
        while work.tries_larger and simulated is None and _may_gain_from_larger(timings):
            size = 2 * timings[-1].batch_size
            if not _fits_in_memory(runner, make_batch(size)):
                break
            memory[size] = runner.memory_gib()
            timings += measure(
                runner.predict,
                make_batch,
                [size],
                clock=time.perf_counter,
                min_runs=work.min_runs,
                max_runs=MAX_RUNS,
                max_s=work.max_s,
            )

        item_s = runner.inner.time_shares()[0] * timings[-1].latency_p50_s / timings[-1].batch_size
        is_known = member.traits.is_network and runner.inner.variant.engine in ("torch", "compile")
        timings = tuple(
            t.model_copy(
                update={
                    "host_s": min(t.latency_p50_s, item_s * t.batch_size),
                    "memory_gib": memory[t.batch_size] if is_known else None,  # only torch tells its peak
                }
            )
            for t in timings
        )
        repeated = None if work.rows is None else _repeated(runner, work.rows, timings[-1].batch_size)
        return MemberTimings(
            timings,
            min(memory.values()),
            load_s,
            describe_device(),
            runner.inner.decodes_in_threads,
            repeated,
            is_simulated,
            runner.inner.variant.engine,
        )


def _memory_by_size(
    runner: Checked, make_batch: Callable[[int], NDArray[Any]], sizes: Sequence[int]
) -> dict[int, float]:
    """Batch size -> the GPU memory that was needed up to it, without the sizes that do not fit."""
    memory: dict[int, float] = {}
    for size in sorted(sizes):
        if not memory:
            runner.predict(make_batch(size))  # the smallest batch must fit
        elif not _fits_in_memory(runner, make_batch(size)):
            break
        memory[size] = runner.memory_gib()
    return memory


def _fits_in_memory(runner: Checked, batch: NDArray[Any]) -> bool:
    """Run a batch, and return False if the memory runs out."""
    try:
        runner.predict(batch)
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        return False
    return True


def _may_gain_from_larger(timings: Sequence[BatchTiming]) -> bool:
    """Return whether the last batch size lowered the time per item, and may be doubled."""
    if len(timings) < 2 or 2 * timings[-1].batch_size > LARGE_BATCH_SIZES[-1]:
        return False

    previous_s, last_s = (timing.latency_p50_s / timing.batch_size for timing in timings[-2:])
    return previous_s > MIN_BATCH_GAIN * last_s


def _repeated(runner: Checked, rows: NDArray[Any], size: int) -> BatchReply:
    """The probabilities and the answers for all rows."""
    replies = [runner.ask(rows[start : start + size]) for start in range(0, len(rows), size)]
    answers = [answered(reply.probs, reply.answers) for reply in replies]
    return BatchReply(np.concatenate([reply.probs for reply in replies]), answers=np.concatenate(answers))


def _on_device(timing: BatchTiming, device: SimulatedDevice, wait_s: float) -> BatchTiming:
    """The time on a simulated accelerator, from that on one CPU core."""
    p50_s, p99_s = device.seconds(timing.latency_p50_s) + wait_s, device.seconds(timing.latency_p99_s) + wait_s
    return timing.model_copy(update={"latency_p50_s": p50_s, "latency_p99_s": p99_s})


def _batches(member: Member, pool: Pool, sample: NDArray[Any] | None) -> Callable[[int], NDArray[Any]]:
    """A function from batch size to a batch."""
    if sample is not None:
        return lambda size: as_inputs(representative(sample, size), pool)
    if member.traits.is_recording or pool.is_record or pool.is_picture or pool.is_integer:
        return lambda size: blank_batch(pool, size)
    rng = np.random.default_rng(0)
    return lambda size: rng.random((size, *pool.input_shape), dtype=np.float32)


def describe_device(*, is_gpu: bool = True) -> str:
    """The device that a member would run on in this process, and the relevant versions."""
    versions = f"python {platform.python_version()}, ray {ray.__version__}{_torch_version()}"
    share = os.environ.get(CPU_SHARE_ENV)
    if share is not None:
        return f"simulated by {share} of one core ({cpu_name()}), {versions}"
    if not is_gpu:
        return f"{cpu_name()}, {versions}"
    return f"{_assigned_gpu() or _gpu_name() or cpu_name()}, {versions}"


def _assigned_gpu() -> str:
    """Return the name and driver of the GPU that Ray has given this process; empty if `nvidia-smi` lists none."""
    listed, visible = listed_gpus(), visible_gpus()
    if not listed:
        return ""
    device_id = visible[0].device_id if visible else "0"
    name = listed[int(device_id)].name if device_id.isdigit() else visible[0].accelerator
    return f"{name}, driver {listed[0].driver}"


def _torch_version() -> str:
    try:
        return f", torch {metadata.version('torch')}"
    except metadata.PackageNotFoundError:
        return ""


def _gpu_name() -> str:
    """Name of the GPU that torch would use; empty without one."""
    try:
        import torch
    except ImportError:
        return ""
    if not torch.cuda.is_available():
        return ""
    return f"{torch.cuda.get_device_name()}, CUDA {torch.version.cuda}"
