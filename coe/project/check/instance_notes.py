"""Notes on a plan's instance types: cheaper ones that `machines` does not list, and CPUs without fast int8."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from coe.cost import machines
from coe.cost.catalog import Catalog
from coe.cost.estimate import VNNI_SPEEDUP
from coe.cost.instance_types import full_type, has_vnni
from coe.cost.money import dollars, monthly
from coe.errors import CoeError, Command
from coe.placement.corrections import corrected_profiles
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.branch_and_bound import solve_root
from coe.placement.solver.candidates import build_candidate
from coe.project.cache import digest
from coe.project.folder import showing
from coe.project.keys.placement_key import parse_placement
from coe.project.offers import allows_spot, catalog_of, is_cluster
from coe.project.stages.plans import Plans
from coe.project.stages.pricing import Hardware
from coe.types import FrozenModel, Offer, Plan, Profiles
from coe.types.notes import Note
from coe.types.provenance import timing_estimates

MIN_SAVING = 0.1
"""An unlisted instance type is named if it would save more than this fraction of the monthly cost."""
CHEAPER_TYPES_FILE = "cheaper-types.json"
_SHORTLIST_GAP = 0.02


class CheaperTypes(FrozenModel):
    """The instance types to add to `machines`, if any, and the monthly cost with them."""

    names: tuple[str, ...] = ()
    usd_per_month: float = 0.0

    def tip(self, plan: Plan) -> Note:
        """Return the advice to add them."""
        usd = monthly(plan).usd
        saved_usd = usd - self.usd_per_month
        return Note(
            "cheaper_instance_types",
            f"Add {' and '.join(self.names)} to `machines` to save an estimated {saved_usd / usd:.0%}: "
            f"{dollars(self.usd_per_month)} a month instead of {dollars(usd)}.",
            saved_usd=saved_usd,
        )


def find_cheaper_types(plans: Plans, plan: Plan, request: PlanRequest) -> CheaperTypes | None:
    """Return unlisted types of the project's clouds and regions that would save over `MIN_SAVING`, or else None."""
    project = plans.project
    has_fixed_replicas = any(pin.replicas for pin in request.pins)
    if request.is_hypothetical or has_fixed_replicas or is_cluster(project.file):
        return None

    unlisted = _unlisted_offers(request.prices.offers, catalog_of(project.file), spot=allows_spot(project.file))
    unlisted = list(request.account.apply(unlisted))
    if not unlisted:
        return None

    # An offer without a site would count as at the ingress, and its saving would ignore the link.
    if project.file.sites is not None:
        sites = {(offer.provider, offer.region): offer.site for offer in request.prices.offers}
        unlisted = [offer.model_copy(update={"site": sites[offer.provider, offer.region]}) for offer in unlisted]

    # The cascade with the cheapest calls may lack a suitable type so far.
    tiers = (plan.cascade.unmonitored.tiers, request.cascades[0].tiers)
    candidates = request.for_cascades(*(cascade for cascade in request.cascades if cascade.tiers in tiers))
    search = _TypeSearch(plans, plan, candidates.for_price_only())
    cheaper = project.cache.get_json(
        CHEAPER_TYPES_FILE,
        {"plan": plan.fingerprint(), "timings": digest(project.file.timings), "prices": digest(*unlisted)},
        CheaperTypes,
        lambda: search.run(unlisted),
    )
    return cheaper if cheaper.names else None


def _unlisted_offers(offers: Sequence[Offer], catalog: Catalog, *, spot: bool) -> list[Offer]:
    listed = [offer for offer in offers if not offer.for_routers]
    regions = {(offer.provider, offer.region) for offer in listed}
    names = {offer.node_type for offer in listed}
    types = {(full_type(offer), offer.market) for offer in listed}

    candidates = filter(catalog.is_candidate, catalog.current())
    nearby = [offer for offer in candidates if (offer.provider, offer.region) in regions]
    allowed = [offer for offer in nearby if spot or offer.market != "spot"]
    return [
        offer for offer in allowed if offer.node_type not in names and (full_type(offer), offer.market) not in types
    ]


