"""Machines by name: ``aws/g6.xlarge`` stands for its vCPUs, memory, accelerator and dated list price.

The list ships with the package (`prices.json`, an ordinary price list), and each price has its date. `coe import prices latest`
fetches newer ones. Each entry of ``machines`` is one of:

    aws                                                   every current instance type of a cloud that is in the list
    aws/g6.*                                              those that match a pattern
    {aws/p*: {quota: 0}}                                  the same, with a quota for each; the most specific entry wins
    {aws/g6.xlarge-spot: 0.35}                            a spot instance at your price
    aws/g6.xlarge                                         hardware and price from the list
    {aws/g6.xlarge: 0.55}                                 the hardware from the list, your own price in dollars per hour
    {aws/g6.xlarge: {usd_per_hour: 0.55, quota: 4}}       any key of an offer, here at most four such machines
    {aws/g6.xlarge: {usd_per_hour: 1.01, region: eu-central-1}}        in another region, also beside the same one here
    {my-box: {vcpus: 16, memory_gib: 64, accelerator: RTX-4090, usd_per_hour: 0.35}}        a machine that is in no list
    {my-box: {vcpus: 16, memory_gib: 64, accelerators: {T4: 1, L4: 2}, usd_per_hour: 0.90}}     one with several GPU types
    here                                                  this machine alone, priced like one that can be rented
    {cluster: [aws/g6.xlarge, aws/m6i.large]}             the nodes of a running Ray cluster, which are of these types
    laptop                                                the simulated fleet of `laptop.yaml`
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

import yaml

from coe.cost import accelerators, instance_types, own_machines
from coe.cost.instance_types import SPOT_SUFFIX, canonical_name
from coe.cost.own_machines import GpuGroup
from coe.cost.rentals import checked
from coe.errors import InvalidInput, Problem, similar_names
from coe.storage import files
from coe.storage.parsing import flow_yaml
from coe.types import Fleet, Offer, Prices
from coe.types.base import NAME
from coe.types.hardware import OWN_PRICE

Entry = str | Mapping[str, Any]

HERE = "here"
MODELS_HERE = "this-machine"
"""The node type of this machine if it stands in for the planned instance types."""
LAPTOP = "laptop"
CLUSTER = "cluster"
ROUTER_VCPUS = 2

PRICE_LIST = Path(__file__).with_name("prices.json")
OWN_PRICES = "prices.json"
"""The user's own list, which `coe import prices latest` writes."""
_DATED_OWN_PRICE = "your price"
_SHOWN = 3
_HARDWARE_KEYS = frozenset({"vcpus", "memory_gib", *own_machines.GPU_KEYS})
_MEMORY_TOLERANCE = 0.9
"""A machine sold with 16 GiB reports a little less."""
_GCP_GBIT_PER_VCPU = 2.0
_GCP_MAX_GBIT = 16.0
"""A low estimate of Google Cloud's egress limits. Its large machine types have more."""


@dataclass(frozen=True)
class Hardware:
    """The hardware of a machine.

    Attributes:
        vcpus: The number of vCPUs.
        memory_gib: The host's memory.
        accelerator: The first GPU type; empty without a GPU.
        accelerators: The number of GPUs of that type.
        gpus: All GPUs, by type. It may be omitted for a machine with one type from `coe.cost.accelerators`.
    """

    vcpus: int
    memory_gib: float
    accelerator: str = ""
    accelerators: int = 0
    gpus: tuple[GpuGroup, ...] = ()


@cache
def price_list() -> Prices:
    """Machines and hosted models with their latest dated prices: those that ship, and newer ones that this user has fetched."""
    shipped = files.read_prices(PRICE_LIST)
    own = files.of_user(OWN_PRICES)
    return newest_prices(shipped, files.read_prices(own)) if own.exists() else shipped


