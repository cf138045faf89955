"""The `machines` of a project, with their prices, and warnings about those that are probably not meant."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from coe.cost import accelerators, instance_types, machines
from coe.cost.account import Account, parse_quotas
from coe.cost.catalog import Catalog, bundled_catalog, discount_of
from coe.cost.instance_types import full_type
from coe.cost.machine_entries import has_unsourced_price
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.own_machines import GpuGroup
from coe.cost.pods import pod_offer
from coe.cost.price_list import name_of
from coe.errors import InvalidInput, Problem
from coe.io.storage.parsing import flow_yaml
from coe.members.devices import local_hardware
from coe.members.devices.occupancy import occupied_gpus
from coe.project.file import ProjectFile
from coe.project.sites import unlinked_site_warnings
from coe.serving.cluster.local_cluster import default_address
from coe.types import Offer, Prices
from coe.types.notes import Note, with_code

_MAX_PRICE_RATIO = 2.0
_MIN_PRICE_RATIO = {"on_demand": 0.25, "reserved": 0.25, "spot": 0.05}
"""The plausible multiples of the on-demand list price. Regions and commitments stay within them."""


def offers_of(
    file: ProjectFile,
    where: str,
    address: str | None = None,
    *,
    uses_gpu: Callable[[GpuGroup], bool] | None = None,
    by_label: bool = False,
) -> Prices:
    """Return the instance types that a project may use.

    Args:
        file: The project's `coe.yaml`.
        where: Its path, for messages.
        address: The Ray cluster of ``machines: cluster``.
        uses_gpu: Selects the GPU types of ``machines: here``. The default is all.
        by_label: Whether replicas select a cluster's nodes only by our label, as a gateway's servers do.
    """
    prices = _on_account(_listed_offers(file, where, address, uses_gpu, by_label), file, where)
    try:
        return prices if file.sites is None else file.sites.locate(prices)
    except InvalidInput as error:
        raise InvalidInput(replace(p, where=f"{where}: {p.where}") for p in error.problems) from None


def account_of(file: ProjectFile, offers: Sequence[Offer]) -> Account:
    """Return a project's quotas and its own prices of disks and addresses, given the offers of its `machines`."""
    quotas = parse_quotas(file.quotas, offers, catalog_of(file).offers()) if file.quotas else ()
    return Account(quotas, {} if machines.is_here(file.machines) else file.service.billing.usd_per_month)


def _on_account(prices: Prices, file: ProjectFile, where: str) -> Prices:
    try:
        account = account_of(file, prices.offers)
    except InvalidInput as error:
        raise InvalidInput(replace(p, where=f"{where}: {p.where}") for p in error.problems) from None
    return prices.model_copy(update={"offers": account.apply(prices.offers)})


def _listed_offers(
    file: ProjectFile, where: str, address: str | None, uses_gpu: Callable[[GpuGroup], bool] | None, by_label: bool
) -> Prices:
    try:
        catalog = catalog_of(file)
        if (types := _cluster_types(file.machines)) is not None:
            from coe.serving.cluster.service import offers_of_cluster  # imports Ray

            named = machines.offers(types, catalog=catalog).offers if types else ()
            named = tuple(offer for offer in named if not offer.for_routers)
            cluster = address or default_address() or "auto"
            nodes = offers_of_cluster(cluster, named, autoscales=file.service.scaling is not None, by_label=by_label)
            return nodes if file.prices is None else _at_own_prices(nodes, named, catalog)
        if machines.is_here(file.machines):
            return Prices(offers=machines.offers_here(file.machines[0], local_hardware.hardware(), uses_gpu=uses_gpu))
        if entries := [*file.machines, *_only_placed(file, catalog)]:
            return machines.offers(entries, routers=router_count(file), spot=allows_spot(file), catalog=catalog)
    except InvalidInput as error:
        raise InvalidInput(replace(p, where=f"{where}: {p.where}") for p in error.problems) from None
    remedy = "write `machines: aws`, a list such as `machines: [aws/c7i.xlarge, aws/g6.xlarge]`, or `machines: here`"
    raise InvalidInput(Problem(f"{where}: machines", "is missing", remedy=remedy))


