"""The key `moderation`, and the other settings and notes for clients of OpenAI's and Hugging Face's APIs.

They reach the router as `ClientSettings`, outside the plan, so an edit changes no certificate and restarts no model.
"""

from __future__ import annotations

from collections.abc import Iterator

import yaml

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.data.labels import listed, spelled
from coe.members.served_labels import flagging_labels, scored_labels
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder, location
from coe.project.moderation_proposal import propose_moderation
from coe.project.stages.inputs import Inputs
from coe.types import Plan, Pool
from coe.types.clients import OTHER, CategoriesByLabel, ClientSettings
from coe.types.notes import Note


def check_moderation(project: ProjectFolder, pool: Pool) -> None:
    """Raise `InvalidInput` if the key `moderation` names a label that the service does not score."""
    if not project.file.moderation:
        return

    where = location(project, "moderation")
    if not pool.is_text:
        raise InvalidInput(Problem(where, "applies only to models that read one text", remedy="remove it"))

    labels = scored_labels(pool)
    for label in project.file.moderation:
        if label not in labels:
            remedy = did_you_mean(label, labels) or "remove that entry"
            if label in ("true", "false"):
                remedy = 'write words such as yes and no in quotes: {"yes": harassment}'
            raise InvalidInput(Problem(where, f"must name only the served labels {listed(labels)}", label, remedy))


def client_settings(project: ProjectFolder, inputs: Inputs, reference: str) -> ClientSettings:
    """Return the settings for a service whose certificate refers to this model, which it need not deploy."""
    check_moderation(project, inputs.pool)
    settings = ClientSettings(moderation=_moderation_map(project.file, inputs.pool))

    model = next((member for member in inputs.pool.members if member.name == reference), None)
    if model is None or not model.traits.loads_hub_model:
        return settings

    hypothesis = model.options.get("hypothesis") or None
    classes = model.options.get("classes")
    described = classes if hypothesis and isinstance(classes, dict) else {}
    return ClientSettings(
        moderation=settings.moderation,
        max_length=inputs.max_length(model),
        hypothesis=hypothesis,
        descriptions={spelled(label): str(words) for label, words in described.items()},
    )


def client_notes(file: ProjectFile, plan: Plan) -> Iterator[Note]:
    """Yield the labels that flag a text, or the key that turns `/v1/moderations` on."""
    pool = plan.pool
    if flagging := flagging_labels(pool, _moderation_map(file, pool)):
        yield Note("moderation_flags", _flags_line(flagging, pool))
    elif unmapped := flagging_labels(pool, file.moderation):
        yield Note("moderation_off", _missing_map_note(unmapped))


def _moderation_map(file: ProjectFile, pool: Pool) -> CategoriesByLabel | None:
    """Return the key `moderation`. Without it, a harmless label could flag, unless all are OpenAI's categories."""
    is_unclear = file.moderation is None and not all(flagging_labels(pool, None).values())
    return {} if is_unclear else file.moderation


def _flags_line(flagging: CategoriesByLabel, pool: Pool) -> str:
    entries = [f"{label} ({', '.join(own)})" if own else label for label, own in flagging.items()]
    line = f"/v1/moderations flags: {', '.join(entries)}."

    others = [label for label in scored_labels(pool) if label not in flagging]
    return f"{line} It ignores: {listed(others)}." if others else line


def _missing_map_note(flagging: CategoriesByLabel) -> str:
    without_category = [label for label, categories in flagging.items() if not categories]
    proposed = propose_moderation(flagging) or {without_category[0]: OTHER}
    example = yaml.safe_dump(proposed, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**9)
    return f"/v1/moderations is off. To turn it on, map the harmful labels, as in `moderation: {example.strip()}`."
