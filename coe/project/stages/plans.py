"""The stage that turns a project into a request to `coe.placement`, and caches the plans in `.coe`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from coe.cascade.accuracy_bounds import most_accurate_first
from coe.cascade.answer_profile import answer_profile
from coe.cost.machines import gpus_here, is_here
from coe.cost.money import EXPLICIT_CASCADE, dollars, monthly
from coe.errors import Command, Infeasible
from coe.io.data.column_examples import with_public_examples
from coe.io.storage import files
from coe.members.devices import local_hardware
from coe.placement.api import validate_certificates, validate_members
from coe.placement.assumptions import Assumptions
from coe.placement.automatic_target import (
    AUTOMATIC_TARGET,
    Targets,
    automatic_targets,
    describe_targets,
    may_raise_target,
)
from coe.placement.baseline_rents import with_baseline_rents
from coe.placement.corrections import batch_curves, reweighted
from coe.placement.effort import ADVICE_PROGRAMS, Effort, WorkBudget
from coe.placement.evidence import ITEM_SIZE, REVISION
from coe.placement.floors import can_choose_floor
from coe.placement.month import has_nodes_to_release, with_daily_cycle
from coe.placement.plot_candidates import candidates_to_plot
from coe.placement.reach_evidence import current_reaches
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.schedule import PINNED_UTILIZATIONS, peak_plan, schedule
from coe.project.cache import RESULTS, digest, file_digest
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder, location, showing
from coe.project.keys.placement_key import parse_placement
from coe.project.kind import Load
from coe.project.offers import account_of, is_cluster
from coe.project.progress import UnevenStep
from coe.project.stages.cascades import Cascades
from coe.project.stages.distillation import Distillation
from coe.project.stages.observations import stored_observations
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import PROFILES_FILE, Pricing
from coe.project.stages.reference_answers import PREDICTIONS_FILE
from coe.project.stages.requirements import Requirements
from coe.project.stages.stored_advice import (
    have_built_in_rules,
    stored_advice,
    unless_known_infeasible,
)
from coe.project.stages.stored_baseline import store_baseline_inputs
from coe.project.stages.stored_simulations import reusing_simulations
from coe.project.stages.timings import HALF_PROFILES_FILE, Timings
from coe.project.stages.unused_gpus import hidden_gpus, how_to_time
from coe.types import Cascade, Plan, Pool, Prices
from coe.types.observations import Observations, ObservedReach

PLAN_FILE = "plan.yaml"
UNPINNED_PLAN_FILE = "cheapest-plan.yaml"
UNMONITORED_PLAN_FILE = "unmonitored-plan.yaml"
DAILY_PLAN_FILE = "daily-cycle-plan.yaml"

_UNLIMITED_LATENCY_S = 1e6
_NEGLIGIBLE_LOAD_PER_S = 1e-3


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
    assumptions: Assumptions | None = None
    """Those of a what-if, whose plans are not cached."""

    @property
    def prices(self) -> Prices:
        """The prices of the instance types and hosted models that plans may use."""
        prices = self.pricing.prices
        if self.region is None:
            return prices
        offers = tuple(offer for offer in prices.offers if offer.region == self.region)
        return prices.model_copy(update={"offers": offers})

    def plan(self, *, load: Load = None, is_brief: bool = False) -> Plan:
        """Return the cheapest plan of the certified cascades that the key `placement` allows.

        With `is_brief`, a plan may lack what only `explain` shows. The project's own plan keeps all that reports read,
        because it may be deployed where no data is.

        Raises:
            Infeasible: No plan meets all requirements.
            NotCertified: The explicit cascade fails certification.
        """
        request = self.request(self.cascades.certified(), load)
        has_reasons = not (is_brief and request.is_hypothetical)
        return self.plan_for(replace(request, has_reasons=has_reasons), is_brief=is_brief)

    def unmonitored_plan(self) -> Plan:
        """Return `plan` without an audit tier, shadow mode or a second threshold, which only a service needs."""
        request = self.request(self.cascades.certified()).with_one_threshold()
        request = replace(request, has_audits=False, shadow_share=0.0)
        return self._cached_plan(UNMONITORED_PLAN_FILE, request)

    def request(self, cascades: Sequence[Cascade], load: Load = None) -> PlanRequest:
        """Return the project's request for a plan of these cascades, optionally at another load."""
        project = self.project
        timings = self.timings_for(cascades)
        prices = self.pricing.deployments.at_speeds(self.prices, timings.profiles)
        workload = self.requirements.workload(load)
        workload = workload.model_copy(update={"payload": self.requirements.payload, "sites": self.requirements.sites})
        pins = parse_placement(project.file.placement, prices, timings.profiles(), location(project, "placement"))

        # Another load is another peak of the same shape.
        curve = self.requirements.load.with_peak(workload.rate_per_s)
        scaling = project.file.service.scaling
        max_rent_usd_per_hour = None
        if scaling is not None:
            # The ceiling is a reserve for surprises. It has no part in the forecast, and a multiple limits no plan.
            max_rent_usd_per_hour = scaling.max_usd_per_hour(planned_usd_per_hour=0) or None
            scaling = scaling.model_copy(update={"max_cost": None})

        table = self.cascades.table_for_plans()
        request = PlanRequest(
            self._published_pool(timings.pool()),
            reweighted(table.split(SPLIT), self.observed_reaches()),
            timings.profiles(),
            prices,
            workload,
            pins,
            cascades=tuple(cascades) if workload.budget is None else most_accurate_first(cascades, table),
            budget=workload.budget,
            max_rent_usd_per_hour=max_rent_usd_per_hour,
            baseline_profiles=timings.baseline_profiles(),
            load=None if curve.kind == "constant" else curve,
            scaling=scaling,
            has_audits=project.file.asks_for_audits,
            shadow_share=project.file.shadow_share,
            certify_without=self.cascades.certify_without,
            # A running cluster has only the nodes that it has, and an unlisted type has no site.
            may_add_router_nodes=not is_cluster(project.file) and workload.sites is None,
            extra_routers="if cheaper" if project.file.allows_extra_routers else "if needed",
            account=account_of(project.file, self.pricing.prices.offers),
            is_hypothetical=load is not None or self.assumptions is not None,
            work=WorkBudget(ADVICE_PROGRAMS),
            name=project.name,
            progress=partial(project.progress, UnevenStep("optimizing the placement")),
        )

        if project.file.promise is not None and project.file.promise.target_utilization == "auto":
            request = self._with_automatic_target(request)
        return request if self.assumptions is None else self.assumptions.apply(request)

    def timings_for(self, cascades: Sequence[Cascade]) -> Timings:
        """Return the timings in the precisions that the certificates of all these cascades cover."""
        return self.timings if self.cascades.covers_half_precision(cascades) else self.timings.in_own_precisions

    def _with_automatic_target(self, request: PlanRequest) -> PlanRequest:
        """Return a request whose models, including the baseline's, have the target of `target_utilization: auto`."""
        observations = self._observations()
        if not may_raise_target(request, observations):
            return request

        choose = partial(automatic_targets, request, observations)
        targets = stored_advice(self.project, "automatic-target", Targets, request, choose, observations)
        return replace(request, member_targets=targets)

    def observed_rows(self) -> str:
        """Return `Observations.observed_rows`, unless the data has changed since."""
        rows = (stored_observations(self.project.cache) or Observations()).observed_rows
        return rows if rows and rows == self.students.rows_fingerprint else ""

    def observed_reaches(self) -> tuple[ObservedReach, ...]:
        """Return the service's stored escalation shares, unless the data has changed since."""
        observations = stored_observations(self.project.cache)
        if observations is None or not observations.reaches:
            return ()

        sample = self.predictions.table().split(SPLIT)
        return current_reaches(observations.reaches, sample, self.students.rows_fingerprint)

    def _observations(self) -> Observations | None:
        """Return the measurements that plans use, or None if there are none."""
        stored = stored_observations(self.project.cache) or Observations()
        observations = Observations(
            timings=self.timings.applied_timings(),
            reaches=self.observed_reaches(),
            observed_rows=self.observed_rows(),
            burst_per_s=stored.burst_per_s,
        )
        return observations or None

    def plan_for(self, request: PlanRequest, *, is_brief: bool = False) -> Plan:
        """Return the cheapest plan for a request, whose cascades may be uncertified. See `plan` for `is_brief`.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        if is_brief:
            request = replace(request, has_details=False)

        plan = self._cached_plan(PLAN_FILE, request)
        if not request.is_hypothetical and plan.cascade.certificate is not None:
            store_baseline_inputs(self.project.cache, plan, request)
        return plan

    def unpinned_plan(self, request: PlanRequest) -> Plan | None:
        """Return the plan that ignores the key `placement`, or None if there is no such key or no such plan."""
        if not request.pins:
            return None
        try:
            return self._cached_plan(UNPINNED_PLAN_FILE, replace(request, pins=()))
        except Infeasible:
            return None

    def daily_cycle_plan(self, plan: Plan, request: PlanRequest) -> Plan | None:
        """Return a fixed plan with the month that it would have if its constant load were the peak of a daily cycle.

        The result is None if the plan has a month already, or if neither it nor its baseline has a node to release.
        """
        if plan.month is not None or not has_nodes_to_release(plan):
            return None

        def compute() -> Plan:
            with showing(self.project, "pricing a daily cycle"), reusing_simulations(self.project.cache):
                return with_daily_cycle(plan, request)

        if request.is_hypothetical:
            return compute()

        return self.project.cache.get(
            DAILY_PLAN_FILE,
            {PLAN_FILE: plan.fingerprint()},
            compute=compute,
            read=lambda path: files.read(path, Plan),
            write=files.write,
        )

    def _published_pool(self, pool: Pool) -> Pool:
        """Return the pool for a plan, which reaches cluster files, ledgers and the service's clients."""
        if not pool.columns:
            return pool

        keeps_categories = not self.project.list_data().withheld_reason
        columns = with_public_examples(pool.columns, self.students.data.x, keeps_categories=keeps_categories)
        return pool.model_copy(update={"columns": columns})

    def _cached_plan(self, name: str, request: PlanRequest) -> Plan:
        inputs = self._input_fingerprints(request)

        def compute() -> Plan:
            fingerprints = inputs | self._undated_fingerprints(request)
            with showing(self.project, "planning"), reusing_simulations(self.project.cache):
                return self._schedule(replace(request, fingerprints=fingerprints))

        is_certified = request.cascades[0].certificate is not None
        if request.is_hypothetical or not (is_certified or have_built_in_rules(request.cascades)):
            return compute()
        if not is_certified:  # it must never pass for the plan to serve
            name = f"{RESULTS}/uncertified-{name}"

        # These stay out of the plan's own inputs, so that a setting that changes no figure does not make a new plan.
        key = dict(inputs)
        if request.has_audits or request.shadow_share:
            key["monitoring"] = digest(request.has_audits, request.shadow_share)
        if request.account.quotas:  # one may cover only a type that is added for the routers
            key["quotas"] = digest(*request.account.quotas)
        if request.max_rent_usd_per_hour is not None:
            key["max_cost"] = digest(request.max_rent_usd_per_hour)
        if request.extra_routers == "if cheaper":
            key["extra_routers"] = "allowed"
        if request.load is not None:
            key["load"] = digest(request.load, request.load.bin_s, request.load.rate_per_s.tobytes().hex())
        if request.scaling is not None:
            key["scaling"] = digest(request.scaling.fingerprint(), can_choose_floor(request.scaling))

        omitted = "reasons" if not request.has_reasons else "" if request.has_details else "details"
        if omitted and not self.project.cache.is_fresh(name, key):  # a complete plan does as well
            key[omitted] = "omitted"
        return self.project.cache.get(
            name, key, compute=compute, read=lambda path: files.read(path, Plan), write=files.write
        )

    def _input_fingerprints(self, request: PlanRequest) -> dict[str, str]:
        cache = self.project.cache

        # These calls bring the two files up to date before they are hashed.
        timings = self.timings_for(request.cascades)
        profiles = timings.profiles()
        self.predictions.table()

        inputs = {
            "models": request.pool.fingerprint(),
            "cascades": digest(*(cascade.fingerprint() for cascade in request.cascades)),
            PROFILES_FILE: file_digest(cache.path(PROFILES_FILE)),
            PREDICTIONS_FILE: file_digest(cache.path(PREDICTIONS_FILE)),
            "prices": request.prices.fingerprint(),
            "promise": request.workload.fingerprint(),
        }
        if len(self.project.file.cascade) == 1:
            inputs[EXPLICIT_CASCADE] = digest(self.project.file.cascade)
        if any(member.gpu_precision for member in request.pool.members):
            inputs[HALF_PROFILES_FILE] = profiles.fingerprint()
        if (baseline_profiles := timings.baseline_profiles()) is not None:
            inputs["timings of the baseline"] = baseline_profiles.fingerprint()
        if request.member_targets:
            inputs[AUTOMATIC_TARGET] = describe_targets(request.member_targets)
        if request.pins:
            inputs["placement"] = digest(self.project.file.placement)
        if (observations := self._observations()) is not None:
            inputs["observations"] = observations.fingerprint()
        if self.timings.item_size is not None:
            inputs[ITEM_SIZE] = f"{self.timings.item_size:g}"
        for member in request.pool.members:
            if revision := self.predictions.revision(member.name):
                inputs[REVISION.format(member.name)] = revision
        return inputs

    def _undated_fingerprints(self, request: PlanRequest) -> dict[str, str]:
        """Return fingerprints without dates and load times, so that equal inputs give an equal plan in any checkout."""
        served = self.timings_for(request.cascades)
        timings = {PROFILES_FILE: served.profiles(), "timings of the baseline": served.baseline_profiles()}
        if any(member.gpu_precision for member in request.pool.members):
            timings[HALF_PROFILES_FILE] = timings[PROFILES_FILE]

        fingerprints = {
            name: digest(profiles.model_dump_json(exclude={"profiles": {"__all__": {"date", "load_s"}}}))
            for name, profiles in timings.items()
            if profiles is not None
        }
        return fingerprints | {
            "prices": digest(request.prices.model_dump_json(exclude={"apis": {"__all__": {"date"}}}))
        }

    def _schedule(self, request: PlanRequest) -> Plan:
        """Run the scheduler. If there is no plan, the error names the keys of `coe.yaml` that are involved."""
        table = self.cascades.table_for_plans()
        validate_members(request.pool, request.cascades, table, request.workload)
        if request.cascades[0].certificate is not None:
            validate_certificates(request.cascades, table, request.workload)

        try:
            name = "infeasible-placement" if request.pins else "infeasible"
            plan = unless_known_infeasible(self.project.cache, name, request, lambda: schedule(request))
        except Infeasible as error:
            missing_gpus = missing_gpu_conflicts(self.project.file, self.pricing, self.timings)
            conflict = [
                *missing_gpus,
                *self._pins_conflict(request),
                *error.conflict,
                *self._guarantee_conflict(request.cascades),
            ]
            raise Infeasible(conflict, [*error.nearest, *self._unpinned_alternative(request)]) from None

        plan = with_baseline_rents(plan, request)

        # Beside an explicit cascade, no other was tested.
        certified = () if self.project.file.cascade else request.cascades
        candidates = candidates_to_plot(self.cascades.plotted_front(), plan, self.cascades.unit_costs(), certified)
        curves = batch_curves(plan, request.profiles, request.prices)

        # The request's sample is then reweighted to the live traffic, which the certificate does not cover.
        if plan.answer_profile is not None and self.observed_reaches():
            plan = plan.model_copy(update={"answer_profile": answer_profile(plan.cascade, table.split(SPLIT))})

        return plan.model_copy(
            update={"tried": candidates, "batch_curves": curves, "observations": self._observations()}
        )

    # --- Explaining an infeasible plan --------------------------------------------------------------------------------

    def _pins_conflict(self, request: PlanRequest) -> list[str]:
        """Name the key `placement` as part of the conflict, with its price if its nodes are available."""
        if not request.pins:
            return []

        unsimulated = replace(request.for_price_only(), effort=Effort.BOUND, budget=None)
        relaxed = unsimulated.with_workload(latency_s=_UNLIMITED_LATENCY_S, target_utilisation=PINNED_UTILIZATIONS[-1])
        without_load = relaxed.with_workload(rate_per_s=_NEGLIGIBLE_LOAD_PER_S)
        for attempt, qualifier in ((relaxed, ""), (without_load, "at least ")):
            with suppress(Infeasible):
                return [f"your placement, which costs {qualifier}{dollars(monthly(peak_plan(attempt)).usd)} a month"]
        return ["your placement"]

    def _guarantee_conflict(self, cascades: Sequence[Cascade]) -> list[str]:
        """Name the accuracy guarantee as part of the conflict, if it leaves only the reference model."""
        if len(cascades) > 1 or self.project.file.cascade or self.requirements.workload().seeks_accuracy:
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

    def _unpinned_alternative(self, request: PlanRequest) -> list[str]:
        """Suggest removing the key `placement`, if that makes a plan possible."""
        plan = self.unpinned_plan(replace(request, has_reasons=False))
        if plan is None:
            return []
        return [f"no `placement`: {dollars(monthly(plan).usd)} a month; {Command('plan', '--yaml')} then shows it"]


def missing_gpu_conflicts(file: ProjectFile, pricing: Pricing, timings: Timings) -> Iterator[str]:
    """Name the GPUs that `timings` expects in vain, and those of this machine that are hidden or have no timing."""
    members = pricing.gpu_capable_members()
    if not members:
        return

    for note in timings.node_profiles().ignored_entry_notes():
        if isinstance(note, str):  # the others are about spare timings
            yield note.rstrip(".")

    if not is_here(file.machines):
        return

    hidden = list(hidden_gpus())
    for gpu in hidden:
        yield f"the GPUs of this machine: CUDA_VISIBLE_DEVICES hides {gpu.gpus}"

    detected = gpus_here(file.machines[0], local_hardware.hardware())
    if not hidden and not local_hardware.listed_gpus() and not detected:
        yield "`machines: here` has only CPUs, because `nvidia-smi` lists no GPU"

    for group in detected:
        if group.accelerator not in pricing.hardware.gpus:
            remedy = how_to_time(members[-1].name, group.accelerator, is_here=True)
            yield f"no model has a timing on {group.accelerator}, so that GPU stays unused; {remedy}"
