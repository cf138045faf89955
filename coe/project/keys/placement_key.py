"""The `placement` key of `coe.yaml`: converts its entries to the planner's pins, and a plan back to entries.

Example:
    placement:
      a: T4
      b: [T4, L4]
      large: {machine: aws/g6.xlarge, replicas: 2}
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import yaml

from coe.cost import accelerators, instance_types, machines
from coe.cost.capacity import GPU_PROCESS_GIB, SHARES, fits, holds_gpu_process, replica_shares
from coe.cost.fees import HOSTED
from coe.cost.gpu_count import RAY_UNITS, ray_share
from coe.cost.gpu_memory import min_reservation
from coe.cost.node_room import fits_as_written, replicas_in, usable_gib, vcpu_room, without_system_reserve
from coe.cost.paid_capacity import RESERVED_SUFFIX
from coe.errors import Command, InvalidInput, Problem, gathered
from coe.placement.solver.columns import fits_only_colocated, takes_any_share, writable_shares
from coe.placement.solver.pins import Pin, Pins
from coe.placement.solver.sharing import can_share, can_share_steps
from coe.project.entries import Place, Places
from coe.project.keys.cascade_key import cascade_entries
from coe.types import Offer, Plan, Prices, Profile, Profiles

CPU = "CPU"
"""The value of `machine` that matches every instance type without a GPU, or else the vCPUs of the GPU nodes."""
_MAX_LISTED_TYPES = 12


def parse_placement(placement: Mapping[str, Places], prices: Prices, profiles: Profiles, location: str) -> Pins:
    """Convert `placement` to the planner's pins.

    Args:
        placement: The entries of every pinned model.
        prices: The available instance types.
        profiles: The models' profiles.
        location: The file and key, for error messages.

    Raises:
        InvalidInput: A model cannot run where it is placed. The error lists all such models.
    """
    steps = [
        partial(_model_pins, member, places, prices, profiles, f"{location}.{member}")
        for member, places in placement.items()
    ]
    pins = tuple(pin for model_pins in gathered(*steps) for pin in model_pins)
    _validate_sharing(pins, prices, profiles, location)
    return pins


def _validate_sharing(pins: Pins, prices: Prices, profiles: Profiles, location: str) -> None:
    """Raise `InvalidInput` for a model that must share its replicas, but has no model to share them with."""
    gpu_types = {offer.node_type for offer in prices.offers if offer.accelerators_per_node}
    on_gpus = {pin.member for pin in pins if pin.node_types & gpu_types and not pin.on_vcpus}

    members = dict.fromkeys(pin.member for pin in pins if pin.shared)
    for member in members:
        may_join = can_share if member in on_gpus else can_share_steps
        if not any(may_join(member, other, profiles, pins) for other in members if other != member):
            rule = (
                "needs another model with the same entry. Both must have a preprocessing step in common, or run in "
                "torch on a GPU"
            )
            remedy = "remove `shared`, or give the same entry to the other such models of its tier"
            raise InvalidInput(Problem(f"{location}.{member}.shared", rule, "true", remedy))


def _model_pins(member: str, places: Places, prices: Prices, profiles: Profiles, location: str) -> list[Pin]:
    """Convert one model's entries, which must not overlap."""
    pins = [_pin(member, place, prices, profiles, location) for place in places]

    node_types = [node_type for pin in pins for node_type in pin.node_types]
    for node_type in node_types:
        if node_types.count(node_type) > 1:
            raise InvalidInput(Problem(location, f"names {node_type} twice", remedy="keep one entry for it"))

    if all(pin.is_overflow for pin in pins):
        rule = "needs another entry of this model to take the load first"
        raise InvalidInput(Problem(f"{location}.overflow", rule, "true", "remove `overflow` from one entry"))
    return pins


