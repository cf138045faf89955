"""The notes of `coe check` and `coe plan`, and their codes.

Programs match on the codes, so a released code keeps its name and its meaning. `docs/note_codes.py` describes each.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import FrozenInstanceError
from typing import Any, Literal, NoReturn, get_args

Severity = Literal["warning", "tip", "info"]
"""A warning needs a decision or a correction, a tip may lower the cost, and an info needs no action."""

WarningCode = Literal[
    # The data.
    "files_left_out",
    "empty_rows",
    "empty_cells",
    "image_format_mistimed",
    "image_format_not_served",
    "undecodable_images",
    "columns_not_features",
    "single_row_classes",
    "conflicting_labels",
    "balanced_classes",
    "prevalence_without_labels",
    "ignored_labels",
    "long_texts_rejected",
    "long_texts_truncated",
    "long_texts_in_windows",
    "text_length_limit",
    "certified_length",
    # The models.
    "assumed_score_scale",
    "assumed_input_option",
    "early_stopping_ignored",
    "other_library_version",
    "not_compared_with_library",
    "differs_from_library",
    "unconfirmed_replies",
    "costly_prompt",
    "quantized_checkpoint",
    "one_class_answers",
    "no_better_than_majority",
    "assumed_class_order",
    "nondeterministic_model",
    "mlflow_version",
    "student_not_trained",
    "unanswered_rows",
    "unreadable_logged_replies",
    "classes_from_log",
    "classes_missing_from_log",
    "too_few_voters",
    # The guarantee.
    "not_certified",
    "certificate_refuted",
    "certificate_predates_drift",
    "recall_loss",
    # The timings and the hardware.
    "timing_for_cpu_model",
    "timing_for_unknown_device",
    "timing_of_other_variant",
    "timing_without_precision",
    "timing_contradicted",
    "timing_unrepresentative",
    "gpu_unmeasured",
    "gpu_build_missing",
    "operators_uncounted",
    "gpu_occupied",
    "gpu_unfit",
    "gpu_not_checked",
    "deployment_settings",
    "tensor_left_on_cpu",
    "vnni_missing",
    "vnni_unknown",
    "retired_instance_type",
    "spot_only_instance_type",
    "unknown_bandwidth",
    "zone_traffic",
    "loading_memory",
    "image_memory",
    "serial_image_decoding",
    "slow_replicas",
    "no_latency_margin",
    "extra_routers_are_cheaper",
    "slower_http_path",
    "needs_load_balancer",
    # The cost.
    "cheaper_single_model",
    "fixed_fleet_loses",
    "autoscaled_baseline_cheaper",
    "preprocessing_bottleneck",
    "network_bottleneck",
    "preprocessing_and_network_bottleneck",
    "paid_nodes_uncounted",
    "paid_nodes_idle",
    "price_far_from_list",
    # Keys that have no effect.
    "placement_unused",
    "spot_unused",
    "sites_unlinked",
    "setting_unused",
    # The load and autoscaling.
    "doubtful_load_trace",
    "load_above_plan",
    "autoscaling_constant_load",
    "low_headroom",
    "load_above_capacity",
    "max_cost_below_plan",
    "max_replicas_below_plan",
    "max_replicas_overloaded",
    "cold_start",
    "cold_start_rejects",
    "cold_start_skips_audits",
    # The service.
    "upload_too_large",
    "cluster_unreachable",
    "ledger_store_unreachable",
    "ledger_unreadable",
    "release_pinned",
    "record_unreachable",
    "recorded_plan",
    # An unpickled warning that has none of these codes.
    "from_earlier_release",
]
TipCode = Literal[
    "cheaper_option",
    "cheaper_instance_types",
    "autoscaling",
    "at_peak",
    "more_rows",
    "simpler_cascade",
    "tip_from_earlier_release",
]
InfoCode = Literal[
    "more_accurate_cascade",
    "cascade_passed_over",
    "matches_pipeline",
    "log_status",
    "plan_change",
    "measured_timings",
    "awaiting_evidence",
    "promising_gpu",
    "spare_timing",
    "server_speed_estimated",
    "router_tokenizes",
    "request_size",
    "stays_in_float32",
    "gpu_same_decisions",
    "gpu_changes_decisions",
    "unused_gpu",
    "paid_capacity",
    "spare_paid_nodes",
    "assumed_constant_load",
    "cost_ceiling",
    "replica_ceiling",
    "ceiling_cuts_standby",
    "no_standby",
    "voter_outage",
    "deployment_replicas",
    "deployment_scaling",
    "deployment_timing",
    "moderation_flags",
    "moderation_off",
    "remark_from_earlier_release",
]
NoteCode = WarningCode | TipCode | InfoCode

SEVERITIES: dict[NoteCode, Severity] = {
    **dict.fromkeys(get_args(WarningCode), "warning"),
    **dict.fromkeys(get_args(TipCode), "tip"),
    **dict.fromkeys(get_args(InfoCode), "info"),
}
"""The severity of every code."""


class Note(str):
    """A warning, tip or remark, with a stable code. It is immutable.

    A note is also a string, which equals its text, so it can be printed, joined and searched as one.

    Attributes:
        code: The cause. The wording of the text may change between releases, but the code does not.
        saved_usd: For a tip, the estimated saving per month; 0 if it depends on something that the project omits.
        gpus: For ``unused_gpu``, their number and type, such as ``2 x L4``.
        machine: For ``unused_gpu``, the machine that has them.
        running_usd: For ``plan_change``, the monthly cost of the running plan.
        usd: For ``plan_change``, the monthly cost of the new plan.
        reasons: For ``plan_change``, the measurements that differ from the running plan's figures.
        changes_fleet: For ``plan_change``, whether the cascade, the replicas or the cost differ.
        is_recommended: For ``plan_change``, whether the change is useful, and waits for no further evidence.
    """

    code: NoteCode
    saved_usd: float
    gpus: str
    machine: str
    running_usd: float
    usd: float
    reasons: tuple[str, ...]
    changes_fleet: bool
    is_recommended: bool

    def __new__(
        cls,
        code: NoteCode,
        text: str,
        *,
        saved_usd: float = 0.0,
        gpus: str = "",
        machine: str = "",
        running_usd: float = 0.0,
        usd: float = 0.0,
        reasons: Iterable[str] = (),
        changes_fleet: bool = False,
        is_recommended: bool = False,
    ) -> Note:
        """Create a note. The arguments are its attributes."""
        note = super().__new__(cls, text)
        vars(note).update(code=code, saved_usd=float(saved_usd), gpus=gpus, machine=machine)
        vars(note).update(running_usd=running_usd, usd=usd, reasons=tuple(reasons))
        vars(note).update(changes_fleet=changes_fleet, is_recommended=is_recommended)
        return note

    def __getnewargs__(self) -> tuple[str, str]:  # type: ignore[override]  # `str` takes the text alone
        return self.code, self.text

    def __setattr__(self, name: str, value: object) -> NoReturn:
        raise FrozenInstanceError(f"cannot assign to field {name!r}")

    def __delattr__(self, name: str) -> NoReturn:
        raise FrozenInstanceError(f"cannot delete field {name!r}")

    @property
    def text(self) -> str:
        """The sentences, as a plain string."""
        return str(self)

    @property
    def severity(self) -> Severity:
        """``warning``, ``tip`` or ``info``. It follows from the code."""
        return SEVERITIES[self.code]

    def as_dict(self) -> dict[str, str]:
        """Return the note as `coe check --json` prints it."""
        return {"code": self.code, "severity": self.severity, "text": self.text}


class RoutineNote(str):
    """A note of a cost report that a healthy service has too, so that only the report's details show it."""


def with_code(code: NoteCode, texts: Iterable[str]) -> Iterator[Note]:
    """Yield a note for each text that is not empty. A text that is already a note keeps its own code."""
    for text in filter(None, texts):
        yield text if isinstance(text, Note) else Note(code, text)


def dump_notes(notes: Iterable[Note]) -> list[dict[str, Any]]:
    """Return notes as JSON-compatible values, for a cache."""
    return [{"text": note.text, **vars(note)} for note in notes]


def load_notes(stored: Iterable[dict[str, Any]]) -> list[Note]:
    """Return the notes that `dump_notes` was given."""
    return [Note(**values) for values in stored]