@dataclass(frozen=True)
class _TypeSearch:
    """Solves one placement over all unlisted types, and then plans in full with only those that it chose."""

    plans: Plans
    plan: Plan
    request: PlanRequest

    def run(self, unlisted: Sequence[Offer]) -> CheaperTypes:
        """Return the types to add. One is preferred to several."""
        max_usd = (1 - MIN_SAVING) * monthly(self.plan).usd
        try:
            with showing(self.plans.project, "looking for cheaper instance types"):
                chosen = self._shortlist(unlisted)
                for count in range(1, len(chosen) + 1):
                    usd = monthly(schedule(self._request_with(chosen[:count]))).usd
                    if usd < max_usd:
                        return CheaperTypes(names=tuple(map(machines.name_of, chosen[:count])), usd_per_month=usd)
        except CoeError:  # for example, `placement` becomes ambiguous; the project's own plan is unaffected
            return CheaperTypes()
        return CheaperTypes()

    def _shortlist(self, unlisted: Sequence[Offer]) -> list[Offer]:
        """Return the unlisted types of a cheap fleet for the peak, with the largest rent first."""
        # Disks and addresses would favor a few large nodes, which cannot shrink with the load.
        request = self._request_with(unlisted).for_lowest_rent().within_budget(self.plan.cost.usd_per_hour_allocation)

        # A plan beyond the latency bound may have rivals that only a simulation accepts.
        if self.plan.backlog_s:
            best = cheapest_fleet(replace(request, effort=Effort.QUICK)).best
            nodes = {} if best is None else best.solution.nodes
        else:
            nodes = _promising_nodes(request)

        chosen = [offer for offer in unlisted if offer.node_type in nodes]
        return sorted(chosen, key=lambda offer: nodes[offer.node_type] * offer.usd_per_hour, reverse=True)

    def _request_with(self, added: Sequence[Offer]) -> PlanRequest:
        """Return the project's request with more instance types, and the models' profiles on them."""
        offers = {offer.node_type: offer for offer in (*self.request.prices.offers, *added)}
        prices = self.request.prices.model_copy(update={"offers": tuple(offers.values())})

        timings = self.plans.timings
        hardware = Hardware(prices, profiled=machines.with_reference_cpu(prices))
        estimates = replace(timings.node_profiles(), hardware=hardware).merge()
        by_device = {(p.member, p.accelerator): p for p in (*estimates, *timings.uncorrected_profiles().profiles)}
        profiles = corrected_profiles(Profiles(profiles=tuple(by_device.values())), timings.applied_timings())

        pins = parse_placement(self.plans.project.file.placement, prices, profiles, "placement")
        return replace(self.request, prices=prices, profiles=profiles, pins=pins)


def _promising_nodes(request: PlanRequest) -> Mapping[str, int]:
    """Return the nodes that the solver's first step chooses. Solving a whole cloud exactly would take much longer."""
    candidates = (build_candidate(cascade, request) for cascade in request.cascades)
    problems = (problem for candidate in candidates for problem in (candidate.problem, *candidate.other_clusters))
    roots = filter(None, (solve_root(replace(problem, gap=_SHORTLIST_GAP)) for problem in problems))

    cheapest = min(roots, key=lambda root: root.bound_usd_per_hour, default=None)
    return {} if cheapest is None else cheapest.nodes


def int8_notes(plans: Plans, plan: Plan) -> Iterator[Note]:
    """Yield a note for each int8 model that was timed on a CPU whose instructions may differ from the planned one's."""
    cpu_times = plans.timings.node_profiles().cpu_times
    for placement, member in ((p, member) for p in plan.placements for member in p.members):
        times = cpu_times.get(member)
        if times is None or times.used_vnni is None:
            continue

        offer = plan.offer(placement.node_type)
        is_estimated = placement.deployment in timing_estimates(plan.profile_origins)
        runs_on_gpu = plan.device(placement).accelerators_per_node > 0
        if runs_on_gpu or not is_estimated or offer.market == "simulated" or machines.is_part_of_here(offer):
            continue

        model = f"{member} computes in int8, and was timed"
        measure = f"To measure it: {Command('plan', '--measure', 'ADDRESS')}"
        slowdown = f"{VNNI_SPEEDUP:g} times slower"
        if times.used_vnni and has_vnni(offer) is False:
            yield Note(
                "vnni_missing",
                f"{model} with VNNI, which {offer.node_type} lacks. It is assumed to be {slowdown} there. {measure}",
            )
        elif times.used_vnni and has_vnni(offer) is None:
            yield Note(
                "vnni_unknown",
                f"{model} with VNNI. If {offer.node_type} lacks that, it is about {slowdown} than planned. {measure}",
            )