def newest_prices(first: Prices, second: Prices) -> Prices:
    """The newer price of everything in two lists; of two from one day, the second."""
    offers = {(offer.provider, offer.region, offer.node_type): offer for offer in first.offers}
    for offer in second.offers:
        key = (offer.provider, offer.region, offer.node_type)
        if key not in offers or offer.date >= offers[key].date:
            offers[key] = offer
    apis = {(api.provider, api.model): api for api in first.apis}
    for api in second.apis:
        if (api.provider, api.model) not in apis or api.date >= apis[api.provider, api.model].date:
            apis[api.provider, api.model] = api
    return Prices(offers=tuple(offers.values()), apis=tuple(apis.values()))


@cache
def laptop() -> Fleet:
    """Ten simulated machines that fit on two cores: to try a plan out, and for the demo."""
    return files.read(PRICE_LIST.with_name("laptop.yaml"), Fleet)


def bandwidth_gbit_per_s(offer: Offer) -> float | None:
    """Return the bandwidth that a node sustains in each direction, or None if it is unknown."""
    if offer.network_gbit_per_s is not None:
        return offer.network_gbit_per_s

    cloud, _, instance_type = instance_types.full_type(offer).partition("/")
    if cloud == "aws":
        family, _, size = instance_type.partition(".")
        return _aws_bandwidths().get(family, {}).get(size)
    if cloud == "gcp":
        return min(_GCP_GBIT_PER_VCPU * offer.vcpus, _GCP_MAX_GBIT)
    return None


@cache
def _aws_bandwidths() -> Mapping[str, Mapping[str, float]]:
    return dict(yaml.safe_load(files.read_text(PRICE_LIST.with_name("aws_bandwidth.yaml"))))


def offers(
    machines: Sequence[Entry],
    *,
    here: Callable[[], Hardware] | None = None,
    day: str | None = None,
    routers: int = 1,
    spot: bool = False,
) -> Prices:
    """Look up the hardware and prices of instance types.

    Args:
        machines: Entries as under the `machines` key of coe.yaml: a name such as ``"aws/g6.xlarge"``, a cloud such as
            ``"aws"``, a pattern such as ``"aws/g6.*"``, or a mapping from a name to its price in US dollars per hour or
            to the fields of an offer. The docstring of `coe.cost.machines` lists all forms.
        here: A function that returns the local hardware. It is called only for the entry ``here``.
        day: The date (YYYY-MM-DD) to record for prices that you supply. By default they are shown without a date, and
            record that of the newest price in the built-in list.
        routers: The number of routers, each on a different node. Routers share the listed instance types with the
            models. A small CPU instance type is added for them only if all listed types are spot instances or have a
            smaller quota.
        spot: Whether clouds and patterns include spot instances. A pattern that ends in ``spot`` always does.

    Returns:
        A `Prices` with the offers in the given order, except that those of clouds and patterns come last. A machine
        with several GPU types has one offer per type.

    Raises:
        InvalidInput: If entries are invalid or unknown. The error lists all of them, and suggests similar names.

    Examples:
        >>> prices = coe.machines(["aws/c7i.xlarge", {"aws/g6.xlarge": 0.55}])      # the second at your own price
        >>> [offer.usd_per_hour for offer in prices.offers][:2]
        [0.1785, 0.55]
    """
    entries = [_split(entry, f"machines[{number}]") for number, entry in enumerate(machines)]
    alone = next((name for name, _, _ in entries if name in (HERE, LAPTOP, CLUSTER)), None)
    if alone and len(entries) > 1:
        rule = f"'{alone}' cannot be combined with other entries"
        raise InvalidInput(
            Problem("machines", rule, remedy=f"write `machines: {alone}`, or list instance types to rent")
        )
    if alone == LAPTOP:
        return laptop().prices
    if alone == HERE and here is not None:
        return Prices(offers=offers_here(machines[0], here(), day=day))
    problems: list[Problem] = []
    found: list[Offer] = []
    selections: list[list[Offer]] = []
    for name, given, where in entries:
        try:
            if is_pattern({name: given}):
                selections.append(_pattern_offers(name, given, where, spot=spot))
            else:
                found += _entry_offers(name, given, where, day)
        except InvalidInput as error:
            problems += error.problems
    found = _with_selections(found, selections)
    problems += [
        Problem("machines", f"'{offer.node_type}' is listed twice", remedy="keep one of them")
        for number, offer in enumerate(found)
        if offer.node_type in {o.node_type for o in found[:number]}
    ]
    if not problems and not found:
        problems.append(
            Problem("machines", "must list at least one instance type", remedy="for example aws/c7i.xlarge")
        )
    if problems:
        raise InvalidInput(problems)
    return Prices(offers=_add_router_types(found, routers, can_share=True))