def catalog_of(file: ProjectFile) -> Catalog:
    """Return the instance types that a project can name, at its own prices."""
    return bundled_catalog() if file.prices is None else file.prices.catalog()


def router_count(file: ProjectFile) -> int:
    """Return the number of routers that a project needs at least."""
    return 2 if file.promise is not None and file.promise.survive_node_loss else 1


def allows_spot(file: ProjectFile) -> bool:
    """Return whether some of the load may run on spot instances."""
    return file.promise is not None and file.promise.spot > 0


def named_offers(file: ProjectFile, prices: Prices) -> list[Offer]:
    """Return the offers that `coe.yaml` names one by one, and that a cluster's nodes may therefore be.

    A cloud or a pattern says what may be rented, not what is running. Ray cannot tell most of its types apart.
    """
    offers = [offer for offer in prices.offers if offer.pod or not offer.for_routers]
    catalog = catalog_of(file)
    if is_cluster(file) or not any(machines.is_pattern(entry, catalog) for entry in file.machines):
        return offers

    entries = [entry for entry in file.machines if not machines.is_pattern(entry, catalog)]
    named = machines.offers(entries, catalog=catalog).offers if entries else ()
    names = {(offer.node_type, offer.region) for offer in named if not offer.for_routers}
    return [offer for offer in offers if (offer.node_type, offer.region) in names]


def offer_warnings(file: ProjectFile, available: Sequence[Offer], planned: Sequence[Offer]) -> Iterator[Note]:
    """Yield warnings about planned GPUs that are not free, retired types, doubtful prices and unused keys."""
    catalog = catalog_of(file)
    yield from doubtful_price_notes(available, catalog)
    yield from with_code("setting_unused", unused_key_warnings(file, [*available, *planned], catalog))
    yield from with_code("sites_unlinked", unlinked_site_warnings(file.sites, available))

    if machines.is_here(file.machines):
        planned_types = {offer.accelerator for offer in planned}
        device_ids = {gpu.device_id for gpu in local_hardware.visible_gpus() if gpu.accelerator in planned_types}
        for gpu in occupied_gpus() if device_ids else ():
            if gpu.device_id in device_ids:
                yield Note(
                    "gpu_occupied", f"{gpu.text}. The plan counts on it, so replicas may fail there: {gpu.remedy}."
                )

    if not is_cluster(file):
        for offer in filter(instance_types.is_retired, planned):
            yield Note(
                "retired_instance_type",
                f"{machines.name_of(offer)} is retired, so new nodes cannot be launched. To choose among current "
                f"types, write `machines: {(offer.provider or '').lower()}`.",
            )
        for offer in filter(instance_types.lacks_on_demand_nodes, planned):
            yield Note(
                "spot_only_instance_type",
                f"{machines.name_of(offer)} exists only as a Spot or Flex-start VM, so it cannot be launched on "
                f"demand. Choose another type, or {machines.spot_remedy(offer, catalog)} and set `promise.spot`.",
            )

    if allows_spot(file) and planned and all(offer.market != "spot" for offer in available):
        remedy = "remove it"
        if rented := [offer for offer in planned if offer.market == "on_demand"]:
            remedy = machines.spot_remedy(max(rented, key=lambda offer: offer.usd_per_hour), catalog)
        yield Note("spot_unused", f"`spot` has no effect, because nothing in `machines` has a spot price: {remedy}.")

    spot = [offer for offer in available if offer.market == "spot" and offer.quota != 0]
    if spot and not allows_spot(file) and all(offer.market != "spot" for offer in planned):
        yield Note(
            "setting_unused",
            f"Spot instances such as {machines.name_of(spot[0])} are not used, because `promise.spot` is 0. "
            "Add the share of the load that may run on them to `promise`, as in `spot: 50%`.",
        )


