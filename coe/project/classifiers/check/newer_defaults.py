"""The advice on `defaults` for a project of classifiers: one tip, and the text of `coe plan --what-if defaults=N`.

The what-if places the cascades that are certified already. It runs no model and no test, so it spends no error budget,
and cannot price a key that needs either.
"""

from __future__ import annotations

from collections.abc import Iterator

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.rare_classes import automatic_limits
from coe.cascade.retesting import tested_points
from coe.errors import Command
from coe.project.classifiers.check.findings import CheckFindings
from coe.project.classifiers.stages.pipeline import Stages
from coe.project.defaults import NEWEST
from coe.project.defaults_change import DefaultsChange, defaults_change
from coe.project.folder import ProjectFolder
from coe.types.label_sets import needs_checksums
from coe.types.notes import Note, NoteCode

_KEY_OF_ADVICE: dict[NoteCode, str] = {
    "automatic_target": "promise.target_utilization",
    "extra_routers_are_cheaper": "extra_routers",
    "fast_preprocessing": "preprocessing",
    "fast_preprocessing_saves": "preprocessing",
    "label_sets_not_compact": "compact_sets",
}
"""The notes that propose a single key of a table."""

_RERUN = "the models run again, and the cascade needs a new certificate"
_UNPRICED = {
    "promise.each_class": "the rare classes need a new certificate, for which more queries may escalate",
    "tokenization": "the models are timed again",
    "preprocessing": _RERUN,
    "compact_sets": "the cascade needs a new certificate",
    "strong_students": "another student may be trained, and the cascade then needs a new certificate",
    "cross_validation": "the students are trained again, and the cascade needs a new certificate",
    "fine_thresholds": "the cascade needs a new certificate, for which fewer queries usually escalate",
    "models.*.decoding": _RERUN,
    "models.*.extract": "the model is called again, for its fees, and the cascade needs a new certificate",
}


def newer_default_keys(project: ProjectFolder) -> tuple[str, ...]:
    """Return the keys that the newest table would change."""
    if project.file.defaults == NEWEST:
        return ()

    change = defaults_change(project, NEWEST)
    keys = (row.key for row in change.rows.values())

    # `service.audits: null` keeps audits off, whatever `monitoring` says.
    return tuple(key for key in keys if key != "monitoring" or change.settings.asks_for_audits)


def defaults_tips(check: CheckFindings) -> Iterator[Note]:
    """Yield the tip for a project that lacks the newest table."""
    if check.newer_defaults:
        what_if = Command("plan", "--what-if", f"defaults={NEWEST}")
        yield Note("newer_defaults", f"`defaults: {NEWEST}` selects better defaults. For their effect: {what_if}")


def is_covered_by_tip(check: CheckFindings, note: Note) -> bool:
    """Return whether a note only proposes a key that the newest table would set."""
    return _KEY_OF_ADVICE.get(note.code) in check.newer_defaults


def keys_without_effect(stages: Stages) -> set[str]:
    """Return the keys of the tables that do not concern a project's models and data."""
    file = stages.plans.project.file
    pool = stages.students.pool
    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)

    has_effect = {
        "promise.each_class": bool(automatic_limits(sample, stages.requirements.workload().delta)),
        "tokenization": not (pool.is_picture or pool.is_pixels) and any(m.traits.loads_hub_model for m in pool.members),
        "preprocessing": pool.is_picture,
        "compact_sets": needs_checksums(len(pool.labels)),
        "strong_students": pool.is_text and file.trains_students and not (file.recipes or file.cascade),
        "cross_validation": stages.students.can_cross_validate,
        "fine_thresholds": _has_thresholds(stages),
    }
    return {key for key, is_effective in has_effect.items() if not is_effective}


def _has_thresholds(stages: Stages) -> bool:
    """Return whether the certificate chooses among confidence thresholds."""
    front = stages.cascades.candidate_front()
    tested = tested_points(front)
    has_threshold = any(tier.threshold is not None for point in tested for tier in point.cascade.tiers)
    return has_threshold and len(tested) > 1 and not front.is_for_budget


def unpriced_lines(change: DefaultsChange, stages: Stages) -> list[str]:
    """Return a sentence for each key that may change the cost, but that the what-if's plan leaves out."""
    unpriced = _UNPRICED.keys() - keys_without_effect(stages)
    return [
        f"Not priced: with `{'.'.join(path)}`, {_UNPRICED[row.key]}."
        for path, row in change.rows.items()
        if row.key in unpriced
    ]
