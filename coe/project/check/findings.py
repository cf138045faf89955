"""The data behind `coe check` for classifiers. `note_list.py` and `result.py` format it."""

from __future__ import annotations

from dataclasses import dataclass

from coe.cost.money import against_cheapest_single, monthly
from coe.io.data.dataset import DataSummary
from coe.placement.owned_fleet import OwnedFleet
from coe.placement.solver.cpu_time import CpuTime
from coe.project.check.cheaper_model import CheaperModel
from coe.project.check.instance_notes import CheaperTypes
from coe.project.check.simpler_option import SimplerOption
from coe.router.audit_sizing import AuditForecast
from coe.types import Plan
from coe.types.cascades import ClassFound
from coe.types.notes import Note
from coe.types.recall_losses import RecallLoss


@dataclass(frozen=True)
class LabeledAccuracy:
    """The true accuracy of a plan with a label-free guarantee, on the held-out rows that do have labels."""

    rows: int
    accuracy: float
    reference_accuracy: float


@dataclass(frozen=True)
class CheckFindings:
    """The fields of a `Check`. New advice is a note, and needs no field.

    Attributes:
        name: The project's name.
        plan: The cheapest plan that meets the requirements.
        found: A summary of the data.
        has_cascade: Whether any cascade could be certified.
        classes: The recall of every class, with the largest loss first.
        cheaper_types: Instance types that `machines` does not list and that would save over 10%, if there are any.
        is_rebalanced: Whether rare classes seem to be more frequent in the data than in production.
        comparisons: A sentence for every model that was compared with its library's pipeline.
        notes: Warnings, tips and remarks about the data, the predictions, the timings and the instance types.
            `Check.all_notes` adds those that follow from the other fields.
        is_written: Whether `coe.yaml` has a `cascade`.
        refusal: Why that cascade is not certified and cannot be served. Empty if it is certified.
        cheapest: The plan without the `placement` in `coe.yaml`. None if that key is not set.
        cheaper_model: A single model that costs no more than the plan, if there is one.
        on_labels: The true accuracy, if the guarantee is label-free and some held-out rows have labels.
        simpler_option: A cascade with fewer models that gets most of the saving, if there is one.
        cpu_time: The predicted CPU time per query at the planned load. None unless all models run on CPU nodes.
        daily_cycle: The plan with the month that it would have if its constant load were the peak of a daily cycle.
        audits: The cost and detection delay of the audits; None without audits, and in shadow mode.
        monitoring: How live accuracy is monitored, in words.
        refutation: The audits in the project's ledger that refute the certificate, in words; empty if none do.
        owned_fleet: The free GPUs and the highest load, if the plan runs on owned or reserved GPU servers.
        log_status: Whether the reference model was compared with its logged answers, in words; empty without a log.
        recall_losses: The rare classes of which the plan finds materially less than the user's model does.
        is_on_cheapest_node: Whether the plan rents only one node of the cheapest type.
    """

    name: str
    plan: Plan
    found: DataSummary | None
    has_cascade: bool = True
    classes: tuple[ClassFound, ...] = ()
    cheaper_types: CheaperTypes | None = None
    is_rebalanced: bool = False
    comparisons: tuple[str, ...] = ()
    notes: tuple[Note, ...] = ()
    is_written: bool = False
    refusal: str = ""
    cheapest: Plan | None = None
    cheaper_model: CheaperModel | None = None
    on_labels: LabeledAccuracy | None = None
    simpler_option: SimplerOption | None = None
    cpu_time: CpuTime | None = None
    daily_cycle: Plan | None = None
    audits: AuditForecast | None = None
    monitoring: str = ""
    refutation: str = ""
    owned_fleet: OwnedFleet | None = None
    log_status: str = ""
    recall_losses: tuple[RecallLoss, ...] = ()
    is_on_cheapest_node: bool = False

    @property
    def is_choice_open(self) -> bool:
        """Whether the plan costs more than the single model that it is compared with."""
        cost = monthly(against_cheapest_single(self.plan))
        return self.cheaper_model is not None and not cost.is_same and (cost.saved or 0.0) < 0