def _price_origin(given: Mapping[str, Any], day: str | None) -> dict[str, Any]:
    """Return the source and the date of a price that the user gives. The source shows whether the date is theirs."""
    stated_day = given.get("date", day)
    if stated_day is not None:
        return {"source": given.get("source", _DATED_OWN_PRICE), "date": stated_day}

    source = f"{given['source']}, {OWN_PRICE}" if "source" in given else OWN_PRICE
    return {"source": source, "date": _newest_day()}


def _newest_day() -> str:
    return max(offer.date for offer in price_list().offers)


def _named_by_region(found: Sequence[Offer]) -> list[Offer]:
    """The offers, with its region in the name of each whose machine was named for another region before."""
    first = {offer.node_type: offer.region for offer in reversed(found)}
    return [
        _with_region_in_name(o) if o.region != first[o.node_type] and re.fullmatch(NAME, o.region) else o for o in found
    ]


def _with_region_in_name(offer: Offer) -> Offer:
    names = {
        "node_type": f"{offer.node_type}-{offer.region}",
        "instance_type": offer.instance_type or offer.node_type,
        "part_of": offer.part_of and f"{offer.part_of}-{offer.region}",
    }
    return offer.model_copy(update=names)


def is_here(machines: Sequence[Entry]) -> bool:
    """True where `machines` is this machine alone."""
    return len(machines) == 1 and (machines[0] == HERE or [*machines[0]] == [HERE])


def name_of(offer: Offer) -> str:
    """The name of an offer in ``machines``, such as aws/g6.xlarge."""
    return f"{(offer.provider or '').lower()}/{offer.node_type}"


@cache
def _listed() -> Mapping[str, Offer]:
    """Canonical name -> offer. Serverless machines cannot join a cluster and are left out."""
    rentable = (offer for offer in price_list().offers if offer.market != "serverless")
    return {canonical_name(name_of(offer)): _with_usable_memory(offer) for offer in rentable}


def find_listed(name: str) -> Offer | None:
    """Return the offer in the price list with this name, in any spelling. The cloud may be omitted."""
    if "/" in name:
        return _listed().get(canonical_name(name))

    candidates = (_listed().get(canonical_name(f"{cloud}/{name}")) for cloud in _clouds())
    return next(filter(None, candidates), None)


def current_offers() -> list[Offer]:
    """Return the offers in the price list that can still be rented as nodes."""
    return [offer for offer in _listed().values() if not instance_types.is_retired(offer)]


def _clouds() -> list[str]:
    return sorted({offer.provider.lower() for offer in _listed().values() if offer.provider})


def _with_usable_memory(offer: Offer) -> Offer:
    """The offer with no more GPU memory than the device has; lists that earlier releases imported have 16 GiB for a T4."""
    kind = accelerators.find(offer.accelerator)
    if kind is None or offer.accelerator_memory_gib <= kind.memory_gib:
        return offer
    return offer.model_copy(update={"accelerator_memory_gib": kind.memory_gib})


