"""The stage that finds the cheapest placement of a project's certified cascades. Plans are cached in `.coe`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from coe.errors import Command, Infeasible
from coe.planner.candidates import PlanningInputs
from coe.planner.pins import Pins
from coe.project.cache import digest, file_digest
from coe.project.classifiers.keys.placement_key import parse_placement
from coe.project.classifiers.stages.cascades import Cascades
from coe.project.classifiers.stages.distillation import Distillation
from coe.project.classifiers.stages.predictions import Predictions
from coe.project.classifiers.stages.pricing import PROFILES_FILE, Pricing
from coe.project.classifiers.stages.reference_answers import PREDICTIONS_FILE
from coe.project.classifiers.stages.requirements import Requirements
from coe.project.classifiers.stages.timings import Timings
from coe.project.folder import ProjectFolder, location
from coe.project.kind import Load, WhatIf
from coe.project.offers import is_cluster
from coe.project.quantities import in_numbers
from coe.report.money import EXPLICIT_CASCADE, against_cheapest_single, dollars, monthly
from coe.router.scaling import node_bounds
from coe.scheduler.acceptance import SimulationJudge
from coe.scheduler.api import plan as cheapest_plan
from coe.scheduler.baseline import single_model_cascade
from coe.scheduler.fleet import SPLIT
from coe.scheduler.floors import can_choose_floor
from coe.scheduler.month import plan_month
from coe.scheduler.plot_candidates import candidates_to_plot
from coe.scheduler.router_nodes import with_added_router_nodes
from coe.scheduler.standbys import with_standbys
from coe.scheduler.what_if import apply_changes
from coe.storage import files
from coe.types import Cascade, Plan, Prices, Profiles, Scaling, Workload
from coe.types.loads import TYPICAL_PEAK_TO_MEAN, LoadCurve
from coe.types.plan_parts import PlanCosts

PLAN_FILE = "plan.yaml"
UNPINNED_PLAN_FILE = "cheapest-plan.yaml"
UNMONITORED_PLAN_FILE = "unmonitored-plan.yaml"
DAILY_PLAN_FILE = "daily-cycle-plan.yaml"
PINNED_UTILIZATIONS = (0.8, 0.95)
"""The utilizations that a fixed number of replicas may reach if the simulation meets the SLO. The default is 60%."""

_UNLIMITED_LATENCY_S = 1e6
_NEGLIGIBLE_LOAD_PER_S = 1e-3


@dataclass(frozen=True)
class Conditions:
    """The prices, requirements and pins that a plan is made for."""

    prices: Prices
    workload: Workload
    pins: Pins = ()
    """The constraints from the key `placement`."""
    is_hypothetical: bool = False
    """Whether the load, a price or a requirement differs from `coe.yaml`. Such plans are not cached."""
    load: LoadCurve | None = None
    """The load over time, whose peak is the workload's rate. None is a constant load."""
    scaling: Scaling | None = None
    """The autoscaling settings, or None for a fixed fleet."""
    profiles: Profiles | None = None
    """Replaces the project's profiles, if `prices` has instance types that the project does not."""
    has_audits: bool = False
    """Whether a cascade of one tier gets the reference model beside it, for audits."""
    is_shadow: bool = False

    def with_workload(self, **changes: float) -> Conditions:
        """Return a copy in which some fields of the workload have other values."""
        return replace(self, workload=self.workload.model_copy(update=changes))


