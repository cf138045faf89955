"""Gets a model ready to serve: it chooses the device, loads the model, warms it up and checks its outputs."""

from __future__ import annotations

import gc
import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from coe.cost import rentals
from coe.cost.capacity import decoding_threads
from coe.cost.machines import HERE
from coe.errors import Unavailable
from coe.members.base import Checked, blank_batch, make_runner
from coe.members.checks.self_check import NODE_REMEDY, FailedSelfCheck, UnreadableSample, run_self_check, sample_file
from coe.members.devices.assignment import CPU, Device, is_out_of_memory, own_code_problem, placed_on, unusable
from coe.members.devices.host_memory import release_freed_memory
from coe.members.interface import GRAPHS_DO_NOT_FIT
from coe.serving.batch_executor import error_line, is_gpu_error
from coe.serving.cluster.labels import simulated_device
from coe.types import Member, Offer, Placement, Pool

log = logging.getLogger("coe.member")


MEMORY_MARGIN = 0.1
"""An allowance for what estimates of GPU memory leave out: fragmentation, and the workspaces of libraries."""
_MORE_MEMORY = "measure its memory with coe plan --measure, or give it a larger share under `placement`"

WARM_SIZES = 64
"""The size up to which every batch size is warmed up on a GPU. Above it, only the largest is."""


def replica_device(placement: Placement, offer: Offer) -> Device | None:
    """Return the device of a placement's replica on this node. See `device_of`."""
    if placement.on_vcpus or (placement.share > 1 and not offer.accelerators_per_node):
        return Device(share=placement.share)
    return device_of(offer, placement.share, placement.memory_share)


def device_of(offer: Offer, share: float, memory_share: float | None = None) -> Device | None:
    """Return a share of the device of this node, whose instance type is `offer`. A simulated GPU is a CPU.

    The result is None for `coe up --local`, which runs a plan for other nodes on whatever this one has.
    """
    if offer.accelerator == rentals.cpu_name(HERE):
        return None
    if not offer.accelerators_per_node or offer.market == "simulated" or simulated_device() is not None:
        return CPU
    return Device(offer.accelerator, share, offer.accelerator_memory_gib, decoding_threads(offer, share), memory_share)


def loaded_on(device: Device | None, member: Member, pool: Pool, base_dir: Path) -> Checked:
    """Return a model's runner, loaded on a device. Raise `Unavailable` with the reason if it cannot use a GPU."""
    with placed_on(device):
        runner = make_runner(member, pool, base_dir)
        runner.load()
    release_freed_memory()

    if device is not None and device.gpu and member.traits.is_user_code and (reason := own_code_problem(device)):
        raise unusable(member.name, device, reason)
    return runner


def loaded(
    pool: Pool,
    placement: Placement,
    base_dir: str,
    device: Device | None = None,
    alert: Callable[[str], None] = log.warning,
) -> Checked:
    """Return the runner of a placement's model, loaded and past its slow first calls.

    Its planned GPU memory may be an estimate. If that is too little, the model gets smaller batches, and as a last
    resort `MEMORY_MARGIN` more. If the plan has chosen to compile it and that fails, it runs eagerly. `alert` is told
    of all three.
    """
    if device is None or not device.gpu or not _is_chosen_to_compile(pool, placement):
        return _start_within_memory(pool, placement, base_dir, device, alert)

    try:
        return _start_compiled(pool, placement, base_dir, device, alert)
    except Exception as error:  # such as for a node without a C compiler
        alert(
            f"{placement.member} runs in eager mode on {placement.node_type}, because it could not be compiled "
            f"({error_line(error)}). It may be slower than planned. To correct the plan, run coe plan --measure."
        )

    gc.collect()  # frees the weights of that attempt
    return _start_within_memory(pool, placement, base_dir, device, alert)


def _is_chosen_to_compile(pool: Pool, placement: Placement) -> bool:
    return placement.member in placement.compiled and pool.member(placement.member).may_be_compiled


def _start_compiled(
    pool: Pool, placement: Placement, base_dir: str, device: Device, alert: Callable[[str], None]
) -> Checked:
    runner = _start_within_memory(pool, placement, base_dir, replace(device, compiles=True), alert)
    runner.predict(blank_batch(pool, 1))  # the warm-up only logs an error
    return runner


def _start_within_memory(
    pool: Pool, placement: Placement, base_dir: str, device: Device | None, alert: Callable[[str], None]
) -> Checked:
    try:
        return _start(pool, placement, base_dir, device, alert)
    except Exception as error:
        if device is None or device.limit_bytes is None or not is_out_of_memory(error):
            raise

    gc.collect()  # frees the weights of the first attempt
    memory_share = min(1.0, (1 + MEMORY_MARGIN) * (device.memory_share or device.share))
    runner = _start(pool, placement, base_dir, replace(device, memory_share=memory_share), alert)
    alert(
        f"{placement.member} takes up to {MEMORY_MARGIN:.0%} more GPU memory on {placement.node_type} than planned, "
        f"which its neighbors may lack. To correct the plan, {_MORE_MEMORY}."
    )
    return runner