def _pin(member: str, place: Place, prices: Prices, profiles: Profiles, location: str) -> Pin:
    """Validate and convert one entry."""
    if profiles.find(member, HOSTED) is not None:
        rule = "is a hosted model, so it cannot be placed on a node"
        raise InvalidInput(Problem(location, rule, remedy="remove the entry"))

    selected = _selected_offers(place, prices, location)
    on_vcpus = _is_on_vcpus(member, place, selected, profiles)
    devices = [offer.cpu_side for offer in selected] if on_vcpus else selected

    shares = _allowed_shares(member, devices, profiles)
    share = place.share
    if share is not None and share not in shares:
        devices = _devices_for_any_share(member, devices, share, shares, profiles, location)
        share = ray_share(share)

    server_shares = _server_shares(member, devices, profiles)
    if server_shares and share not in (None, *server_shares.values()):
        rule = f"must be the size of the model's server, {min(server_shares.values()):g}"
        remedy = f"remove it, or set `gpus` or `cpus` in models.{member}"
        raise InvalidInput(Problem(f"{location}.share", rule, f"{share:g}", remedy))

    # If the entry gives a count but no share, every replica gets a whole device, or those of its server.
    share = share or (min(server_shares.values(), default=1.0) if place.replicas or place.nodes else None)
    if server_shares:
        offers = [device for device, size in server_shares.items() if share in (None, size)]
    else:
        offers = _feasible_offers(member, devices, share or max(shares), place.replicas, profiles, location)

    offer_profiles = [profiles.find(member, offer.accelerator) for offer in offers]
    max_batch_size = max(profile.timings[-1].batch_size for profile in offer_profiles if profile)
    if place.batch_size and place.batch_size > max_batch_size:
        rule = f"must be at most {max_batch_size}, the largest batch with a timing"
        remedy = f"write `batch_size: {max_batch_size}`"
        raise InvalidInput(Problem(f"{location}.batch_size", rule, str(place.batch_size), remedy))

    replicas = place.replicas
    if place.nodes:
        if len(offers) > 1:
            node_types = ", ".join(offer.node_type for offer in offers)
            remedy = f"write `machine: {_offer_name(min(offers, key=lambda offer: offer.usd_per_hour))}`"
            raise InvalidInput(Problem(f"{location}.nodes", "needs one instance type", node_types, remedy))

        offer = prices.offer(offers[0].node_type)
        per_node = offers[0].accelerators_per_node or vcpu_room(offer, share or 1.0)
        replicas = place.nodes * replicas_in(per_node, share or 1.0)

    allowed_types = frozenset(offer.node_type for offer in offers)
    return Pin(member, allowed_types, replicas, share, place.batch_size, on_vcpus, place.shared, place.overflow)


def _is_on_vcpus(member: str, place: Place, offers: Sequence[Offer], profiles: Profiles) -> bool:
    """Return whether an entry means the vCPUs of the GPU nodes that it selects. The name of a GPU type never does."""
    if place.device == CPU or [name.upper() for name in place.machine] == [CPU]:
        return True

    names_gpu = any(accelerators.is_called(offer.accelerator, name) for offer in offers for name in place.machine)
    return not names_gpu and not _may_use_gpus(member, offers, profiles)


def _may_use_gpus(member: str, offers: Sequence[Offer], profiles: Profiles) -> bool:
    """Return whether a model has a timing on any GPU, or might lack one only because a GPU has no datasheet."""
    lacks_datasheet = any(
        offer.accelerators_per_node and not accelerators.has_datasheet_rates(offer.accelerator) for offer in offers
    )
    runs_on_gpus = any(other.member == member and not other.accelerator.startswith(CPU) for other in profiles.profiles)
    return lacks_datasheet or runs_on_gpus


def _server_shares(member: str, devices: Sequence[Offer], profiles: Profiles) -> dict[Offer, float]:
    """Return a replica's GPUs or vCPUs on each device that holds it, if the model is a server of a fixed size."""
    return {
        device: share
        for device in devices
        if (profile := profiles.find(member, device.accelerator)) and profile.devices
        for share in replica_shares(profile, without_system_reserve(device))
        if fits(profile, device, share)
    }


def _allowed_shares(member: str, devices: Sequence[Offer], profiles: Profiles) -> list[float]:
    """Return the shares that the planner has for a model on any of these devices, largest first."""
    shares = set(SHARES)
    for device in devices:
        if profile := profiles.find(member, device.accelerator):
            shares.update(writable_shares(profile, device))
    return sorted(shares, reverse=True)