def _split(entry: Entry, where: str) -> tuple[str, Mapping[str, Any], str]:
    """An entry's name, the keys that the user gives for it, and its place for messages."""
    if isinstance(entry, str):
        return entry, {}, where
    if len(entry) != 1:
        entries = ", ".join(flow_yaml({name: given}) for name, given in entry.items()) or "{aws/g6.xlarge: 0.55}"
        remedy = f"write one instance type per entry, as in `machines: [{entries}]`"
        raise InvalidInput(Problem(where, "must be a name, or one name with its price", f"{dict(entry)}", remedy))
    name, given = next(iter(entry.items()))
    if isinstance(given, Mapping):
        return str(name), given, f"{where}.{name}"
    if isinstance(given, bool) or not isinstance(given, int | float):
        amount = re.fullmatch(r"\$? ?(\d*\.?\d+) ?(USD)? ?(/ ?h(our)?)?", str(given))
        remedy = f"write {flow_yaml({name: float(amount[1]) if amount else 0.55})}"
        raise InvalidInput(Problem(f"{where}.{name}", "must be a price in dollars per hour", repr(given), remedy))
    return str(name), {"usd_per_hour": given}, f"{where}.{name}"


def _entry_offers(name: str, given: Mapping[str, Any], where: str, day: str | None) -> list[Offer]:
    """Return the offers of one entry of `machines`. given: the keys that the user gives for it."""
    own_machines.refuse_unknown_keys(given, where)
    own_price = _price_origin(given, day) if "usd_per_hour" in given else {}

    is_described = not _HARDWARE_KEYS.isdisjoint(given)
    if is_described and "/" not in name:
        return own_machines.described_offers(name, {**given, **own_price}, where)

    listed = find_listed(name) or _unlisted_spot_offer(name, given, where)
    if listed is None:
        if not is_described:
            raise InvalidInput(_unknown(name, where))
        return _described_cloud_offers(name, {**given, **own_price}, where)

    if not own_price and listed.region not in ("all", region := given.get("region", listed.region)):
        remedy = f"give its price there: {{{name}: {{usd_per_hour: {listed.usd_per_hour:g}, region: {region}}}}}"
        rule = f"has a list price only for {listed.region}"
        raise InvalidInput(Problem(f"{where}.region", rule, str(region), remedy))

    problems: list[Problem] = []
    offer = checked(lambda: Offer.model_validate({**listed.model_dump(), **given, **own_price}), where, problems)
    if offer is None:
        raise InvalidInput(problems)
    return [offer]


def _unlisted_spot_offer(name: str, given: Mapping[str, Any], where: str) -> Offer | None:
    """Return the hardware of ``TYPE-spot`` if the price list has that type on demand only."""
    on_demand = find_listed(name.lower().removesuffix(SPOT_SUFFIX))
    if on_demand is None or on_demand.market != "on_demand":
        return None

    if "usd_per_hour" not in given:
        raise InvalidInput(Problem(where, "has no spot price in the price list", f"'{name}'", spot_remedy(on_demand)))
    return instance_types.as_spot(on_demand)


def spot_remedy(offer: Offer) -> str:
    """Return how to add a spot instance with the hardware of a rented offer to `machines`."""
    on_demand = find_listed(instance_types.full_type(offer))
    if on_demand is None:
        return "describe a spot instance in `machines`, with its price and `market: spot`"

    name = name_of(on_demand) + SPOT_SUFFIX
    example_usd = round(0.4 * offer.usd_per_hour, 3)
    if offer.region != on_demand.region:
        entry = flow_yaml({name: {"usd_per_hour": example_usd, "region": offer.region}})
        return f"add your price to `machines`, as in `{entry}`"
    if find_listed(name) is not None:
        return f"add `{name}` to `machines`"

    cloud = name.partition("/")[0]
    return (
        f"add your price to `machines`, as in `{flow_yaml({name: example_usd})}`, or import SkyPilot's catalog: "
        f"`coe import prices skypilot vms.csv --provider {cloud} --date YYYY-MM-DD --apply`"
    )


def _described_cloud_offers(name: str, keys: Mapping[str, Any], where: str) -> list[Offer]:
    """Return the offers of ``CLOUD/TYPE``, which the price list lacks. The region defaults to that of the list."""
    if "node_type" in keys:
        return own_machines.described_offers(name, keys, where)

    cloud, _, node_type = name.partition("/")
    defaults: dict[str, Any] = {"provider": cloud.lower(), "market": "on_demand"}
    if node_type.endswith(SPOT_SUFFIX):
        defaults |= {"market": "spot", "instance_type": node_type.removesuffix(SPOT_SUFFIX)}

    sibling = next((offer for offer in _listed().values() if instance_types.matches(offer, cloud)), None)
    if sibling is not None:
        defaults |= {"provider": sibling.provider, "region": sibling.region}
    return own_machines.described_offers(node_type, {**defaults, **keys}, where)


