"""The cascades that a what-if could certify, without a new look at the certification rows.

A test that the project has run already is repeated, since it reveals nothing. Any other test runs on stand-ins for
those rows, with the share of the error budget that it would get. Its result is an estimate, and has no certificate.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Sequence
from copy import copy
from functools import cached_property, partial
from typing import Any

from coe.cascade.accuracy_bounds import bound_all
from coe.cascade.certificates import is_certified_on
from coe.cascade.certify import CERTIFICATION_SPLIT, certify_all
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.cascade.stand_in_rows import with_stand_in_rows
from coe.project.cache import result_key
from coe.project.stages.cascades import Cascades
from coe.project.stages.not_certified import NotCertified
from coe.types import Cascade, Front, Looks
from coe.types.tables import PredictionTable

WOULD_FAIL = "On the calibration rows, it would not be certified."


class ForecastCascades(Cascades):
    """The stage `Cascades` of a variant. It records no attempt.

    Attributes:
        is_forecast: Whether the result of `certified` rests on stand-ins.
    """

    is_forecast = False

    def certified(self) -> tuple[Cascade, ...]:
        """Return the cascades that have passed, or that would probably pass."""
        cascades = super().certified()
        if not self.is_forecast:
            return cascades
        return tuple(cascade.model_copy(update={"certificate": None, "compared": None}) for cascade in cascades)

    def certify_without(self, cascade: Cascade, without: Collection[str]) -> Cascade | None:
        """Return a reduced cascade, unless the whole one has not been tested."""
        return None if self.is_forecast else super().certify_without(cascade, without)

    def table_for_plans(self) -> PredictionTable:
        """Return the predictions, with the stand-ins in a forecast."""
        return self._with_stand_ins if self.is_forecast else super().table_for_plans()

    def with_rows(self, table: PredictionTable) -> ForecastCascades:
        """Return the stage with a table in place of its own stand-ins. It shares what does not depend on them."""
        stage = copy(self)
        stage._with_stand_ins = table
        return stage

    @cached_property
    def _with_stand_ins(self) -> PredictionTable:
        return with_stand_in_rows(self._predictions.table())

    def candidate_front(self) -> Front:
        """Return the front that is certified."""
        return self._once("front", super().candidate_front)

    @cached_property
    def _shared(self) -> dict[Hashable, Any]:
        return {}

    def _once[T](self, key: Hashable, compute: Callable[[], T]) -> T:
        """Return a result that is the same in every rehearsal, and slow to look up in `.coe`."""
        if key not in self._shared:
            self._shared[key] = compute()
        result: T = self._shared[key]
        return result

    def _certify(self, front: Front) -> tuple[Cascade, ...]:
        fronts = self._once("fronts", partial(self._fronts_to_certify, front))
        looks = self._error_budget().looks

        self.is_forecast = not self._is_known(fronts[-1], looks, f"certified-{len(fronts) - 1}")
        return self._test_all(fronts, front, looks, "certified")

    def _explicit_cascade_in(self, front_file: str) -> Cascade | None:
        cascade = self._once(front_file, partial(super()._explicit_cascade_in, front_file))
        sample = self._predictions.table().split(CERTIFICATION_SPLIT)
        return cascade if cascade is not None and is_certified_on(cascade, sample) else None  # not on stand-ins

    def _record_identity(self) -> None:
        """Record nothing."""

    def _record_ladder(self, front: Front, rungs: Sequence[Cascade]) -> bool:
        self.is_forecast = self.is_forecast or self._is_new_ladder(front, rungs)
        return False

    def _test(self, front: Front, looks: Looks, name: str, *, allows_half: bool) -> tuple[Cascade, ...]:
        if self._is_known(front, looks, name):
            return super()._test(front, looks, name, allows_half=allows_half)

        test = bound_all if front.is_for_budget else certify_all
        return test(front, self._with_stand_ins, looks)

    def _rounding(self, cascades: Sequence[Cascade]) -> Rounding:
        return NO_ROUNDING if self.is_forecast else super()._rounding(cascades)  # stand-ins have no reruns

    def _is_known(self, front: Front, looks: Looks, name: str) -> bool:
        """Return whether a front has been tested. A test without any chance to pass is stored, but not recorded."""
        return self._once((name, looks), partial(self._is_stored, front, looks, name))

    def _is_stored(self, front: Front, looks: Looks, name: str) -> bool:
        if self._recorded_attempt(front) is not None:
            return True

        cache = self._project.cache
        file, _ = result_key(name, ())
        if not cache.recorded_inputs(file):  # so that no model runs in half precision for nothing
            return False
        return cache.is_fresh(*result_key(name, (front, self._predictions.table(), looks, self._rounding_of(front))))

    def _failure(self, front: Front, reference: Cascade) -> NotCertified:
        if not self.is_forecast:
            return super()._failure(front, reference)

        tested = front.candidates or front.path or (front.alone,)
        return NotCertified(WOULD_FAIL, tested[0].cascade)