def _devices_for_any_share(
    member: str, devices: Sequence[Offer], share: float, standard: Sequence[float], profiles: Profiles, location: str
) -> list[Offer]:
    """Return the devices on which a model may have a share that is not a standard one.

    Raises:
        InvalidInput: There are none, or the share is not a fraction that Ray can reserve.
    """
    profiled = [(device, profile) for device in devices if (profile := profiles.find(member, device.accelerator))]
    gpus = [device for device, profile in profiled if takes_any_share(profile, device)]
    if gpus and 1 / RAY_UNITS <= share < 1:
        return gpus

    listed = f"one of {', '.join(f'{each:g}' for each in standard)}"
    rule = f"must be a fraction of one GPU, from {1 / RAY_UNITS:g} to 1" if gpus else f"must be {listed}"
    raise InvalidInput(Problem(f"{location}.share", rule, f"{share:g}"))


def _selected_offers(place: Place, prices: Prices, location: str) -> list[Offer]:
    """Return the offers that an entry's `machine` selects, without duplicates. By default, all are selected."""
    rentable = [offer for offer in prices.offers if not offer.for_routers and offer.market != "serverless"]
    named = [offer for name in place.machine for offer in _offers_named(name, rentable, location)]

    by_node_type = {offer.node_type: offer for offer in named or rentable}
    return list(by_node_type.values())


def _offers_named(name: str, offers: Sequence[Offer], location: str) -> list[Offer]:
    """Return the offers that match a GPU type, an instance type or `CPU`. An exact GPU type takes precedence."""
    matches = [offer for offer in offers if _has_name(offer, name)]

    # A reservation that is listed beside its on-demand type has a name of its own.
    reservation = (name.rpartition("/")[2] + RESERVED_SUFFIX).lower()
    matches = [offer for offer in matches if offer.node_type.lower() != reservation] or matches
    if not matches and name.upper() == CPU:
        return list(offers)
    if not matches:
        rule = "must be a GPU type or an instance type in `machines`"
        raise InvalidInput(Problem(location, rule, f"'{name}'", _unknown_name_remedy(name, offers)))

    exact_matches = [offer for offer in matches if offer.accelerator.lower() == name.lower()]
    return exact_matches or matches


def _unknown_name_remedy(name: str, offers: Sequence[Offer]) -> str:
    """List the valid names, and suggest an instance type from the price list if one matches `name`."""
    valid_names = []
    for offer in offers:
        valid_names.append(offer.accelerator if offer.accelerators_per_node else CPU)
        valid_names.append(_offer_name(offer))
    if len(offers) > _MAX_LISTED_TYPES:
        valid_names = [name for name in valid_names if "/" not in name]
    remedy = f"choose from {', '.join(dict.fromkeys(valid_names))}"

    listed = [offer for offer in machines.current_offers() if offer.market == "on_demand" and _has_name(offer, name)]
    if not listed:
        return remedy

    # Prefer a cloud that the project already uses, then the lowest price.
    providers = {offer.provider for offer in offers}
    suggestion = min(listed, key=lambda offer: (offer.provider not in providers, offer.usd_per_hour))
    return f"add an instance type to `machines`, such as {machines.name_of(suggestion)}, or {remedy}"


def _has_name(offer: Offer, name: str) -> bool:
    without_region = f"{offer.provider}/{offer.instance_type}" if offer.market != "spot" else ""
    if name.lower() in (offer.node_type.lower(), machines.name_of(offer).lower(), without_region.lower()):
        return True
    if instance_types.matches(offer, name):
        return True
    if name.lower() == (offer.part_of or offer.machine_type).lower():
        return True
    if not offer.accelerators_per_node:
        return name.upper() == CPU
    return accelerators.is_called(offer.accelerator, name)


