"""The stage that finds and certifies a project's cascades. Pareto fronts are cached in `.coe`.

The candidates come from a search, or from the explicit cascade that the key `cascade` describes. Every certification
is recorded by `ErrorBudget`, because repeated tests on the same rows share one budget. After a change of costs, the
cascades of earlier searches stay certified; see `coe.cascade.retesting`.

A stored front is kept across upgrades until the user changes something, because a new test would spend error budget.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path

import numpy as np

from coe.cascade.accuracy_bounds import bound_all, with_ladder
from coe.cascade.borderline import Ladder, borderline_cascades, ladder_attempt
from coe.cascade.candidates import with_cpu_student
from coe.cascade.certify import CERTIFICATION_SPLIT, certify_all, may_serve_reference_alone
from coe.cascade.reduced import ReducedCascades
from coe.cascade.retesting import attempt_of, fronts_to_certify, repriced_points, tested_points, united_results
from coe.cascade.rounding import Rounding
from coe.cascade.rules import rule
from coe.cascade.search import SPLIT, budget_choices, search
from coe.cascade.simple_path import with_best_single_tier, with_simple_path
from coe.cascade.space import AGREEMENT_RULES, Space, last_tier_rule
from coe.cascade.thresholds import threshold_front
from coe.cascade.union import united_front
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cost.calls import CallCosts
from coe.errors import CoeError, InvalidInput
from coe.io.storage import files
from coe.members.code import make_importable
from coe.members.students.training import has_large_encoder
from coe.methods.gate_learner import LogisticGateLearner
from coe.placement.request import single_model_cascade
from coe.placement.solver.call_prices import call_prices
from coe.project.cache import digest
from coe.project.entries import TierEntry
from coe.project.folder import ProjectFolder, location, showing
from coe.project.keys.cascade_key import parse_tiers
from coe.project.progress import UnevenStep
from coe.project.stages.assumptions import check_sample
from coe.project.stages.distillation import Distillation
from coe.project.stages.earlier_fronts import COSTS, THRESHOLDS, earlier_fronts, keep_replaced_front
from coe.project.stages.error_budget import ErrorBudget
from coe.project.stages.missing_students import check_students_exist
from coe.project.stages.no_gain import no_gain
from coe.project.stages.not_certified import NotCertified, explain_failure, recall_not_certified
from coe.project.stages.peak_thresholds import rungs_to_test, stored_ladder, why_one_threshold
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import Pricing
from coe.project.stages.requirements import Requirements
from coe.project.stages.stored_advice import have_built_in_rules
from coe.project.stages.timings import Timings
from coe.types import Cascade, Front, Looks, Workload
from coe.types.fingerprints import fingerprint_of
from coe.types.tables import PredictionTable

FRONT_FILE = "front.json"
EXPLICIT_FRONT_FILE = "written-front.json"
SMALL_BATCH_SIZE = 8.0
"""The search prices calls at this batch size, and again at each model's cheapest one.

Kernel launches can hide a small model's advantage in small batches. Both sizes are the same for every load, so that
another load needs no new certification. The scheduler then decides which of the certified cascades is cheapest."""
SAME_COST_RATIO = 1.5
"""One search is enough if no two models' costs change relative to each other by more than this factor."""
MAX_CONFIGURATIONS = 2e8
"""The size of a search, which allows about a dozen models. Of more, it tries large tiers only for the most useful."""