def _start(
    pool: Pool, placement: Placement, base_dir: str, device: Device | None, alert: Callable[[str], None]
) -> Checked:
    member = pool.member(placement.member)
    runner = loaded_on(device, member, pool, Path(base_dir or "."))

    # A second copy of the model may not fit on this node. `check_outputs` compares with stored outputs instead.
    if runner.inner.compares_in_place and (result := runner.compare()):
        log.info("%s %s", member.name, result)
    if not member.traits.needs_warm_up:
        return runner

    size, obstacle = warm_up(runner, pool, member.name, placement.batch_size, device or CPU)
    if obstacle:
        alert(
            f"{member.name} runs in eager mode on {placement.node_type}: {obstacle}. Its answers are not affected, but "
            "it may be slower than planned. To correct the plan, run coe plan --measure."
        )
    if size < placement.batch_size:
        runner.max_batch_size = size
        alert(
            f"{member.name} runs batches of {size} on {placement.node_type}, because the planned "
            f"{placement.batch_size} do not fit in its GPU memory. It may be slower than planned: {_MORE_MEMORY}."
        )
    return runner


def check_outputs(runner: Checked, pool: Pool, placement: Placement, base_dir: str, device: Device | None) -> str:
    """Run a loaded model's self-check. Log and return its alert, or return an empty string if there is none.

    Raises:
        InvalidInput: No stored outputs confirm the model, and it differs from its library's pipeline.
        Unavailable: It changes confident answers.
    """
    alert = _run_self_check(runner, pool, placement, base_dir, device)

    is_confirmed = not alert and Path(base_dir, sample_file(placement.member)).exists()
    if not is_confirmed and not runner.inner.compares_in_place and runner.has_room_to_compare():
        runner.compare()
    return alert


def _run_self_check(runner: Checked, pool: Pool, placement: Placement, base_dir: str, device: Device | None) -> str:
    on_gpu = device is None or bool(device.gpu)
    try:
        difference = run_self_check(pool.member(placement.member), runner.ask, Path(base_dir or "."), on_gpu=on_gpu)
    except FailedSelfCheck as error:
        raise Unavailable(
            f"{placement.member} failed its self-check on {placement.node_type}, so it does not start: {error}"
        ) from None
    except UnreadableSample as error:
        alert = f"{placement.member} could not run its self-check on {placement.node_type}: {error}."
    else:
        if not difference:
            return ""
        alert = (
            f"{placement.member} failed its self-check on {placement.node_type}: {difference}. The accuracy guarantee "
            f"may not hold there. {NODE_REMEDY}"
        )

    log.warning("%s", alert)
    return alert


def warm_up(runner: Checked, pool: Pool, name: str, batch_size: int, device: Device) -> tuple[int, str]:
    """Capture a loaded model's CUDA graphs, and get it past its slow first calls.

    Returns:
        The largest batch size that fits in its memory, and the reason why it runs eagerly although a plan assumes
        otherwise, or an empty string.

    Raises:
        Unavailable: The model cannot use its GPU, or not even one item fits.
    """
    obstacle = runner.inner.optimize(batch_size)
    while not _run_sizes(runner, pool, name, batch_size, device):
        if runner.inner.drop_graphs():
            obstacle = GRAPHS_DO_NOT_FIT
        elif batch_size > 1:
            batch_size //= 2
        else:
            reason = f"one item does not fit in {device.memory_share or device.share:g} of its memory"
            raise unusable(name, device, f"{reason}; {_MORE_MEMORY}")
    return batch_size, obstacle


def _run_sizes(runner: Checked, pool: Pool, name: str, largest: int, device: Device) -> bool:
    """Run each batch size that has a slow first call, as all have on a GPU. Return whether they fit in its memory."""
    if not device.gpu and runner.inner.variant.engine != "compile":
        largest = 1

    # Both extremes come first, because TensorRT rebuilds its engine for every size outside the range that it has seen.
    for size in dict.fromkeys([largest, *range(1, min(largest, WARM_SIZES if device.gpu else 2) + 1)]):
        try:
            runner.predict(blank_batch(pool, size))
            if device.gpu and size == largest:
                runner.inner.warm_up_lengths(largest)
        except Exception as error:  # a function may read JSON, say, which the synthetic item is not
            if device.gpu and is_out_of_memory(error):
                return False
            if device.gpu and is_gpu_error(error):
                raise unusable(name, device, error_line(error)) from error
            log.warning("skipped the warm-up of %s, which fails on a synthetic input: %s", name, error)
            break
    return True