def _feasible_offers(
    member: str, offers: Sequence[Offer], share: float, replicas: int | None, profiles: Profiles, location: str
) -> list[Offer]:
    """Return the offers on which a replica with this share of a device can run.

    Raises:
        InvalidInput: There are none, because the model does not fit, has no timing, or runs only on CPUs.
    """
    profiled = [(offer, profile) for offer in offers if (profile := profiles.find(member, offer.accelerator))]
    feasible = [offer for offer, profile in profiled if _fits(profile, offer, share, replicas)]
    if feasible:
        return feasible

    names = ", ".join(offer.node_type for offer in offers)
    if profiled:
        offer, profile = profiled[0]
        if offer.accelerators_per_node and not holds_gpu_process(offer, share):
            rule = (
                f"needs {GPU_PROCESS_GIB:g} GiB of main memory per replica, but {share:g} of a GPU of "
                f"{offer.node_type} comes with {share * offer.memory_gib / offer.accelerators_per_node:.3g} GiB"
            )
            raise InvalidInput(Problem(location, rule, remedy="choose a larger instance type or share"))

        if offer.accelerators_per_node:
            room = f"{share:g} of a device"
            remedy = "choose a larger instance type or share, and check its quota"
        else:
            room = f"the {max(map(usable_gib, offers)):.3g} GiB beside the system reserve"
            remedy = "choose a larger instance type, and check its quota"

        rule = f"needs {profile.memory_gib:.3g} GiB per replica, which does not fit {room} of {names}"
        raise InvalidInput(Problem(location, rule, remedy=remedy))

    if _may_use_gpus(member, offers, profiles):
        remedy = (
            f"add one under `timings`, measure it with `{Command('plan', '--measure')}`, or remove the entry "
            f"for {member}"
        )
        raise InvalidInput(Problem(location, f"has no timing on {names}", remedy=remedy))

    remedy = f"write `{member}: {CPU}`"
    raise InvalidInput(Problem(location, f"runs only on CPUs, so it cannot use {names}", remedy=remedy))


def _fits(profile: Profile, offer: Offer, share: float, replicas: int | None) -> bool:
    """Return whether a share covers a model's memory, or a given number of replicas fits on one GPU without that."""
    if replicas and fits_only_colocated(profile, offer, share):
        return replicas * min_reservation(profile, offer, share) <= 1
    return fits_as_written(profile, offer, share)


def _offer_name(offer: Offer) -> str:
    """Return the name that selects an offer in `placement`."""
    return machines.name_of(offer) if offer.provider else offer.node_type


def plan_as_yaml(plan: Plan) -> str:
    """Return the lines of `coe.yaml` that pin a plan's cascade and placement.

    The first line is empty, so the text can be appended to a file that lacks a final newline.
    """
    lines = ["", "cascade:"]
    lines += [f"  - {_inline_yaml(entry)}" for entry in cascade_entries(plan.cascade.unmonitored)]

    if entries := _placement_entries(plan):
        lines.append("placement:")
        lines += [f"  {_inline_yaml(member)}: {_inline_yaml(entry)}" for member, entry in entries.items()]
    return "\n".join(lines) + "\n"


def _inline_yaml(value: object) -> str:
    # PyYAML ends a bare scalar with a document marker, so dump a list and remove its brackets.
    text = yaml.safe_dump([value], default_flow_style=True, sort_keys=False, width=math.inf)
    return text.strip()[1:-1]


def _placement_entries(plan: Plan) -> dict[str, Any]:
    """Return the value of `placement` that reproduces a plan's replicas."""
    by_model: dict[str, list[dict[str, Any]]] = {}
    for placement in plan.placements:
        if placement.api is not None:
            continue

        entry: dict[str, Any] = {"machine": _offer_name(plan.offer(placement.node_type))}
        if placement.on_vcpus:
            entry["device"] = CPU
        entry["replicas"] = placement.replicas
        if placement.share != 1:
            entry["share"] = placement.share
        entry["batch_size"] = placement.batch_size
        if placement.shared:
            entry["shared"] = True
        if placement.is_overflow:
            entry["overflow"] = True

        for member in placement.members:
            by_model.setdefault(member, []).append(entry)

    return {member: entries[0] if len(entries) == 1 else entries for member, entries in by_model.items()}