def is_cluster(file: ProjectFile) -> bool:
    """Return whether `machines` stands for the nodes of a running Ray cluster."""
    return _cluster_types(file.machines) is not None


def offer_here(node_type: str, vcpus: int, usd_per_hour: float, source: str, date: str) -> Offer:
    """A part of this machine."""
    return Offer(
        node_type=node_type,
        accelerator="CPU-here",
        accelerators_per_node=0,
        vcpus=vcpus,
        memory_gib=1,
        usd_per_hour=usd_per_hour,
        market="owned",
        source=source,
        date=date,
    )


def gateway_offers(file: ProjectFile, where: str) -> Prices:
    """Return the instance types for LLM servers, with a CPU-only one for the gateway, which needs its own node."""
    prices = offers_of(file, where, by_label=True)
    if is_cluster(file):
        return prices

    try:
        prices = machines.with_cpu_nodes(prices, router_count(file), catalog_of(file))
    except InvalidInput as error:
        raise InvalidInput(replace(p, where=f"{where}: {p.where}") for p in error.problems) from None
    return _on_account(prices, file, where)


def local_offer(file: ProjectFile) -> Offer:
    """Return this machine as a single node, with its first GPU type that has a datasheet.

    Its price is the one that `machines` gives for ``here``, or else that of a similar instance type.
    """
    entry = file.machines[0] if machines.is_here(file.machines) else machines.HERE
    hardware = local_hardware.hardware()
    first = next((gpus for gpus in machines.gpus_here(entry, hardware) if accelerators.find(gpus.accelerator)), None)
    return machines.offers_here(entry, hardware, uses_gpu=lambda gpus: gpus == first)[0]


def _cluster_types(entries: Sequence[machines.Entry]) -> Sequence[machines.Entry] | None:
    """The instance types of ``{cluster: [...]}``, none for a plain ``cluster``; None for all other `machines`."""
    if len(entries) != 1 or (entries[0] != machines.CLUSTER and [*entries[0]] != [machines.CLUSTER]):
        return None
    types = [] if isinstance(entries[0], str) else entries[0][machines.CLUSTER]
    if not isinstance(types, list | tuple) or not all(isinstance(each, str | dict) for each in types):
        remedy = "write `machines: {cluster: [aws/g6.xlarge, aws/m6i.large]}`"
        raise InvalidInput(Problem("machines.cluster", "must be a list of instance types", repr(types), remedy))
    return types


def _at_own_prices(nodes: Prices, named: Sequence[Offer], catalog: Catalog) -> Prices:
    """Reprice the types that a cluster's labels name. Those that `machines` names have their prices already."""
    named_types = {offer.node_type for offer in named}

    offers = []
    for offer in nodes.offers:
        if offer.machine_type not in named_types:
            listed = machines.offers([machines.name_of(offer)], catalog=catalog).offers[0]
            if (pod := offer.pod) is not None:
                gpus = offer.accelerators_per_node
                listed = pod_offer(listed, offer.node_type, gpus, pod.cpus, offer.memory_gib, pod.share)
            offer = listed.model_copy(update={"quota": offer.quota})
        offers.append(offer)
    return Prices(offers=tuple(offers))


def _only_placed(file: ProjectFile, catalog: Catalog) -> list[str]:
    """The instance types of the price list that `placement` names and `machines` does not."""
    named = {str(name).lower() for entry in file.machines for name in ([entry] if isinstance(entry, str) else entry)}
    if not file.placement or named & {machines.HERE, machines.LAPTOP}:
        return []

    patterns = [entry for entry in file.machines if machines.is_pattern(entry, catalog)]
    selected = machines.offers(patterns, spot=allows_spot(file), catalog=catalog).offers if patterns else ()
    present = [offer for name in named for offer in catalog.in_any_region(name)]
    present += [offer for offer in selected if not offer.for_routers]
    present_names = set(map(machines.name_of, present))

    placed = [name for places in file.placement.values() for place in places for name in place.machine]
    listed = [offer for name in placed if "/" in name for offer in catalog.in_any_region(name)]
    listed_names = dict.fromkeys(map(machines.name_of, listed))
    return [name for name in listed_names if name not in present_names]