def _unknown(name: str, where: str) -> Problem:
    if name == CLUSTER:
        return Problem(where, "'cluster' needs a running Ray cluster", remedy="start one, or list instance types")
    if name == HERE:
        return Problem(
            where,
            "'here' cannot be resolved without the local hardware",
            remedy="pass the local hardware as the argument `here`",
        )

    names = [*map(name_of, current_offers()), *_clouds(), HERE, LAPTOP, CLUSTER]
    similar = similar_names(name, names, count=_SHOWN, cutoff=0.5)
    similar = similar or [known for known in names if name.lower() in known][:_SHOWN]

    example = f"{{{name}: {{vcpus: 8, memory_gib: 32, usd_per_hour: 0.40}}}}"
    remedy = f"describe a custom instance type: {example}, with `accelerator: L4` for a GPU"
    if similar:
        remedy = f"did you mean {' or '.join(similar)}? Otherwise, {remedy}"
    return Problem(where, "is not an instance type in the price list", f"'{name}'", remedy)


# --- Clouds and patterns ----------------------------------------------------------------------------------------------


def is_pattern(entry: Entry) -> bool:
    """Return whether an entry of `machines` is a cloud or a pattern, which leaves the choice to the planner."""
    name, given, _ = _split(entry, "machines")
    is_cloud = name.lower() in _clouds() and _HARDWARE_KEYS.isdisjoint(given)  # a server may be named like a cloud
    return is_cloud or instance_types.has_wildcard(name)


def _pattern_offers(pattern: str, given: Mapping[str, Any], where: str, *, spot: bool) -> list[Offer]:
    """Return the current offers that a cloud or a pattern selects."""
    own_machines.refuse_unknown_keys(given, where)

    allows_spot = spot or pattern.lower().endswith("spot")
    matching = [offer for offer in current_offers() if instance_types.matches(offer, pattern)]
    selected = [offer for offer in matching if allows_spot or offer.market != "spot"]
    if not selected:
        raise InvalidInput(_no_match(pattern, where))

    example = selected[0]
    for key, value in given.items():
        if key != "quota" and (key, value) != ("region", example.region):
            entry = flow_yaml({name_of(example): {"usd_per_hour": example.usd_per_hour, key: value}})
            remedy = f"list each instance type with its own price, as in `{entry}`"
            raise InvalidInput(Problem(f"{where}.{key}", "cannot be set for a cloud or a pattern", str(value), remedy))

    return [offer for listed in selected for offer in _entry_offers(name_of(listed), given, where, None)]


def _no_match(pattern: str, where: str) -> Problem:
    rule = "matches no current instance type in the price list"
    remedy = f"`coe import prices` lists the types of {', '.join(_clouds())}"

    on_demand_pattern = pattern.removesuffix(SPOT_SUFFIX)
    closest = next((offer for offer in _listed().values() if instance_types.matches(offer, on_demand_pattern)), None)
    if closest is not None and instance_types.is_retired(closest):
        remedy = f"{name_of(closest)} is retired; write its full name to use it anyway"
    elif closest is not None:
        remedy = spot_remedy(closest)
    return Problem(where, rule, f"'{pattern}'", remedy)


def _with_selections(named: Sequence[Offer], selections: Sequence[Sequence[Offer]]) -> list[Offer]:
    """Add the offers that patterns select. A name takes precedence over a pattern, and a narrow pattern over a wide."""
    merged = list(named)
    for selection in sorted(selections, key=len):
        present = {(offer.node_type, offer.region) for offer in merged}
        merged += [offer for offer in selection if (offer.node_type, offer.region) not in present]
    return _named_by_region(merged)


# --- Nodes for routers ------------------------------------------------------------------------------------------------


