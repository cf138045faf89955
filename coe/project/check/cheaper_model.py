"""The choice that `coe check` offers if a single model costs no more than the plan."""

from __future__ import annotations

from dataclasses import dataclass

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.types import Baseline, Workload
from coe.types.cascades import ClassFound
from coe.types.pool import STUDENT


@dataclass(frozen=True)
class CheaperModel:
    """A single model that costs no more than the plan, with the facts needed to choose between the two.

    Attributes:
        single: The model, with its cost and accuracy.
        reference_accuracy: The reference model's accuracy on the held-out rows.
        weakest: The class on which the model's recall is furthest below the reference model's.
        reference_price: A sentence on the reference model's cost, or on why it has none. Empty if the first line of
            `coe check` already states that cost.
        autoscaled_usd: The model's monthly cost with autoscaling, if the plan has a month.
    """

    single: Baseline
    reference_accuracy: float
    weakest: ClassFound
    reference_price: str = ""
    autoscaled_usd: float | None = None

    def describe(self, workload: Workload, *, is_explicit: bool) -> str:
        """Describe the model's cost and quality, and how to select it.

        Args:
            workload: The plan's load and requirements.
            is_explicit: Whether `coe.yaml` has a `cascade`.
        """
        single = self.single
        error_usd_per_hour = 3600 * workload.rate_per_s * (single.mistakes_usd or 0.0)
        usd_per_month = HOURS_PER_MONTH * (single.cost.usd_per_hour_allocation + error_usd_per_hour)
        price = f"{single.member} alone would cost {dollars(usd_per_month)}"
        if self.autoscaled_usd is not None:
            price = f"{single.member} alone would cost {dollars(self.autoscaled_usd)} with autoscaling"

        select = f"write `cascade: [{single.member}]`"
        serve_it = f"To serve it, {select}."
        test_it = f"To test it against the guarantee, {select}."

        if workload.is_label_free:
            advice = test_it if single.is_uncertified else serve_it
            sentences = [f"{price}.", self._disagreement_text(workload.reference), self.reference_price, advice]
        elif single.member == workload.reference:
            sentences = [f"{price}. It is the reference model, with an accuracy of {single.accuracy:.1%}.", serve_it]
        elif single.is_uncertified:
            sentences = [
                f"{price}, and is not certified.",
                self._accuracy_text(workload.reference),
                self.reference_price,
                test_it,
                serve_anyway_advice(single.member, workload, is_explicit=is_explicit),
            ]
        else:
            sentences = [
                f"{price}, and is certified.",
                self._accuracy_text(workload.reference),
                self.reference_price,
                serve_it,
            ]
        return " ".join(sentence for sentence in sentences if sentence)

    def _disagreement_text(self, reference: str) -> str:
        if self.single.member == reference:
            return "It is the reference model."
        return f"It disagrees with the reference model on {1 - self.single.accuracy:.1%} of the held-out rows."

    def _accuracy_text(self, reference: str) -> str:
        recall = self.weakest.found / self.weakest.rows
        reference_recall = self.weakest.by_reference / self.weakest.rows
        return (
            f"On the held-out rows its accuracy is {self.single.accuracy:.1%} "
            f"({reference}: {self.reference_accuracy:.1%}), "
            f"and its recall of class '{self.weakest.name}' {recall:.0%} ({reference}: {reference_recall:.0%})."
        )


def serve_anyway_advice(model: str, workload: Workload, *, is_explicit: bool) -> str:
    """Explain how to serve a model that is not certified: by making it the reference model.

    The result is empty for a student, which cannot be the reference model of its own training.

    Args:
        model: The model's name.
        workload: The plan's load and requirements.
        is_explicit: Whether `coe.yaml` has a `cascade`, which must then change too.
    """
    if model.startswith(STUDENT):
        return ""

    keys = f"`accuracy: within {100 * workload.max_accuracy_loss:.3g}% of {model}`"
    if is_explicit:
        keys += f" and `cascade: [{model}]`"
    return f"To serve it anyway, write {keys}."