def doubtful_price_notes(available: Sequence[Offer], catalog: Catalog) -> Iterator[Note]:
    """Yield a warning for each own price that is far from the list's."""
    for offer in filter(has_unsourced_price, available):
        list_usd = _list_usd_per_hour(offer, catalog)
        if list_usd and offer.market in _MIN_PRICE_RATIO and not _is_plausible(offer, offer.usd_per_hour / list_usd):
            yield Note("price_far_from_list", _describe_far_price(offer, list_usd))


def unused_key_warnings(file: ProjectFile, offers: Sequence[Offer], catalog: Catalog) -> Iterator[str]:
    """Name each quota, price list, discount and link that applies to none of a project's instance types."""
    applied = {quota.family for offer in offers for quota in offer.family_quotas}
    for family in file.quotas:
        if family not in applied:
            yield (
                f"`quotas.{family}` has no effect, because it covers nothing in `machines`. "
                "Check its cloud and whether it is for spot instances, or remove it."
            )

    if file.sites is not None:
        for site in sorted(file.sites.links.keys() - {offer.site for offer in offers}):
            yield f"`sites.links.{site}` has no effect. Add `site: {site}` to an entry of `machines`, or remove it."

    if file.prices is None:
        return

    if file.prices.file and not any(catalog.imported_regions(offer.provider) for offer in offers):
        yield f"`prices` has no effect on `machines`, because {file.prices.file} has none of their clouds."

    discounted = {(offer.provider or "").lower() for offer in offers if discount_of(offer)}
    if isinstance(discount := file.prices.discount, dict):
        unused = [f"discount.{cloud}" for cloud, share in discount.items() if share and cloud not in discounted]
    else:
        unused = ["discount"] if discount and not discounted else []

    for key in unused:
        yield (
            f"`prices.{key}` has no effect on `machines`, because it covers none of their list prices. "
            "A price that you write there must include the discount."
        )


def _list_usd_per_hour(offer: Offer, catalog: Catalog) -> float | None:
    """Return the on-demand list price of an offer's hardware, or None if the list lacks it."""
    for listed in catalog.offers():
        if listed.market == "on_demand" and _hardware(listed) == _hardware(offer):
            return listed.usd_per_hour / (1 - discount_of(listed))
    return None


def _hardware(offer: Offer) -> tuple[str, str, int]:
    return full_type(offer), offer.accelerator, offer.accelerators_per_node


def _is_plausible(offer: Offer, ratio: float) -> bool:
    return _MIN_PRICE_RATIO[offer.market] <= ratio <= _MAX_PRICE_RATIO


def _describe_far_price(offer: Offer, list_usd: float) -> str:
    name = name_of(offer)
    usd = offer.usd_per_hour

    if _is_plausible(offer, usd / HOURS_PER_MONTH / list_usd):
        guess = f"If that is per month, write `{flow_yaml({name: round(usd / HOURS_PER_MONTH, 4)})}`."
    elif usd >= 1 and usd == int(usd):
        guess = f"For a number of nodes, write `{flow_yaml({name: {'quota': int(usd)}})}`."
    else:
        guess = "It must be the price of a whole node."

    return (
        f"`machines` prices {name} at ${usd:,g} per hour, but its on-demand list price is ${list_usd:.4g}. {guess} "
        f"To confirm it, give the entry a source, as in `{flow_yaml({'usd_per_hour': usd, 'source': 'contract'})}`."
    )