@dataclass(frozen=True)
class Plans:
    """The plans of a project, for its own requirements or for hypothetical ones."""

    project: ProjectFolder
    pricing: Pricing
    students: Distillation
    predictions: Predictions
    timings: Timings
    requirements: Requirements
    cascades: Cascades
    region: str | None = None
    """If set, plans use only the instance types of this region."""

    @property
    def prices(self) -> Prices:
        """The prices of the instance types and hosted models that plans may use."""
        prices = self.pricing.prices
        if self.region is None:
            return prices
        offers = tuple(offer for offer in prices.offers if offer.region == self.region)
        return prices.model_copy(update={"offers": offers})

    def plan(self, *, load: Load = None, what_if: WhatIf = None) -> Plan:
        """Return the cheapest plan of the certified cascades that the key `placement` allows.

        Raises:
            Infeasible: No plan meets all requirements.
            NotCertified: The explicit cascade fails certification.
        """
        cascades = self.cascades.certified()
        return self.plan_for(cascades, self.conditions(load, what_if))

    def unmonitored_plan(self) -> Plan:
        """Return `plan` without an audit tier or shadow mode, which only a service needs."""
        conditions = replace(self.conditions(None, None), has_audits=False, is_shadow=False)
        return self._cached_plan(UNMONITORED_PLAN_FILE, self.cascades.certified(), conditions)

    def conditions(self, load: Load, what_if: WhatIf) -> Conditions:
        """Return the project's prices, requirements and pins, after applying the overrides."""
        project = self.project
        prices, workload = apply_changes(in_numbers(what_if or {}), self.prices, self.requirements.workload(load))
        workload = workload.model_copy(update={"payload": self.requirements.payload})
        pins = parse_placement(project.file.placement, prices, self.timings.profiles(), location(project, "placement"))

        # Another load is another peak of the same shape.
        curve = self.requirements.load.with_peak(workload.rate_per_s)
        scaling = project.file.service.scaling
        if scaling is not None:
            # The ceiling is a reserve for surprises, and has no part in the plan or its forecast.
            scaling = scaling.model_copy(update={"max_cost": None})
        if scaling is not None and "target_utilisation" in (what_if or {}):
            scaling = scaling.model_copy(update={"target_utilization": workload.target_utilisation})

        is_hypothetical = load is not None or bool(what_if)
        return Conditions(
            prices,
            workload,
            pins,
            is_hypothetical,
            None if curve.kind == "constant" else curve,
            scaling,
            has_audits=project.file.asks_for_audits,
            is_shadow=project.file.monitoring == "shadow",
        )

    def plan_for(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the cheapest plan of these cascades, which may be uncertified.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        return self._cached_plan(PLAN_FILE, cascades, conditions)

    def unpinned_plan(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan | None:
        """Return the plan that ignores the key `placement`, or None if there is no such key or no such plan."""
        if not self.project.file.placement:
            return None
        try:
            return self._cached_plan(UNPINNED_PLAN_FILE, cascades, replace(conditions, pins=()))
        except Infeasible:
            return None

    def single_model_plan(self, model: str, conditions: Conditions) -> Plan:
        """Return the cheapest plan of one model alone, ignoring the key `placement`.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        cascades = [single_model_cascade(model)]
        unpinned = replace(conditions, pins=())
        return self.with_month(self._solve(cascades, unpinned), cascades, unpinned)

    def uncached_plan(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the cheapest plan of other cascades than the project's, without explanations.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        plan = self.with_month(self._solve(cascades, conditions, with_reasons=False), cascades, conditions)
        return self._with_monitoring(plan, conditions)

    def unsimulated_plan(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the solver's plan at the peak load, which is quick to find but may miss the SLO.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        return self._solve(cascades, conditions, price_only=True)

    def with_month(self, peak_plan: Plan, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the plan to serve under the conditions' load, given the cheapest plan at its peak."""
        if conditions.load is None and conditions.scaling is None:
            return peak_plan

        load = conditions.load or LoadCurve.constant(conditions.workload.rate_per_s)
        self.project.progress("replaying the load", 0, 1)
        return plan_month(peak_plan, cascades, self._planning_inputs(peak_plan, conditions), load, conditions.scaling)

    def with_daily_cycle(self, plan: Plan, cascades: Sequence[Cascade], conditions: Conditions) -> Plan | None:
        """Return a fixed plan with the month that it would have if its constant load were the peak of a daily cycle.

        The result is None if the plan has a month already, or if neither it nor its baseline has a node to release.
        """
        bounds = node_bounds(plan, Scaling())
        rented = [bounds[node.node_type] for node in plan.nodes if node.market in ("on_demand", "spot")]
        has_spare_nodes = any(nodes.minimum < nodes.maximum for nodes in rented)
        has_larger_baseline = bool(rented) and plan.baseline is not None and plan.baseline.nodes > 1
        if plan.month is not None or not (has_spare_nodes or has_larger_baseline):
            return None

        if plan.cascade.has_audit_tier:
            cascades = [plan.cascade]

        def compute() -> Plan:
            peak_per_s = plan.workload.rate_per_s
            load = LoadCurve.daily(float(f"{peak_per_s / TYPICAL_PEAK_TO_MEAN:.3g}"), peak_per_s)
            return plan_month(plan, cascades, self._planning_inputs(plan, conditions), load, None, simulated=False)

        if conditions.is_hypothetical:
            return compute()
        return self.project.cache.get(
            DAILY_PLAN_FILE,
            {PLAN_FILE: plan.fingerprint()},
            compute=compute,
            read=lambda path: files.read(path, Plan),
            write=files.write,
        )

    def _cached_plan(self, name: str, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        inputs = self._input_fingerprints(cascades, conditions)

        def compute() -> Plan:
            plan = self.with_month(self._choose_plan(cascades, conditions), cascades, conditions)

            # Beside an explicit cascade, no other was tested.
            certified = () if self.project.file.cascade else cascades
            candidates = candidates_to_plot(self.cascades.candidate_front(), plan.cascade, certified)

            plan = self._with_monitoring(plan, conditions)
            if conditions.scaling is not None and name == PLAN_FILE:
                plan = with_standbys(plan, self._planning_inputs(plan, conditions), conditions.scaling)
            return plan.model_copy(update={"name": self.project.name, "inputs": inputs, "tried": candidates})

        if conditions.is_hypothetical or cascades[0].certificate is None:
            return compute()

        # These stay out of the plan's own inputs, so that a setting that changes no figure does not make a new plan.
        key = dict(inputs)
        if conditions.has_audits or conditions.is_shadow:
            key["monitoring"] = digest(conditions.has_audits, conditions.is_shadow)
        if conditions.load is not None:
            key["load"] = digest(conditions.load, conditions.load.bin_s, conditions.load.rate_per_s.tobytes().hex())
        if conditions.scaling is not None:
            key["scaling"] = digest(conditions.scaling.fingerprint(), can_choose_floor(conditions.scaling))
        if (scaling := self.project.file.service.scaling) is not None and scaling.max_cost is not None:
            key["standbys"] = "required"  # A plan that an earlier release has stored has none.
        return self.project.cache.get(
            name, key, compute=compute, read=lambda path: files.read(path, Plan), write=files.write
        )

    def _input_fingerprints(self, cascades: Sequence[Cascade], conditions: Conditions) -> dict[str, str]:
        cache = self.project.cache

        # These calls bring the two files up to date before they are hashed.
        self.timings.profiles()
        self.predictions.table()

        inputs = {
            "models": self.students.pool.fingerprint(),
            "cascades": digest(*(cascade.fingerprint() for cascade in cascades)),
            PROFILES_FILE: file_digest(cache.path(PROFILES_FILE)),
            PREDICTIONS_FILE: file_digest(cache.path(PREDICTIONS_FILE)),
            "prices": conditions.prices.fingerprint(),
            "promise": conditions.workload.fingerprint(),
        }
        if len(self.project.file.cascade) == 1:
            inputs[EXPLICIT_CASCADE] = digest(self.project.file.cascade)
        if (baseline_profiles := self.timings.baseline_profiles()) is not None:
            inputs["timings of the baseline"] = baseline_profiles.fingerprint()
        if conditions.pins:
            inputs["placement"] = digest(self.project.file.placement)
        return inputs

    def _planning_inputs(self, plan: Plan, conditions: Conditions) -> PlanningInputs:
        """Return the inputs that a plan was made from, including an instance type that was added for its routers."""
        prices = conditions.prices
        listed = {offer.node_type for offer in prices.offers}
        added = [offer for offer in plan.offers if offer.node_type not in listed]

        sample = self.predictions.table().split(SPLIT)
        return PlanningInputs(
            self.students.pool,
            sample,
            conditions.profiles or self.timings.profiles(),
            prices.model_copy(update={"offers": (*prices.offers, *added)}),
            conditions.workload,
            pins=conditions.pins,
            baseline_profiles=self.timings.baseline_profiles(),
            judge=SimulationJudge(sample),
        )

    # --- Monitoring ---------------------------------------------------------------------------------------------------

    def _with_monitoring(self, plan: Plan, conditions: Conditions) -> Plan:
        """Place a plan's cascade again if monitoring needs more capacity. The choice of the cascade is unaffected."""
        reference = conditions.workload.reference
        if plan.cascade.members == (reference,):
            return plan

        if conditions.has_audits and len(plan.cascade.tiers) == 1 and reference not in plan.cascade.members:
            with suppress(Infeasible):  # `coe check` then says why the plan is not monitored
                plan = self._with_audit_tier(plan, conditions)
        return self._in_shadow_mode(plan, conditions) if conditions.is_shadow else plan

    def _with_audit_tier(self, plan: Plan, conditions: Conditions) -> Plan:
        audited = self._place(plan.cascade.audited_by(conditions.workload.reference), conditions)
        extra_usd = max(0.0, monthly(audited).usd - monthly(plan).usd)
        return audited.model_copy(update={"audit_tier_usd_per_month": extra_usd})

    def _in_shadow_mode(self, plan: Plan, conditions: Conditions) -> Plan:
        reference = conditions.workload.reference
        cascade = plan.cascade.audited_by(reference).model_copy(update={"shadow_of": reference})
        try:
            shadow = self._place(cascade, conditions)
        except Infeasible as error:
            conflict = [f"`monitoring: shadow`, which sends every query to {reference}", *error.conflict]
            raise Infeasible(conflict, [*error.nearest, "`monitoring: audits`"]) from None

        costs = PlanCosts(**{field: getattr(plan, field) for field in PlanCosts.model_fields})
        return shadow.model_copy(update={"after_shadow": costs, "saving_steps": (), "unproven": None})

    def _place(self, cascade: Cascade, conditions: Conditions) -> Plan:
        return self.with_month(self._solve_with_pins([cascade], conditions), [cascade], conditions)

    # --- Solving ------------------------------------------------------------------------------------------------------

    def _choose_plan(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the cheapest plan. At equal cost the reference model alone wins, since it is simpler."""
        candidates = cascades
        try:
            plan = self._solve_with_pins(candidates, conditions)
            if self._reference_costs_the_same(plan, conditions):
                candidates = cascades[-1:]
                plan = self._solve_with_pins(candidates, conditions)
        except Infeasible as error:
            conflict = [
                *self._pins_conflict(candidates, conditions),
                *error.conflict,
                *self._guarantee_conflict(cascades),
            ]
            raise Infeasible(conflict, [*error.nearest, *self._unpinned_alternative(cascades, conditions)]) from None
        return plan

    def _reference_costs_the_same(self, plan: Plan, conditions: Conditions) -> bool:
        """Return whether a plan that the user has not constrained saves nothing over the reference model alone."""
        if self.project.file.cascade or conditions.pins:
            return False
        month = monthly(against_cheapest_single(plan))
        return month.is_same and not month.is_single and month.single == conditions.workload.reference

    def _solve_with_pins(self, cascades: Sequence[Cascade], conditions: Conditions) -> Plan:
        """Return the cheapest plan. A fixed number of replicas may be busier than the planner would choose."""
        if any(pin.replicas for pin in conditions.pins):
            for utilization in PINNED_UTILIZATIONS:
                with suppress(Infeasible):
                    return self._solve(cascades, conditions)
                conditions = conditions.with_workload(target_utilisation=utilization)
        return self._solve(cascades, conditions)

    def _solve(
        self,
        cascades: Sequence[Cascade],
        conditions: Conditions,
        *,
        price_only: bool = False,
        with_reasons: bool = True,
    ) -> Plan:
        """Run the planner. If the instance types have no room for the routers, nodes are added for them.

        Args:
            cascades: The cascades to choose from.
            conditions: What the plan is made for.
            price_only: Skip the simulation and the explanations.
            with_reasons: Whether to add the explanations.
        """

        def plan_on(prices: Prices) -> Plan:
            return cheapest_plan(
                cascades,
                self.predictions.table(),
                self.students.pool,
                conditions.profiles or self.timings.profiles(),
                prices,
                conditions.workload,
                pins=conditions.pins,
                baseline_profiles=self.timings.baseline_profiles(),
                uncertified=cascades[0].certificate is None,
                reasons=with_reasons and not price_only,
                simulated=not price_only,
                progress=lambda done, total: self.project.progress("optimizing the placement", done, total),
            )

        try:
            return plan_on(conditions.prices)
        except Infeasible:
            if is_cluster(self.project.file):  # a running cluster has only the nodes that it has
                raise
            plan = with_added_router_nodes(plan_on, conditions.prices)
            if plan is None:
                raise
            return plan

    # --- Explaining an infeasible plan --------------------------------------------------------------------------------

    def _pins_conflict(self, cascades: Sequence[Cascade], conditions: Conditions) -> list[str]:
        """Name the key `placement` as part of the conflict, with its price if its nodes are available."""
        if not conditions.pins:
            return []

        relaxed = conditions.with_workload(latency_s=_UNLIMITED_LATENCY_S, target_utilisation=PINNED_UTILIZATIONS[-1])
        without_load = relaxed.with_workload(rate_per_s=_NEGLIGIBLE_LOAD_PER_S)
        for attempt, qualifier in ((relaxed, ""), (without_load, "at least ")):
            with suppress(Infeasible):
                usd = monthly(self._solve(cascades, attempt, price_only=True)).usd
                return [f"your placement, which costs {qualifier}{dollars(usd)} a month"]
        return ["your placement"]

    def _guarantee_conflict(self, cascades: Sequence[Cascade]) -> list[str]:
        """Name the accuracy guarantee as part of the conflict, if it leaves only the reference model."""
        if len(cascades) > 1 or self.project.file.cascade:
            return []

        comparison = cascades[0].compared
        if comparison is not None and comparison.passed_over is not None:
            return [
                "accuracy: nothing cheaper that preserves the recall of every class could be certified. "
                f"{comparison.passed_over}"
            ]

        workload = self.requirements.workload()
        key = "differs" if workload.is_label_free else "accuracy"
        loss = f"{100 * workload.max_accuracy_loss:.3g}%"
        return [f"{key}: nothing cheaper than {workload.reference} could be certified within {loss} of it"]

    def _unpinned_alternative(self, cascades: Sequence[Cascade], conditions: Conditions) -> list[str]:
        """Suggest removing the key `placement`, if that makes a plan possible."""
        plan = self.unpinned_plan(cascades, conditions) if conditions.pins else None
        if plan is None:
            return []
        return [f"no `placement`: {dollars(monthly(plan).usd)} a month; {Command('plan', '--yaml')} then shows it"]