def with_cpu_nodes(prices: Prices, count: int = 1) -> Prices:
    """Add a small CPU-only instance type, marked `for_routers`, unless a suitable one that is as cheap is listed.

    Args:
        prices: The listed instance types. Those of ``here`` and ``laptop`` are returned unchanged.
        count: The number of nodes that the type's quota must allow.

    Raises:
        InvalidInput: If a region needs such a type, and the price list has none there.
    """
    if any(is_part_of_here(offer) or offer.market == "simulated" for offer in prices.offers):
        return prices
    return prices.model_copy(update={"offers": _add_router_types(prices.offers, count, can_share=False)})


def with_reference_cpu(prices: Prices, routers: int = 1) -> Prices:
    """Add a CPU-only type on which to estimate the cost of models that run on none of the listed types.

    The search needs a cost for every model, and `coe check` reports what such a type would save. Plans never use it.
    """
    if is_part_of_here(prices.offers[0]) and prices.offers[0].accelerators_per_node:
        cpu = own_machines.without_gpus(own_machines.whole_machine(prices.offers))
        cpu = cpu.model_copy(update={"node_type": f"{HERE}-CPU"})
    else:
        try:
            return with_cpu_nodes(prices, routers)
        except InvalidInput:  # for an estimate, the price of another region will do
            cpu = _cheapest_cpu_type(prices.offers, {offer.node_type for offer in prices.offers})
    return prices.model_copy(update={"offers": (*prices.offers, cpu)})


def _add_router_types(listed: Sequence[Offer], routers: int, *, can_share: bool) -> tuple[Offer, ...]:
    """Return the offers with a type for the routers in each region that lacks one, since a cluster has one region.

    can_share: whether a router can run beside models, on any type of node.
    """
    offers = list(listed)
    for place in dict.fromkeys((o.provider, o.region) for o in listed if o.provider) or [(None, "")]:
        regional = [o for o in listed if not o.provider or (o.provider, o.region) == place]
        if can_share and any(_can_run_routers(offer, routers) for offer in regional):
            continue
        present = {(o.node_type, o.region) for o in offers}
        offers += [o for o in _with_router(regional, routers) if (o.node_type, o.region) not in present]
    return tuple(_named_by_region(offers))


def _can_run_routers(offer: Offer, routers: int) -> bool:
    return offer.market not in ("spot", "serverless") and (offer.quota is None or offer.quota >= routers)


def _cheapest_cpu_type(listed: Sequence[Offer], excluded: Collection[str]) -> Offer:
    """Return the cheapest on-demand type that can run a router, preferably from the provider of the listed types."""
    plain = [
        o
        for o in _listed().values()
        if not o.accelerators_per_node
        and o.market == "on_demand"
        and o.vcpus >= ROUTER_VCPUS
        and o.node_type not in excluded
    ]
    provider = next((o.provider for o in listed if o.provider), "aws")
    return min(plain, key=lambda o: (o.provider != provider, o.usd_per_hour))


def _with_router(found: Sequence[Offer], routers: int) -> tuple[Offer, ...]:
    """The offers, and the cheapest plain machine of the same provider for the routers alone, unless a machine that suits them
    is as cheap.

    None is added to machines of other regions than the list has: one cluster cannot span both.
    """
    suited = [o for o in found if not o.accelerators_per_node and _can_run_routers(o, routers)]
    small = _cheapest_cpu_type(found, {o.node_type for o in found} - {o.node_type for o in suited})
    if any(o.usd_per_hour <= small.usd_per_hour or o.node_type == small.node_type for o in suited):
        return tuple(found)
    regions = [o.region for o in found if o.provider == small.provider]
    if regions and small.region not in regions:
        if not suited:
            rule = f"the router needs an on-demand, CPU-only instance type in {regions[0]}"
            remedy = (
                f"add one with its price in that region: {{{name_of(small)}: {{usd_per_hour: 0.10, region: "
                f"{regions[0]}}}}}"
            )
            raise InvalidInput(Problem("machines", rule, remedy=remedy))
        return tuple(found)
    return (*found, small.model_copy(update={"for_routers": True}))


