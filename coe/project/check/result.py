"""The result of `coe check` for classifiers.

Its text fits one screen: the summary, the facts to verify, the warnings and the best tip. `coe plan` prints
`Check.overview`. With `--details`, it prints `Check.details`, which has everything else.

`verdict.py` computes the result, and `note_list.py` collects its notes.
`accuracy_text.py`, `plan_text.py`, `recall_text.py` and `cheaper_model.py` format parts of it.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from html import escape
from typing import Any

from coe.cost.money import against_cheapest_single, dollars, monthly, usd_range
from coe.cost.paid_capacity import idle_nodes
from coe.cost.savings import saving_breakdown
from coe.errors import Command
from coe.io.storage.migrations.check_notes import migrate_check
from coe.ledger.report.findings.transfer import describe_transfer, planned_transfer
from coe.ledger.report.summary import Summary, guarantee_text, planned_summary
from coe.ledger.report.views.month import (
    constant_load_note,
    month_as_dict,
    month_lines,
    node_ranges,
)
from coe.ledger.report.views.summary_text import cost_table, summary_lines, tier_table
from coe.placement.plan_plot import plan_plot
from coe.project.check.accuracy_text import (
    accuracy_sentence,
    budget_sentences,
    is_reference_alone,
    why_reference_alone,
)
from coe.project.check.findings import CheckFindings, LabeledAccuracy
from coe.project.check.note_list import (
    all_notes,
    cost_tips,
    listed_warnings,
    load_balancer_notes,
    passed_over_notes,
)
from coe.project.check.outage_text import outages_as_dicts
from coe.project.check.owned_gpus import headline, owned_fleet_lines
from coe.project.check.paid_notes import paid_capacity_line
from coe.project.check.plan_details import fleet_lines, other_load_lines, source_lines
from coe.project.check.plan_text import latency_line, node_list, passed_over, placement_comparison
from coe.project.check.precision_notes import half_precision_line
from coe.project.check.recall_text import agreement_lines, recall_lines, recall_warning, worst_recall_line
from coe.types import Plan
from coe.types.loads import LoadCurve
from coe.types.notes import Note, NoteCode

__all__ = ["Check", "LabeledAccuracy"]  # pickles may name both in this module

_MISSING_STUDENT = "A student is missing, so a cheaper plan may exist. The warnings give the cause."
_FLEET_CODES: tuple[NoteCode, ...] = (
    "measured_timings",
    "awaiting_evidence",
    "promising_gpu",
    "cost_ceiling",
    "deployment_replicas",
    "deployment_scaling",
    "deployment_timing",
    "moderation_flags",
)
"""The remarks that are shown below the nodes."""
_AUTOSCALING_WARNINGS: tuple[NoteCode, ...] = ("autoscaled_baseline_cheaper", "fixed_fleet_loses")


@dataclass(frozen=True)
class Check(CheckFindings):
    """The result of `coe check`. `str()` returns it as text, and `as_dict()` as numbers.

    `CheckFindings` describes its attributes.
    """

    def __str__(self) -> str:
        data = "" if self.found is None else f"Data: {self.found.headline}."

        return _join_paragraphs(
            [self.summary_text()],
            [
                self._labeled_accuracy_line(),
                self.log_status,
                *passed_over_notes(self),
                self._weakest_class_line(),
                self.monitoring if self._is_monitoring_notable() else "",
                *self._fleet_lines(),
                data,
            ],
            self._warning_paragraph(),
            [f"Tip: {tip}" for tip in self._shown_tips()],
        )

    def __repr__(self) -> str:
        return str(self)

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(migrate_check(state))

    def _repr_html_(self) -> str:
        return check_html(str(self), self.plan)

    @property
    def summary(self) -> Summary:
        """The key figures, each marked as measured or estimated."""
        return planned_summary(self.plan).model_copy(update={"guarantee": self._guarantee()})

    def summary_text(self) -> str:
        """Return the saving and the summary, with which `coe check` and `coe plan` begin."""
        summary = self.summary
        return _join_paragraphs(
            [*self._headline(), monthly(self.plan).basis],
            [] if self.plan_change is None else [self.plan_change.text],
            ["\n".join(summary_lines(summary)), summary.guarantee],
        )

    def overview(self, placement_table: str = "") -> str:
        """Return the summary, the cost and the models of each instance type, the latency and the warnings.

        Args:
            placement_table: An explanation of the placement, to show below the costs.
        """
        return _join_paragraphs(
            [self.summary_text()],
            cost_table(self.summary),
            [placement_table],
            [latency_line(self.plan), *map(str, load_balancer_notes(self.plan))],
            self._warning_paragraph(),
        )

    def details(self, *alternatives: str) -> str:
        """Return the summary, the sources of the saving, the load, the fleet and all notes.

        Args:
            alternatives: Paragraphs on other placements and cascades, to show below the fleet.
        """
        breakdown = saving_breakdown(self.plan)
        cpu_time = "" if self.cpu_time is None else f"{self.cpu_time}."

        facts = _join_paragraphs(
            [self.summary_text(), self._labeled_accuracy_line(), *self.by_class(), self.monitoring],
            [] if breakdown is None else breakdown.text(),
            [*self.load_lines(), cpu_time],
            fleet_lines(self.plan),
            *([paragraph] for paragraph in alternatives),
            other_load_lines(self.plan),
        )

        # The line on a constant load has the advice on autoscaling.
        notes = (note for note in self.all_notes if note.code != "autoscaling" or self.plan.month is not None)
        note_lines = [f"  - {note}" for note in notes if note.text not in facts]
        data = "" if self.found is None else f"Data: {'; '.join(str(self.found).splitlines())}"

        return _join_paragraphs([facts], ["Notes", *note_lines] if note_lines else [], [data, *source_lines(self.plan)])

    def as_dict(self) -> dict[str, object]:
        """Return the result as JSON-compatible values, as `coe check --json` prints it."""
        plan = self.plan
        cost = monthly(plan)
        rejected = passed_over(plan)
        single = monthly(against_cheapest_single(plan))
        breakdown = saving_breakdown(plan)
        simpler = self.simpler_option
        change = self.plan_change
        transfer = planned_transfer(plan)
        return {
            "summary": self.summary.model_dump(mode="json"),
            "usd_per_month": cost.usd,
            "usd_per_month_range": usd_range(plan),
            "single_model": single.single,
            "single_model_usd_per_month": single.single_usd,
            "saved": single.saved,
            "baseline": cost.single,
            "baseline_engine": cost.single_engine or None,
            "baseline_usd_per_month": cost.single_usd,
            "saved_against_baseline": cost.saved,
            "saved_usd_per_month_by_source": None
            if breakdown is None
            else {line.source: line.saved_usd for line in breakdown.lines},
            "cpu_s_per_query": None if self.cpu_time is None else self.cpu_time.total_s,
            "simpler_option": None
            if simpler is None
            else {"line": simpler.line, "usd_per_month": simpler.usd, "share_of_saving": simpler.share},
            "load": plan.month.load if plan.month else str(LoadCurve.constant(plan.workload.rate_per_s)),
            "month": month_as_dict(plan),
            "month_with_daily_cycle": None if self.daily_cycle is None else month_as_dict(self.daily_cycle),
            "mistakes_usd_per_month": cost.mistakes_usd,
            "single_model_mistakes_usd_per_month": single.single_mistakes_usd,
            **self._quality_metrics(),
            "audits": None if self.audits is None else asdict(self.audits),
            "reach": list(plan.stats.reach),
            "tiers": [list(tier.members) for tier in plan.cascade.tiers],
            "voter_outages": outages_as_dicts(plan),
            "transfer_per_month": None if transfer is None else transfer.model_dump(),
            "machines": {node.node_type: node.count for node in plan.nodes},
            "idle_paid_nodes": idle_nodes(plan),
            "owned_fleet": None if self.owned_fleet is None else self.owned_fleet.model_dump(mode="json"),
            "cheaper_types": None if self.cheaper_types is None else self.cheaper_types.model_dump(mode="json"),
            "basis": cost.basis,
            "comparisons": list(self.comparisons),
            "certified": not self.refusal,
            "log_status": self.log_status,
            "refusal": self.refusal,
            "refutation": self.refutation,
            "single_model_certified": None if single.single is None else not single.is_single_uncertified,
            "cheapest_placement_usd_per_month": None if self.cheapest is None else monthly(self.cheapest).usd,
            "replanning": None
            if change is None
            else {
                "running_usd_per_month": change.running_usd,
                "usd_per_month": change.usd,
                "changes_fleet": change.changes_fleet,
                "recommended": change.is_recommended,
                "reasons": list(change.reasons),
            },
            "warnings": list(self.warnings),
            "notes": [note.as_dict() for note in self.all_notes],
            "classes": [recall.model_dump() for recall in self.classes],
            "recall_losses": [loss.model_dump() for loss in self.recall_losses],
            "passed_over": None if rejected is None else rejected.model_dump(),
        }

    @property
    def all_notes(self) -> tuple[Note, ...]:
        """Every warning, tip and remark, in this order. Each has a `code`, a `severity` and a `text`."""
        return all_notes(self)

    @property
    def warnings(self) -> tuple[str, ...]:
        """The texts of `notes`, whatever their severity, after the warning about rare classes if there is one."""
        return tuple(filter(None, [recall_warning(self.plan.workload, self.recall_losses), *map(str, self.notes)]))

    @property
    def plan_change(self) -> Note | None:
        """The running plan beside this one, if the service has measured something that the running plan lacks."""
        return next((note for note in self.notes if note.code == "plan_change"), None)

    @property
    def best_tip(self) -> Note | None:
        """The change that would save most. None if there is none, or if something else must be settled first."""
        if self.refusal or self.is_choice_open:
            return None
        return max(cost_tips(self), key=lambda tip: tip.saved_usd, default=None)

    def placement(self) -> str:
        """Compare the cost of the `placement` in `coe.yaml` with the cheapest. Empty if that key is not set."""
        if self.cheapest is None:
            return ""
        return placement_comparison(self.plan, self.cheapest)

    def load_lines(self) -> list[str]:
        """Describe the load, and the monthly cost with and without autoscaling."""
        return month_lines(self.plan) or [constant_load_note(self.plan, self.daily_cycle)]

    def tiers(self, *, cards: bool = False) -> list[str]:
        """Return a table with a line per tier: its share of the queries, its models, when it answers, and its nodes.

        Args:
            cards: Show GPU types without their instance types, for a narrow screen.
        """
        return tier_table(self.summary.tiers, is_narrow=cards)

    def accuracy(self) -> str:
        """Describe the measured accuracy and the certificate."""
        summary = self.summary
        figure = "" if self.refusal else accuracy_sentence(summary.accuracy)
        line = f"{figure} {summary.guarantee}".lstrip()
        return "\n".join(filter(None, [line, self._labeled_accuracy_line()]))

    def by_class(self) -> Iterator[str]:
        """Yield sentences on individual classes.

        They name a cheaper cascade that was rejected for missing a class, and give the recall of classes that are
        rare, have a guarantee, or differ from the reference model's.
        """
        yield from passed_over_notes(self)

        if self.plan.workload.is_label_free:
            yield from map(self._at_peak, agreement_lines(self.plan, self.classes))
        else:
            yield from map(self._at_peak, recall_lines(self.plan, self.classes))

    def _headline(self) -> list[str]:
        """Return the saving, with the recall that it costs."""
        return [
            _uncertified_headline(self.plan) if self.refusal else headline(self.owned_fleet, self.plan),
            "" if self.refusal else half_precision_line(self.plan),
            recall_warning(self.plan.workload, self.recall_losses),
            self.placement(),
            *(note for note in self.notes if note.code == "cheaper_option"),
            _MISSING_STUDENT if any(note.code == "student_not_trained" for note in self.notes) else "",
            paid_capacity_line(self.plan),
            *owned_fleet_lines(self.owned_fleet, self.plan),
        ]

    def _guarantee(self) -> str:
        """State the certificate, or what has refused or refuted it. For the reference model alone, explain why."""
        if self.refusal:
            return self.refusal
        if is_reference_alone(self.plan):
            return why_reference_alone(
                self.plan,
                is_written=self.is_written,
                has_cascade=self.has_cascade,
                is_on_cheapest_node=self.is_on_cheapest_node,
            )

        certificate = self.refutation or guarantee_text(self.plan, self.found.group if self.found else "")
        return " ".join([certificate, *budget_sentences(self.plan)])

    def _labeled_accuracy_line(self) -> str:
        """Return the true accuracy of a label-free plan. Empty if no held-out row has a label."""
        labeled = self.on_labels
        if labeled is None:
            return ""

        text = f"Accuracy on the {labeled.rows:,} labeled held-out rows: {labeled.accuracy:.1%}"
        reference = self.plan.workload.reference
        if self.plan.cascade.members != (reference,):
            text += f" ({reference}: {labeled.reference_accuracy:.1%})"
        return f"{text}."

    def _weakest_class_line(self) -> str:
        if self.plan.workload.is_label_free:
            return self._at_peak(" ".join(agreement_lines(self.plan, self.classes)))
        return "" if self.recall_losses else self._at_peak(worst_recall_line(self.plan, self.classes))

    def _at_peak(self, sentence: str) -> str:
        """Mark a sentence on classes, which describes the loose threshold if the plan has two."""
        return f"At a peak: {sentence}" if sentence and self.plan.cascade.borderline is not None else sentence

    def _is_monitoring_notable(self) -> bool:
        """Return whether audits cost extra, or are absent."""
        if self.audits is None:
            return True
        return bool(self.audits.fees_usd_per_month) or self.plan.audit_tier_usd_per_month >= 0.01

    def _shown_tips(self) -> Iterator[Note]:
        """Yield the best tip that repeats no other advice."""
        if self.refusal or self.is_choice_open:
            return

        tips = [tip for tip in cost_tips(self) if tip.code != "cheaper_option"]  # the first lines have those
        if any(warning.code in _AUTOSCALING_WARNINGS for warning in listed_warnings(self)):
            tips = [tip for tip in tips if tip.code != "autoscaling"]

        if tips:
            yield max(tips, key=lambda tip: tip.saved_usd)

    def _warning_paragraph(self) -> list[str]:
        warnings = [f"  - {warning}" for warning in listed_warnings(self)]
        return ["Warnings", *warnings] if warnings else []

    def _fleet_lines(self) -> Iterator[str]:
        """Yield the nodes, and the load that they are planned for."""
        plan = self.plan
        month = plan.month
        if month is not None and month.is_autoscaled and month.load_kind != "constant":
            yield f"Nodes, autoscaled: {node_ranges(month.autoscaled)}."
        else:
            yield f"Nodes, running 24/7: {node_list(plan)}."
        yield from load_balancer_notes(plan)
        yield from (note for note in self.notes if note.code in _FLEET_CODES)
        if (transfer := planned_transfer(plan)) is not None:
            yield describe_transfer(plan, transfer, " a month")

        unused: dict[str, list[str]] = {}
        for note in self.notes:
            if note.code == "unused_gpu":
                unused.setdefault(note.machine, []).append(note.gpus)
        if unused:
            gpus = "; ".join(f"{', '.join(groups)} of {machine}" for machine, groups in unused.items())
            yield f"Unused GPUs: {gpus}. For the reasons: {Command('plan', '--details')}"

        yield constant_load_note(plan, None) if month is None else f"Load: {month.load}."

    def _quality_metrics(self) -> dict[str, float | None]:
        """Return the accuracy. A label-free plan also has a disagreement rate, and its accuracy may be unknown."""
        stats = self.plan.stats
        certificate = self.plan.cascade.certificate
        if not self.plan.workload.is_label_free:
            metrics: dict[str, float | None] = {"accuracy": stats.accuracy}
            if certificate is not None and certificate.min_accuracy is not None:
                metrics["min_accuracy"] = certificate.min_accuracy
            return metrics

        return {
            "accuracy": None if self.on_labels is None else self.on_labels.accuracy,
            "differs": 1 - stats.accuracy if certificate is None else certificate.loss_rate,
        }


def _uncertified_headline(plan: Plan) -> str:
    """State the cost of a plan that cannot be deployed, without calling the difference a saving."""
    cost = monthly(plan)
    baseline = ""
    if cost.single_usd is not None and not cost.is_single:
        baseline = f", against {dollars(cost.single_usd)} for {cost.single_in_words}"
    return f"Not certified: {cost.what} would cost about {dollars(cost.usd)} a month{baseline}."


def _join_paragraphs(*paragraphs: list[str]) -> str:
    """Join lists of lines with a blank line between them. Empty lines and lists are omitted."""
    texts = ("\n".join(filter(None, lines)) for lines in paragraphs)
    return "\n\n".join(filter(None, texts))


def check_html(text: str, plan: Plan) -> str:
    """Return the result's text with its table of tiers, and the plot of its plan."""
    # Inside an image, the plot's styles cannot affect the notebook. The classes keep MathJax away from dollar signs.
    plot = base64.b64encode(plan_plot(plan).encode()).decode()
    return (
        f'<pre class="tex2jax_ignore mathjax_ignore" style="white-space: pre-wrap">{escape(text)}</pre>'
        f'<img alt="Placement and node cost" style="max-width: 100%" src="data:image/svg+xml;base64,{plot}">'
    )
