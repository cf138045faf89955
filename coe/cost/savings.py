"""The monthly saving by source: engine, precision, cascade, placement and autoscaling.

The first four are differences between the plan's `saving_steps`, which are priced on fixed fleets. If the baseline
autoscales, each step's rent is reduced by the same share as the baseline's. The last line is the remainder. It is
negative if autoscaling takes a smaller share off the plan's rent.
"""

from __future__ import annotations

from typing import ClassVar, Literal

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly, single_fees_usd_per_hour
from coe.types import FrozenModel, Plan
from coe.types.base import ExtendedModel
from coe.types.loads import MonthCost

Source = Literal["engine", "precision", "cascade", "placement", "autoscaling"]
STEP_SOURCES: tuple[Source, ...] = ("engine", "precision", "cascade", "placement")
NEGLIGIBLE_USD = 0.005
CENTS_BELOW_USD = 100.0
NOTHING_SAVED = "$0"
"""The label of a source that tables and plots leave out."""
SIGN_CONVENTION = "a negative amount reduces the saving"
REPRICED_NOTE = "These figures assume the baseline's planned speed. It runs at another, so the real saving differs."


class SavingLine(FrozenModel):
    """One source of the saving.

    Attributes:
        source: The kind of change.
        change: What changes, in words; empty if nothing does.
        saved_usd: The dollars saved per month; negative if the change reduces the saving.
        usd: The monthly cost after this change and all earlier ones.
        label: `saved_usd` as text, rounded so that the labels add up to that of the total.
    """

    source: Source
    change: str
    saved_usd: float
    usd: float
    label: str


class WaterfallStep(FrozenModel):
    """One bar in a plot of the saving."""

    name: str
    change: str
    saved_usd: float
    usd: float
    label: str


class SavingBreakdown(ExtendedModel):
    """A plan's monthly saving at the planned load. The lines add up to `saved_usd`.

    Attributes:
        baseline: The user's model, in words.
        baseline_usd: Its monthly cost.
        usd: The plan's monthly cost.
        saved_usd: The difference.
        label: `saved_usd` as text.
        lines: One line for each source, in the order in which the changes are made.
        note: A caveat if the service has measured another speed of the baseline than the planned one.
    """

    added: ClassVar[tuple[str, ...]] = ("note",)
    baseline: str
    baseline_usd: float
    usd: float
    saved_usd: float
    label: str
    lines: tuple[SavingLine, ...]
    note: str = ""

    @property
    def has_negative_line(self) -> bool:
        """Whether a source reduces the saving, so that readers need `SIGN_CONVENTION`."""
        return any(line.label.startswith("-") for line in self.lines)

    def waterfall(self) -> tuple[WaterfallStep, ...]:
        """Return the lines as the steps of a plot."""
        return tuple(WaterfallStep(name=line.source, **line.model_dump(exclude={"source"})) for line in self.lines)

    def rows(self) -> list[tuple[str, str, str]]:
        """Return the source, the dollars and the change of each line that matters, followed by the total."""
        lines = [line for line in self.lines if line.label != NOTHING_SAVED]
        rows: list[tuple[str, str, str]] = [(line.source, line.label, line.change) for line in lines]
        return [*rows, ("total", self.label, f"compared with {self.baseline}")]

    def text(self) -> list[str]:
        """Return the breakdown as a table, or as one sentence if the saving has only one source."""
        if sum(abs(line.saved_usd) > NEGLIGIBLE_USD for line in self.lines) < 2:
            source = max(self.lines, key=lambda line: line.saved_usd).source
            return [f"Saved a month: {self.label}, all from the {source}."]

        rows = self.rows()
        width = max(len(label) for _, label, _ in rows)
        table = [f"  {source:<11}  {label:>{width}}  {change}".rstrip() for source, label, change in rows]
        title = f"Saved a month ({SIGN_CONVENTION}):" if self.has_negative_line else "Saved a month:"
        return [title, *table]