# --- This machine -----------------------------------------------------------------------------------------------------


def is_part_of_here(offer: Offer) -> bool:
    """Return whether an offer is this machine, or one of its parts."""
    return HERE in (offer.node_type, offer.part_of)


def gpus_here(entry: Entry, hardware: Hardware) -> list[GpuGroup]:
    """Return the GPUs of this machine: those that the entry ``here`` describes, or else the detected ones."""
    _, given, where = _split(entry, "machines[0]")
    if given.keys() & {"accelerator", "accelerators"}:
        return own_machines.described_gpus(given, where)

    gpus = list(hardware.gpus)
    if not gpus and hardware.accelerators:
        datasheet = accelerators.accelerator(hardware.accelerator, where=HERE)
        gpus = [GpuGroup(datasheet.name, hardware.accelerators, datasheet.memory_gib)]

    stated_gib = own_machines.gpu_memory_gib(given.get("accelerator_memory_gib"), f"{where}.accelerator_memory_gib")
    max_count = own_machines.gpu_count(given.get("accelerators_per_node", 1024), f"{where}.accelerators_per_node")
    return [
        replace(group, count=min(group.count, max_count), memory_gib=stated_gib or group.memory_gib)
        for group in gpus
        if max_count
    ]


def offers_here(
    entry: Entry, hardware: Hardware, *, uses_gpu: Callable[[GpuGroup], bool] | None = None, day: str | None = None
) -> tuple[Offer, ...]:
    """Return this machine as one offer named ``here``, or as one part per GPU type if it has several.

    Args:
        entry: The entry ``here`` of `machines`, with its price or keys.
        hardware: The detected hardware.
        uses_gpu: Selects the GPU types to include. The default is all.
        day: The date to record for a price in `entry`.

    Raises:
        InvalidInput: If a key is invalid, or the price or the memory of a GPU is neither known nor given.
    """
    _, given, where = _split(entry, "machines[0]")
    own_machines.refuse_unknown_keys(given, where)

    gpus = [group for group in gpus_here(entry, hardware) if uses_gpu is None or uses_gpu(group)]
    for group in gpus:
        if not group.memory_gib:
            rule = f"nvidia-smi does not report the memory of the {group.accelerator}"
            remedy = "give it in GiB: {here: {usd_per_hour: 0.40, accelerator_memory_gib: 96}}"
            raise InvalidInput(Problem("machines: here", rule, remedy=remedy))

    detected = {"vcpus": hardware.vcpus, "memory_gib": hardware.memory_gib}
    keys = {**detected, "usd_per_hour": 0.0, **given, **_price_origin(given, day), "node_type": HERE, "quota": 1}
    host = own_machines.host_offer(HERE, keys, where)
    parts = own_machines.split_by_gpu_type(host, gpus)
    return tuple(parts if "usd_per_hour" in given else map(_priced_like_a_rental, parts))


def _priced_like_a_rental(offer: Offer) -> Offer:
    """Return the offer at the price of the cheapest instance type that has at least its hardware."""
    sufficient = [
        o
        for o in _listed().values()
        if o.market == "on_demand"
        and o.vcpus >= offer.vcpus
        and o.memory_gib >= _MEMORY_TOLERANCE * offer.memory_gib
        and o.accelerators_per_node >= offer.accelerators_per_node
        and (not offer.accelerators_per_node or o.accelerator == offer.accelerator)
    ]
    if not sufficient:
        gpus = f"{offer.accelerators_per_node} x {offer.accelerator}" if offer.accelerators_per_node else ""
        rule = "matches no instance type in the price list, so its price is unknown"
        raise InvalidInput(Problem("machines: here", rule, gpus, "give its cost per hour: {here: 0.40}"))

    like = min(sufficient, key=lambda o: (o.usd_per_hour, o.node_type))
    source = f"this machine, priced like {name_of(like)}: {like.source}"
    return offer.model_copy(
        update={"usd_per_hour": like.usd_per_hour, "is_priced_by_analogy": True, "date": like.date, "source": source}
    )
