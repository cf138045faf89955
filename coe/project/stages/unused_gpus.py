"""The GPUs that a plan leaves out, and the reasons, as `coe plan` reports them."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass

from coe.cost import accelerators
from coe.cost.capacity import fits
from coe.cost.gpu_time import supports
from coe.cost.machines import HERE
from coe.cost.own_machines import GpuGroup
from coe.errors import Command
from coe.members.devices import local_hardware
from coe.placement.solver.packing import planned_gpus
from coe.types import Member, Offer, Plan, Profiles
from coe.types.notes import Note
from coe.types.variants import Variant


def can_estimate(member: Member, gpu: str) -> bool:
    """Return whether a model's speed on a GPU type can be estimated without running it there."""
    is_estimated = member.traits.uses_gpu or member.traits.is_server
    return is_estimated and accelerators.has_datasheet_rates(gpu) and _is_supported(member, gpu)


def _is_supported(member: Member, gpu: str) -> bool:
    datasheet = accelerators.find(gpu)
    return datasheet is None or supports(datasheet, Variant(member.computes_in))


def how_to_time(member: str, gpu: str, *, is_here: bool) -> str:
    """Return the two ways to get a model's timing on a GPU type, as a remedy."""
    command = (
        f"`{Command('plan', '--measure', 'here')}`"
        if is_here
        else f"`{Command('plan', '--measure', 'auto')}` on the Ray cluster's head node"
    )
    return f"run {command}, or give it as in `timings: {{{member}: {{{gpu}: {{1: 8 ms, 32: 60 ms}}}}}}`"


def hidden_gpus() -> Iterator[Note]:
    """Name the GPUs of this machine that ``CUDA_VISIBLE_DEVICES`` hides."""
    if (allowed := os.environ.get("CUDA_VISIBLE_DEVICES")) is None:
        return
    visible = local_hardware.visible_gpus()
    hidden = Counter(gpu.accelerator for gpu in local_hardware.installed_gpus() if gpu not in visible)
    for accelerator, count in hidden.items():
        yield _note(count, accelerator, HERE, f"hidden by CUDA_VISIBLE_DEVICES={allowed!r}")


@dataclass(frozen=True)
class UnusedGpus:
    """Explains why GPUs run no model of a plan.

    Attributes:
        plan: The plan.
        profiles: The profiles that it was made from.
        gpu_capable: The models that are not restricted to CPUs.
        is_here: Whether `machines` is ``here``.
        is_pinned: Whether `coe.yaml` has a `placement`.
    """

    plan: Plan
    profiles: Profiles
    gpu_capable: Sequence[Member]
    _: KW_ONLY
    is_here: bool
    is_pinned: bool

    def without_offer(self, local_gpus: Sequence[GpuGroup]) -> Iterator[Note]:
        """Name GPUs of this machine that the planner was not offered, because no model has a timing on them."""
        for gpus in local_gpus:
            yield _note(gpus.count, gpus.accelerator, HERE, self._why_no_timing(gpus.accelerator, self.gpu_capable))

    def of_offers(self, offers: Sequence[Offer]) -> Iterator[Note]:
        """Name the GPUs of the user's own machines that run no model, and rentable ones whose speed is unknown.

        Other instance types are alternatives to each other, and `coe plan` explains the choice among them.
        """
        for offer in offers:
            is_owned = offer.market == "owned"
            if not offer.accelerators_per_node or offer.market == "simulated":
                continue

            is_timed = any(profile.accelerator == offer.accelerator for profile in self.profiles.profiles)
            if not is_owned and (is_timed or offer.quota == 0) and accelerators.has_datasheet_rates(offer.accelerator):
                continue

            machine = offer.part_of or offer.node_type
            busy = planned_gpus(self.plan).get(offer.node_type, 0)
            nodes = sum(node.count for node in self.plan.nodes if node.node_type == offer.node_type)
            gpus = offer.accelerators_per_node * ((offer.quota or nodes or 1) if is_owned else 1)
            if not busy:
                yield _note(gpus, offer.accelerator, machine, self._why_unused(offer))
            elif is_owned and (idle := gpus - busy) > 0:
                reason = "`placement` and the planned load need no more" if self.is_pinned else "the load needs no more"
                yield _note(idle, offer.accelerator, machine, f"{reason} than {busy}")

    def _why_unused(self, offer: Offer) -> str:
        if offer.quota == 0:
            return "its quota is 0"

        members = self.plan.cascade.members
        timed = [profile for name in members if (profile := self.profiles.find(name, offer.accelerator))]
        if not timed:
            return self._why_no_timing(offer.accelerator, [m for m in self.gpu_capable if m.name in members])
        if not any(fits(profile, offer, profile.devices or 1.0) for profile in timed):
            return f"no model of the cascade fits into its {offer.accelerator_memory_gib:.3g} GiB"
        if self.is_pinned:
            return "with your `placement`, the plan does not need it"
        return "the plan meets the SLO without it, and would be no cheaper with it"

    def _why_no_timing(self, gpu: str, members: Sequence[Member]) -> str:
        if not members:
            return "the models run on CPUs only"

        supported = [member for member in members if _is_supported(member, gpu)]
        if not supported:
            return f"it does not support {members[0].computes_in}"

        remedy = how_to_time(supported[-1].name, gpu, is_here=self.is_here)
        if not accelerators.has_datasheet_rates(gpu):
            return f"no model has a timing on it, and there is no datasheet to estimate one. To use it, {remedy}"
        return f"no model has a timing on it, and your own code is assumed to run on CPUs. If it uses GPUs, {remedy}"


def _note(count: int, gpu: str, machine: str, reason: str) -> Note:
    place = "this machine" if machine == HERE else machine
    gpus = f"{count} x {gpu}"
    return Note("unused_gpu", f"Unused GPU: {gpus} of {place}: {reason}.", gpus=gpus, machine=place)
