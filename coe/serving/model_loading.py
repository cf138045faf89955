"""Gets a model ready to serve: it chooses the device, loads the model, warms it up and checks its outputs."""

from __future__ import annotations

import logging
from pathlib import Path

from coe.cluster.labels import simulated_device
from coe.cost import rentals
from coe.cost.capacity import decoding_threads
from coe.cost.machines import HERE
from coe.members.base import Checked, blank_batch, make_runner
from coe.members.checks.self_check import UnreadableSample, run_self_check
from coe.members.devices.assignment import CPU, Device, is_out_of_memory, own_code_problem, placed_on, unusable
from coe.serving.batch_executor import error_line, is_gpu_error
from coe.types import Member, Offer, Placement, Pool

log = logging.getLogger("coe.member")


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

    if device is not None and device.gpu and member.traits.is_user_code and (reason := own_code_problem(device)):
        raise unusable(member.name, device, reason)
    return runner


def loaded(pool: Pool, placement: Placement, base_dir: str, device: Device | None = None) -> Checked:
    """Return the runner of a placement's model, loaded and past its slow first calls."""
    member = pool.member(placement.member)
    runner = loaded_on(device, member, pool, Path(base_dir or "."))

    if result := runner.compare():  # this node may have another device, engine or library
        log.info("%s %s", member.name, result)
    if member.traits.needs_warm_up:
        _warm_up(runner, pool, placement, device or CPU)
    return runner


def can_time_full_batch(pool: Pool, placement: Placement, device: Device) -> bool:
    """Return whether a synthetic batch takes as long as a real one.

    It does for arrays on a GPU. The work for a text, an image file or a decision tree depends on the content.
    """
    is_warmed_up = pool.member(placement.member).traits.needs_warm_up
    return bool(device.gpu) and pool.is_array and is_warmed_up


def check_outputs(runner: Checked, pool: Pool, placement: Placement, base_dir: str, device: Device | None) -> str:
    """Run a loaded model's self-check. Log and return its alert, or return an empty string if there is none."""
    on_gpu = device is None or bool(device.gpu)
    try:
        difference = run_self_check(pool.member(placement.member), runner.ask, Path(base_dir or "."), on_gpu=on_gpu)
    except UnreadableSample as error:
        alert = f"{placement.member} could not run its self-check on {placement.node_type}: {error}."
    else:
        if not difference:
            return ""
        alert = (
            f"{placement.member} failed its self-check on {placement.node_type}: {difference}. The accuracy guarantee "
            "may not hold there. Compare the node's package versions with yours, or use another instance type."
        )

    log.warning("%s", alert)
    return alert


def _warm_up(runner: Checked, pool: Pool, placement: Placement, device: Device) -> None:
    """Run each batch size that has a slow first call. On a GPU every size has, and the largest one must fit."""
    largest = placement.batch_size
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
                remedy = "measure its memory with coe plan --measure, or give it a larger share under `placement`"
                share = device.memory_share or device.share
                reason = f"a batch of {size} does not fit in {share:g} of its memory; {remedy}"
                raise unusable(placement.member, device, reason) from error
            if device.gpu and is_gpu_error(error):
                raise unusable(placement.member, device, error_line(error)) from error
            log.warning("skipped the warm-up of %s, which fails on a synthetic input: %s", placement.member, error)
            return