def saving_breakdown(plan: Plan, *, is_repriced: bool = False) -> SavingBreakdown | None:
    """Break a plan's saving down by source. Return None if it saves nothing, or if its steps were not recorded.

    Args:
        plan: The plan, with its planned baseline.
        is_repriced: Whether the figures are shown beside a baseline that is priced at another, measured speed.
    """
    month = monthly(plan)
    if not plan.saving_steps or month.single_usd is None or month.is_same or month.single_usd < month.usd:
        return None

    changes: dict[Source, tuple[str, float]] = dict.fromkeys(STEP_SOURCES, ("", 0.0))
    mean_to_peak = plan.mean_rate_per_s / plan.workload.rate_per_s
    rent_share = _baseline_rent_share(plan)

    before_usd = month.single_usd
    for step in plan.saving_steps:
        rent_usd_per_hour = step.usd_per_hour - step.variable_usd_per_hour
        after_usd = HOURS_PER_MONTH * (rent_share * rent_usd_per_hour + mean_to_peak * step.variable_usd_per_hour)
        changes[step.source] = (step.change, changes[step.source][1] + before_usd - after_usd)
        before_usd = after_usd

    autoscaling_usd = 0.0 if plan.month is None else before_usd - month.usd
    changes["autoscaling"] = (_describe_autoscaling(plan, autoscaling_usd), autoscaling_usd)

    total_usd = month.single_usd - month.usd
    digits = _digits(total_usd)
    lines = []
    so_far_usd = 0.0
    for source, (change, saved_usd) in changes.items():
        rounded_usd = round(so_far_usd + saved_usd, digits) - round(so_far_usd, digits)
        label = _label(rounded_usd, digits)

        so_far_usd += saved_usd
        usd = month.single_usd - so_far_usd
        lines.append(SavingLine(source=source, change=change, saved_usd=saved_usd, usd=usd, label=label))

    return SavingBreakdown(
        baseline=month.single_in_words,
        baseline_usd=month.single_usd,
        usd=month.usd,
        saved_usd=total_usd,
        label=_label(total_usd, digits),
        lines=tuple(lines),
        note=REPRICED_NOTE if is_repriced else "",
    )


def _baseline_rent_share(plan: Plan) -> float:
    """Return the baseline's mean rent as a share of that of its fixed fleet."""
    if plan.baseline is None or plan.month is None or plan.month.single_autoscaled is None:
        return 1.0

    fixed_usd_per_hour = plan.baseline.cost.usd_per_hour_allocation - single_fees_usd_per_hour(plan)
    return _rent_share(plan.month.single_autoscaled, fixed_usd_per_hour)


def _rent_share(cost: MonthCost, fixed_usd_per_hour: float) -> float:
    fixed_usd = HOURS_PER_MONTH * fixed_usd_per_hour
    return (cost.usd - cost.fees_usd) / fixed_usd if fixed_usd > NEGLIGIBLE_USD else 1.0


def _describe_autoscaling(plan: Plan, saved_usd: float) -> str:
    """Compare the rents that autoscaling leaves on each side; empty if that does not affect the saving."""
    if plan.month is None or abs(saved_usd) < NEGLIGIBLE_USD:
        return ""

    fixed = plan.saving_steps[-1]
    share = _rent_share(plan.month.served, fixed.usd_per_hour - fixed.variable_usd_per_hour)
    return f"the baseline pays {_baseline_rent_share(plan):.0%} of a fixed fleet's rent, the plan {share:.0%}"


def _digits(total_usd: float) -> int:
    return 2 if total_usd < CENTS_BELOW_USD else 0


def _label(usd: float, digits: int) -> str:
    if abs(usd) < NEGLIGIBLE_USD:
        return NOTHING_SAVED
    return f"{'-' if usd < 0 else ''}${abs(usd):,.{digits}f}"