class Cascades:
    """The cascades of a project that meet its accuracy guarantee."""

    def __init__(
        self,
        project: ProjectFolder,
        pricing: Pricing,
        students: Distillation,
        predictions: Predictions,
        timings: Timings,
        requirements: Requirements,
    ) -> None:
        self._project = project
        self._pricing = pricing
        self._students = students
        self._predictions = predictions
        self._timings = timings
        self._requirements = requirements
        self._reduced: dict[str, ReducedCascades] = {}

    def certified(self) -> tuple[Cascade, ...]:
        """Return the certified cascades, from the cheapest to the reference model alone.

        With an explicit cascade, only its certified configurations are returned. A required gain excludes the reference
        model. With a budget, the cascades range from the cheapest to the most accurate. With `at_peak`, cascades with
        two thresholds follow the others, ahead of the reference model.

        Raises:
            NotCertified: No configuration of the explicit cascade passes, or no cascade has the required gain.
        """
        cascades = self._with_one_threshold()
        self._record_identity()

        promise = self._project.file.promise
        if promise is None or promise.at_peak is None or self.why_one_threshold():
            return cascades

        is_written = bool(self._project.file.cascade) and not any(tier.is_open for tier in self._explicit_tiers())
        written = cascades[0] if is_written and len(cascades[0].tiers) > 1 else None
        front = self._tested_fronts[-1]
        rungs = rungs_to_test(self._project.cache, front, self._predictions.table(), promise.at_peak, written)

        # Every certificate lists all attempts, so a new one changes them.
        if self._record_ladder(front, rungs):
            cascades = self._with_one_threshold()

        ladder = self._ladder(front, rungs, promise.at_peak, allows_half=self.covers_half_precision(cascades))
        added = borderline_cascades(ladder, self._requirements.load, None if written is None else written.tiers[-2].bar)
        return tuple(sorted((*cascades, *added), key=lambda cascade: cascade.members == (front.reference,)))

    def why_one_threshold(self) -> str:
        """Return why `at_peak` cannot help this project, or an empty text if it may."""
        reference = self._students.pool.member(self._requirements.workload().reference)
        return why_one_threshold(self._project.file, self._requirements.load, reference)

    def _record_identity(self) -> None:
        """Record the data of the tested sample, so that a refutation holds for its other splits too."""
        self._error_budget().record_identity(self._predictions.rows)

    def _record_ladder(self, front: Front, rungs: Sequence[Cascade]) -> bool:
        """Record the test of a ladder, and return whether it is a new attempt."""
        if not self._is_new_ladder(front, rungs):
            return False

        budget = self._error_budget()
        budget.record(budget.looks.asking(self._ladder_attempt(front, rungs)))
        return True

    def _is_new_ladder(self, front: Front, rungs: Sequence[Cascade]) -> bool:
        return len(rungs) > 1 and self._ladder_attempt(front, rungs) not in self._error_budget().looks.questions

    def _ladder_attempt(self, front: Front, rungs: Sequence[Cascade]) -> str:
        return ladder_attempt(front, rungs, self._predictions.table().split(CERTIFICATION_SPLIT))

    def _ladder(self, front: Front, rungs: Sequence[Cascade], peak_epsilon: float, *, allows_half: bool) -> Ladder:
        looks = self._error_budget().looks
        rounding = self._rounding(rungs)
        if not allows_half:
            rounding = rounding.without_half_precision()

        with showing(self._project, "certifying"):
            table = self.table_for_plans()
            return stored_ladder(self._project.cache, front, rungs, table, peak_epsilon, looks, rounding)

    def covers_half_precision(self, cascades: Sequence[Cascade]) -> bool:
        """Return whether these cascades may run in their models' half precisions. Forecasts assume that they may."""
        half = {member.name for member in self._timings.pool().members if member.gpu_precision}
        return all(
            half.intersection(cascade.unmonitored.members) <= set(cascade.certificate.precisions or ())
            for cascade in cascades
            if cascade.certificate is not None
        )

    def _rounding(self, cascades: Sequence[Cascade]) -> Rounding:
        """Return the reruns of the models of some cascades."""
        return self._timings.rounding({member for cascade in cascades for member in cascade.members})

    def _rounding_of(self, front: Front) -> Rounding:
        """Return the reruns that the test of a front covers. Only the models that it may serve are run again."""
        cascades = [point.cascade for point in tested_points(front)]
        return self._rounding([*cascades, front.alone.cascade] if may_serve_reference_alone(front) else cascades)

    def _with_one_threshold(self) -> tuple[Cascade, ...]:
        self._predictions.check_assumptions()
        check_students_exist(self._project, self._students)
        is_explicit = bool(self._project.file.cascade)

        for name in (FRONT_FILE, EXPLICIT_FRONT_FILE) if is_explicit else ():
            already_certified = self._explicit_cascade_in(name)
            if already_certified is not None:
                return (already_certified,)

        front = self.candidate_front()
        if front.epsilon < 0:
            *passed, reference = self._certify(front)
            if not passed:
                raise self._failure(front, reference)
            return tuple(passed)

        if front.is_for_budget and is_explicit and front.max_class_loss:
            return self._explicit_ladder(front)
        if front.is_for_budget or not is_explicit:
            return self._certify(front)

        *passed, reference = self._certify(front)
        if front.candidates and not passed:
            raise self._failure(self._fronts_to_certify(front)[-1], reference)
        return tuple(passed) or (reference,)

    def certify_without(self, cascade: Cascade, without: Collection[str]) -> Cascade | None:
        """Return one of the `certified` cascades without some models, or None if it cannot meet the guarantee."""
        front = self._front_of(cascade)
        if front.is_for_budget:  # a budget has no limit to test it against
            return None

        rounding = self._rounding([cascade])
        if not self.covers_half_precision([cascade]):
            rounding = rounding.without_half_precision()

        def compute() -> Cascade | None:
            key = fingerprint_of((front, rounding))
            if key not in self._reduced:
                self._reduced[key] = ReducedCascades(front, self._predictions.table(), rounding)
            return self._reduced[key].certify(cascade, without)

        if not _has_built_in_rules(front):
            return compute()

        absent = sorted(without)
        name = f"reduced-{digest(cascade.members, absent)[:16]}"
        inputs = (front, self._predictions.table(), cascade, absent, rounding)
        return self._project.cache.get_result(name, Cascade | None, inputs, compute)

    def _front_of(self, cascade: Cascade) -> Front:
        """Return the first front that has tested one of the `certified` cascades."""
        for front in self._tested_fronts:
            if any(point.cascade.tiers == cascade.tiers for point in tested_points(front)):
                return front
        return self._tested_fronts[-1]

    @cached_property
    def _tested_fronts(self) -> list[Front]:
        """The fronts that `certified` has tested."""
        is_pasted = bool(self._project.file.cascade) and self._explicit_cascade_in(FRONT_FILE) is not None
        return self._recorded_fronts(FRONT_FILE if is_pasted else self._front_file) or [self.candidate_front()]

    def _explicit_ladder(self, front: Front) -> tuple[Cascade, ...]:
        """Return the configurations of the explicit cascade that meet the limits on recall, for a budget."""
        certified = self._certify(front)
        is_written = any(point.cascade.members != (front.reference,) for point in front.candidates)
        passed = tuple(cascade for cascade in certified if cascade.members != (front.reference,))
        if is_written and not passed:
            raise self._failure(front, single_model_cascade(front.reference))
        return passed or certified

    def table_for_plans(self) -> PredictionTable:
        """Return the predictions from which plans take the escalations and the accuracy of these cascades."""
        return self._predictions.table()

    def _failure(self, front: Front, reference: Cascade) -> NotCertified:
        """Return the error for a front of which only the reference model has passed."""
        if front.epsilon < 0:
            return self._no_gain(front, reference)
        if not front.is_for_budget:
            return self._not_certified(front, reference)

        *_, last = (point.cascade for point in front.candidates if point.cascade.members != (front.reference,))
        return recall_not_certified(last, front, self._predictions.table().split(CERTIFICATION_SPLIT))

    def _no_gain(self, front: Front, reference: Cascade) -> NotCertified:
        table = self._predictions.table()
        looks = self._error_budget().looks

        def would_pass(gain: float) -> bool:
            workload = self._requirements.workload().model_copy(update={"max_accuracy_loss": -gain})
            front = (
                self._explicit_cascade().front(-gain) if self._project.file.cascade else self.search(table, workload)
            )
            return len(certify_all(front, table, looks)) > 1

        return no_gain(front, reference, table, would_pass)

    def preview(self, models: Sequence[str]) -> tuple[Cascade, ...]:
        """Return what `certified` would return for an explicit cascade with one of these models in each tier.

        The test is the one that the next `coe check` would run and record. The result is empty if it would fail.
        """
        table = self._predictions.table()
        workload = self._requirements.workload()
        tiers = self._parse_tiers([TierEntry(ask=(model,)) for model in models])

        front = self._written(tiers).front(workload.max_accuracy_loss)
        *passed, reference = certify_all(front, table, self._error_budget().looks, self._rounding_of(front))
        return tuple(passed) if front.candidates else (reference,)

    def front(self) -> Front:
        """Return the Pareto front of cost and accuracy that the search finds."""
        inputs = {"most_tiers": str(self._project.file.most_tiers)}
        compute = partial(self.search, self._predictions.table(), self._requirements.workload())
        return self._cached_front(FRONT_FILE, inputs, compute)

    def candidate_front(self) -> Front:
        """Return the front that is certified: that of the explicit cascade if there is one, or else the search's."""
        if not self._project.file.cascade:
            return self.front()

        # Replacing the front that a pasted cascade came from would lose its certificate.
        if self._explicit_cascade_in(EXPLICIT_FRONT_FILE) is not None:
            return files.read(self._project.cache.path(EXPLICIT_FRONT_FILE), Front)

        inputs = {"cascade": digest(*self._explicit_tiers())}
        return self._cached_front(EXPLICIT_FRONT_FILE, inputs, self._explicit_front)

    def plotted_front(self) -> Front:
        """Return `candidate_front` with the candidates of earlier searches too, at the current costs."""
        front = self.candidate_front()
        earlier = self._earlier_fronts(self._front_file)
        points = (point for other in earlier for point in repriced_points(other, front.unit_cost))
        return front.model_copy(update={"candidates": (*points, *front.candidates)})

    @property
    def _front_file(self) -> str:
        return EXPLICIT_FRONT_FILE if self._project.file.cascade else FRONT_FILE

    def _explicit_front(self) -> Front:
        workload = self._requirements.workload()
        written = self._explicit_cascade()
        front = written.front(workload.max_accuracy_loss)
        return front if workload.limits_loss else with_ladder(front, [written.settings])

    # --- Search -------------------------------------------------------------------------------------------------------

    def search(self, table: PredictionTable, workload: Workload) -> Front:
        """Search a table of the project's predictions, without the cache."""
        in_small_batches = self._call_costs(table, workload)
        in_full_batches = self._call_costs(table, workload, batch=None)

        prices = [in_small_batches]
        if not _are_proportional(in_small_batches, in_full_batches):
            prices.append(in_full_batches)
        fronts = [self._search_at(table, costs, workload) for costs in prices]

        if not workload.limits_loss:
            space = Space(rules=self._searched_rules(table))
            choices = []
            for front, costs in zip(fronts, prices, strict=True):
                choices += budget_choices(front, table, costs, space)
            return with_ladder(fronts[-1], choices)

        front = united_front(*fronts) if len(fronts) > 1 else fronts[0]
        has_gpus = any(offer.accelerators_per_node for offer in self._pricing.hardware.profiled.offers)
        front = with_cpu_student(front) if has_gpus else front

        # With students, the smaller share of the level is for those that may replace a GPU.
        if self._project.file.trains_students:
            return self._with_small_student(front, table, in_small_batches)
        return with_simple_path(front, table, in_small_batches, Space(rules=self._searched_rules(table)))

    def _with_small_student(self, front: Front, table: PredictionTable, costs: CallCosts) -> Front:
        """Add a student for CPUs if the path has a large encoder, which a low load would not pay a node for."""
        pool = self._students.pool
        large = {member.name for member in pool.members if has_large_encoder(member)}
        if front.epsilon < 0 or not any(large.intersection(point.cascade.members) for point in front.path):
            return front

        small = [m.name for m in pool.members if m.name not in large and not m.traits.uses_gpu]
        models = list(dict.fromkeys([*small, front.reference]))
        return with_best_single_tier(front, table.only(models), costs, Space(rules=self._searched_rules(table)))

    def _search_at(self, table: PredictionTable, costs: CallCosts, workload: Workload) -> Front:
        project = self._project
        rules = self._searched_rules(table)

        gates = LogisticGateLearner(project.folder) if self._learns_gates else None
        if workload.is_label_free and (project.file.trains_students or gates is not None):
            return threshold_front(
                table,
                costs,
                workload.reference,
                workload.max_accuracy_loss,
                workload.delta,
                workload.max_class_loss,
                gates,
                rules,
                fine_thresholds=self._is_fine,
            )

        # A cascade that costs more than the reference model alone saves nothing, unless accuracy is worth money.
        pays_for_accuracy = _pays_for_accuracy(workload)
        is_searched = table.splits == SPLIT
        reference_cost = costs.rows(is_searched).of([workload.reference], int(is_searched.sum())).mean()
        space = Space(
            rules=rules,
            tiers=project.file.most_tiers,
            most_cost=math.inf if pays_for_accuracy else float(reference_cost),
            most_cells=MAX_CONFIGURATIONS,
            fine_thresholds=self._is_fine,
        )

        return search(
            table,
            costs,
            workload.reference,
            workload.max_accuracy_loss,
            workload.delta,
            space,
            max_class_loss=workload.max_class_loss,
            claim=workload.claim,
            progress=partial(project.progress, UnevenStep("searching cascades")),
            allow_expensive=pays_for_accuracy and workload.limits_loss,
        )

    @property
    def _is_fine(self) -> bool:
        """Whether paths have fine thresholds. A budget tests no path."""
        return self._requirements.workload().limits_loss

    @property
    def _learns_gates(self) -> bool:
        return self._project.file.escalate_on == "learned"

    @property
    def _allowed_rules(self) -> tuple[str, ...] | None:
        """The deferral rules that `escalate_on` allows, or None for all that the predictions support."""
        return ("vote",) if self._project.file.escalate_on == "disagreement" else None

    def _searched_rules(self, table: PredictionTable) -> tuple[str, ...] | None:
        """Return the rules of a search. Students make the same errors, so they may need confidence beside agreement."""
        if self._allowed_rules is not None and self._project.file.trains_students and table.probs is not None:
            return AGREEMENT_RULES
        return self._allowed_rules

    def unit_costs(self, batch: float | None = None) -> dict[str, float]:
        """Return the mean cost of a call to each model, by default at its cheapest batch size."""
        table = self._predictions.table()
        costs = self._call_costs(table, self._requirements.workload(), batch).of(table.members, len(table))
        return dict(zip(table.members, costs.mean(axis=0).tolist(), strict=True))

    def _call_costs(
        self, table: PredictionTable, workload: Workload, batch: float | None = SMALL_BATCH_SIZE
    ) -> CallCosts:
        """Return the approximate cost of one call of each model. Without a batch size, each has its cheapest.

        It ignores what the service has measured, since a new search would spend error budget on the same rows.
        """
        return call_prices(
            table,
            pool=self._students.pool,
            profiles=self._timings.uncorrected_profiles(),
            prices=self._pricing.hardware.profiled,
            workload=workload.model_copy(update={"sites": self._requirements.sites}),
            batch=batch,
            where="machines",
        )

    def _cached_front(self, name: str, extra_inputs: Mapping[str, str], compute: Callable[[], Front]) -> Front:
        table = self._predictions.table()
        workload = self._requirements.workload()
        costs = [self._call_costs(table, workload, batch).per_call.tobytes() for batch in (SMALL_BATCH_SIZE, None)]
        if workload.mistake_usd is not None:
            costs.append(b"mistakes")

        inputs = {**self._certificate_inputs(), COSTS: hashlib.sha256(b"".join(costs)).hexdigest(), **extra_inputs}
        if self._project.file.escalate_on != "uncertainty":
            inputs["escalate_on"] = self._project.file.escalate_on
        if workload.budget_keeps_limit and not workload.is_label_free:
            inputs["budget"] = "allows expensive cascades"
        if self._is_fine:
            inputs[THRESHOLDS] = "fine"
        if self._learns_gates:
            make_importable(self._project.folder)  # the files of gates are looked up on the import path

        # Another release may have other timings and prices, and find other cascades. Testing those would spend more of
        # the error budget, so only a later change of the costs starts a new search.
        cache = self._project.cache
        cache.adopt(name, inputs, despite=COSTS)

        def search_again() -> Front:
            keep_replaced_front(cache, name, inputs, self._recorded_attempt)
            return compute()

        return cache.get(name, inputs, compute=search_again, read=self._read_front, write=files.write)

    def _read_front(self, path: Path) -> Front:
        """Read a cached front. If its learned gate has been deleted, the error makes the cache search again."""
        return self._with_gates_loaded(files.read(path, Front))

    def _with_gates_loaded(self, front: Front) -> Front:
        if self._learns_gates:
            for name in {point.cascade.tiers[0].rule for point in front.path}:
                rule(name)
        return front

    # --- Certification ------------------------------------------------------------------------------------------------

    def _certify(self, front: Front) -> tuple[Cascade, ...]:
        """Return the cascades that pass, of a front and of those that it has replaced. A new test is recorded."""
        fronts = self._fronts_to_certify(front)
        for number, tested in enumerate(fronts):
            self._check_sample(tested, f"duplicates-{number}")

        budget = self._error_budget()
        passed = self._test_all(fronts, front, budget.looks, "certified")

        budget.record(_looks_of(passed))
        return passed

    def _check_sample(self, front: Front, name: str) -> None:
        """Raise `InvalidInput` if duplicates may decide a front's test. That they do not is stored under a name."""
        table = self._predictions.table()

        def check() -> bool:
            check_sample(self._project, front, table, len(self._predictions.rows))
            return True

        if table.duplicates:
            self._project.cache.get_result(name, bool, (front, table, table.duplicates), check)

    def _fronts_to_certify(self, front: Front) -> Sequence[Front]:
        earlier = self._earlier_fronts(self._front_file)
        if not earlier:
            return [front]

        return fronts_to_certify(
            earlier,
            front,
            self._predictions.table().split(CERTIFICATION_SPLIT),
            self._error_budget().looks,
            [self.unit_costs(SMALL_BATCH_SIZE), self.unit_costs()],
            pays_for_accuracy=front.is_for_budget or _pays_for_accuracy(self._requirements.workload()),
        )

    def _earlier_fronts(self, front_file: str) -> list[Front]:
        fronts = []
        for front in earlier_fronts(self._project.cache, front_file):
            with suppress(CoeError):  # its learned gate has been deleted
                fronts.append(self._with_gates_loaded(front))
        return fronts

    def _recorded_fronts(self, front_file: str) -> list[Front]:
        """Return the cached fronts whose tests have been recorded, the oldest first."""
        fronts: dict[str | None, Front] = {}
        for front in (*self._earlier_fronts(front_file), files.read(self._project.cache.path(front_file), Front)):
            fronts.setdefault(self._recorded_attempt(front), front)
        return [front for attempt, front in fronts.items() if attempt is not None]

    def _recorded_attempt(self, front: Front) -> str | None:
        attempt = attempt_of(front, self._predictions.table().split(CERTIFICATION_SPLIT))
        return attempt if attempt in self._error_budget().looks.questions else None

    def _test_all(
        self, fronts: Sequence[Front], current: Front, looks: Looks, name: str, *, allows_half: bool = True
    ) -> tuple[Cascade, ...]:
        """Return the cascades of several fronts that pass, at the current front's costs. Only the last may be new."""
        results: list[tuple[Front, Sequence[Cascade]]] = []

        # The last is tested first, so that every certificate lists all attempts that share its delta.
        for number, front in reversed(list(enumerate(fronts))):
            passed = self._test(front, looks, f"{name}-{number}", allows_half=allows_half)
            looks = _looks_of(passed)
            results.insert(0, (front, passed))

        return passed if list(fronts) == [current] else united_results(results, current)

    def _test(self, front: Front, looks: Looks, name: str, *, allows_half: bool) -> tuple[Cascade, ...]:
        """Return the cascades that pass. The result is stored under a name, but the test is not recorded."""
        table = self._predictions.table()
        test = bound_all if front.is_for_budget else certify_all
        rounding = self._rounding_of(front)
        if not allows_half:
            rounding = rounding.without_half_precision()

        def compute() -> tuple[Cascade, ...]:
            with showing(self._project, "certifying"):
                return tuple(map(_without_recall_losses, test(front, table, looks, rounding)))

        if not _has_built_in_rules(front):
            return compute()

        cache = self._project.cache
        passed = cache.get_result(name, tuple[Cascade, ...], (front, table, looks, rounding), compute)

        # The next call comes with this test on record, and has the same result.
        if _looks_of(passed) != looks:
            arguments = (front, table, _looks_of(passed), rounding)
            cache.get_result(name, tuple[Cascade, ...], arguments, lambda: passed)
        return passed

    def _error_budget(self) -> ErrorBudget:
        sample = self._predictions.table().split(CERTIFICATION_SPLIT)
        data = self._students.data
        stored = self._students.round
        input_format = digest(data.features, data.x.shape[1:])
        return ErrorBudget(self._project.cache, sample, input_format, None if stored is None else stored.settings)

    def _certificate_inputs(self) -> dict[str, str]:
        """Return the fingerprints of what a certificate is about: the predictions and the guarantee."""
        workload = self._requirements.workload()
        class_limits = sorted((workload.max_class_loss or {}).items())
        guarantee = digest(workload.reference, workload.max_accuracy_loss, workload.delta, *class_limits)
        if not workload.limits_loss:  # the amount of a budget changes neither the search nor the certificates
            guarantee = digest(workload.reference, "budget", workload.delta, *class_limits)
        return {"predictions": self._predictions.table().fingerprint(), f"{workload.measure} promised": guarantee}

    # --- Explicit cascades --------------------------------------------------------------------------------------------

    def _explicit_tiers(self) -> tuple[WrittenTier, ...]:
        check_students_exist(self._project, self._students)
        return self._parse_tiers(self._project.file.cascade)

    def _parse_tiers(self, entries: Sequence[TierEntry]) -> tuple[WrittenTier, ...]:
        project = self._project
        table = self._predictions.table()
        rules = Space(rules=self._allowed_rules).rules_for(table)
        tiers = parse_tiers(entries, rules, last_tier_rule(table), location(project, "cascade"))
        make_importable(project.folder)  # a custom rule may be in one of the project's files
        return tiers

    def _written(self, tiers: Sequence[WrittenTier]) -> WrittenCascade:
        table = self._predictions.table()
        workload = self._requirements.workload()
        return WrittenCascade(tiers, table, self._call_costs(table, workload), workload, fine_thresholds=self._is_fine)

    def _explicit_cascade(self) -> WrittenCascade:
        tiers = self._explicit_tiers()
        try:
            return self._written(tiers)
        except InvalidInput as error:
            where = location(self._project, "cascade")
            problems = (replace(problem, where=f"{where}: {problem.where}") for problem in error.problems)
            raise InvalidInput(problems) from None

    def _explicit_cascade_in(self, front_file: str) -> Cascade | None:
        """Return the explicit cascade with its certificate, if it has been certified as part of a cached front.

        Pasting the output of `coe plan --yaml` thus causes no second test on the same rows, which would be stricter.
        """
        cache = self._project.cache
        tiers = self._explicit_tiers()
        looks = self._error_budget().looks
        if any(tier.is_open for tier in tiers):
            return None

        is_search_current = self._certificate_inputs().items() <= cache.recorded_inputs(front_file).items()
        if not is_search_current:
            return None

        explicit = tuple(tier.choices[0] for tier in tiers)
        front = files.read(cache.path(front_file), Front)
        fronts = self._recorded_fronts(front_file) or [front]
        name = f"certified-{Path(front_file).stem}"

        # A cascade may have been pasted before half precision was tested, and then keeps its certificate without it.
        def certified() -> Iterator[Cascade]:
            yield from self._test_all(fronts, front, looks, name)
            if self._rounding_of(front).precisions(self._predictions.table().members):
                yield from self._test_all(fronts, front, looks, f"{name}-unrounded", allows_half=False)

        for cascade in certified():
            if cascade.members == (front.reference,) and front.epsilon < 0:
                continue  # it has no gain

            # Unchanged looks show that this test has been recorded before.
            if cascade.tiers == explicit and cascade.certificate and cascade.certificate.looks == looks:
                return cascade
        return None

    def _not_certified(self, front: Front, reference: Cascade) -> NotCertified:
        """Return the error for an explicit cascade of which only the reference model passed."""
        assert reference.certificate is not None
        rounding = self._rounding_of(front)
        reason = explain_failure(
            front,
            reference,
            self._predictions.table().split(CERTIFICATION_SPLIT),
            rounding.without_half_precision(),
            find_limit=partial(
                self._explicit_cascade().certifiable_loss, reference.certificate.looks, rounding=rounding
            ),
            is_label_free=self._project.file.is_label_free,
        )
        return NotCertified(reason, front.candidates[0].cascade)


def _pays_for_accuracy(workload: Workload) -> bool:
    return (workload.seeks_accuracy or workload.mistake_usd is not None) and not workload.is_label_free


def _looks_of(certified: Sequence[Cascade]) -> Looks:
    certificate = certified[0].certificate
    assert certificate is not None
    return certificate.looks


def _has_built_in_rules(front: Front) -> bool:
    return have_built_in_rules(point.cascade for point in (*front.points, *front.candidates, *front.path))


def _without_recall_losses(cascade: Cascade) -> Cascade:
    """Keep a warning out of plans, whose fingerprints decide what is redeployed. `coe check` reports it."""
    assert cascade.compared is not None
    return cascade.model_copy(update={"compared": cascade.compared.model_copy(update={"recall_losses": ()})})


def _are_proportional(first: CallCosts, second: CallCosts) -> bool:
    """Return whether two sets of costs have about the same ratios between the models."""
    first_means, second_means = (np.atleast_2d(costs.per_call).mean(axis=0) for costs in (first, second))
    ratios = first_means[second_means > 0] / second_means[second_means > 0]
    return not len(ratios) or bool(ratios.max() <= SAME_COST_RATIO * ratios.min())
