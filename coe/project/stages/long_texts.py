"""The key `long_texts`: the models' token limits, the rows that these exclude, and the notes about long rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cost.window_limits import served_token_limits
from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.hub.tokenizing import MAX_WINDOWS
from coe.members.inputs import own_columns
from coe.members.token_limits import LengthGuard
from coe.project.cache import digest
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder, location
from coe.router.certified_length import certified_length, covered_length, skips_early_tiers
from coe.types import IntArray, Member, Plan, Pool
from coe.types.notes import Note, NoteCode
from coe.types.pool import STUDENTS
from coe.types.token_limits import TokenLimit
from coe.types.workloads import Payload

TOKENIZERS = f"{STUDENTS}/tokenizers"
"""The folder of the copies that routers read. Like a learned gate, they are deployed with the project."""

_BATCH_ROWS = 256


def is_configured(file: ProjectFile) -> bool:
    """Return whether the project or one of its models' entries chooses `long_texts`."""
    entries = [entry for entry in file.models.values() if isinstance(entry, dict)]
    options = [entry["options"] for entry in entries if isinstance(entry.get("options"), dict)]
    return (
        file.long_texts != "truncate"
        or _reads_whole_texts(file)
        or any("long_texts" in keys for keys in (*entries, *options))
    )


def with_long_texts(member: Member, file: ProjectFile, *, is_text: bool) -> Member:
    """Return a transformer with the project's choice as its option, unless it has its own or truncates."""
    choice = file.long_texts
    if is_text and _reads_whole_texts(file):
        has_scores = file.is_multi_label or member.threshold is not None or member.score is not None
        choice = "windows" if has_scores and not member.is_prompted else "reject"

    if not member.traits.loads_hub_model or choice == "truncate":
        return member
    return member.model_copy(update={"options": {"long_texts": choice} | member.options})


def _reads_whole_texts(file: ProjectFile) -> bool:
    """Return whether the default is not to truncate, since the harmful part may follow the token limit."""
    return "long_texts" not in file.model_fields_set and (file.is_multi_label or bool(file.moderation))


def _choice_of(member: Member) -> str:
    return str(member.options.get("long_texts") or "truncate") if member.traits.loads_hub_model else "truncate"


def _has_texts(pool: Pool) -> bool:
    return pool.is_text or pool.is_record


# --- Limits -----------------------------------------------------------------------------------------------------------


def token_limits(project: ProjectFolder, pool: Pool) -> tuple[TokenLimit, ...]:
    """Return the limits of the models that do not truncate, and write their tokenizers to the project's folder.

    Of models that split texts alike, only the strictest is listed.

    Raises:
        InvalidInput: The project has `long_texts`, but no transformer that reads texts.
    """
    choice = project.file.long_texts
    transformers = [member for member in pool.members if member.traits.loads_hub_model and _has_texts(pool)]
    if choice != "truncate" and not transformers:
        rule = "applies only to transformers that read texts, and the project has none"
        raise InvalidInput(Problem(location(project, "long_texts"), rule, choice, "remove it"))

    limits = [_token_limit(project, member, pool) for member in transformers if _choice_of(member) != "truncate"]
    strictest: dict[object, TokenLimit] = {}
    for limit in sorted(limits, key=lambda limit: limit.max_tokens):
        strictest.setdefault((limit.tokenizer, limit.prompt, limit.columns), limit)
    return tuple(strictest.values())


def _token_limit(project: ProjectFolder, member: Member, pool: Pool) -> TokenLimit:
    stored = project.cache.get_json(
        f"token-limits/{digest(member.name)[:16]}.json",
        {"model": fingerprint(member, project.folder), "classes": digest(*pool.classes, *pool.labels)},
        Any,
        partial(_read_limit, project.folder, member, pool),
    )

    path = f"{TOKENIZERS}/{digest(stored['tokenizer'])[:16]}.json"
    if not (project.folder / path).is_file():
        (project.folder / TOKENIZERS).mkdir(parents=True, exist_ok=True)
        files.write_text(project.folder / path, stored["tokenizer"])

    columns = own_columns(member, pool) or tuple(column.name for column in pool.columns)
    return TokenLimit(**stored | {"tokenizer": path}, model=member.name, columns=columns)


def _read_limit(folder: Path, member: Member, pool: Pool) -> dict[str, Any]:
    from coe.members.runners.transformers_runner import TransformersRunner  # imports torch

    runner = make_runner(member, pool, folder).inner
    assert isinstance(runner, TransformersRunner)
    return runner.text_capacity()._asdict()


def max_length(
    project: ProjectFolder, pool: Pool, member: Member, rows: NDArray[Any], rows_fingerprint: str
) -> int | None:
    """Return the tokens that a transformer reads at once, including special ones, or None if it reads no texts."""
    if not _has_texts(pool):
        return None

    _, limit = _cached_count(project, pool, member, rows, rows_fingerprint)
    return limit or None


def without_long_rows(project: ProjectFolder, rows: DataSet, limits: Sequence[TokenLimit]) -> DataSet:
    """Return the rows that a service would accept, with a warning about the others in their summary.

    Raises:
        InvalidInput: All rows are too long.
    """
    too_long = LengthGuard(limits, project.folder).too_long(list(rows.x))
    if not too_long:
        return rows

    exceeded = dict.fromkeys(f"the {limit.max_tokens:,} tokens that {limit.model} reads" for limit in too_long.values())
    if len(too_long) == len(rows):
        rule = f"rejects every row, because all exceed {' or '.join(exceeded)}"
        remedy = "write `long_texts: truncate`, or use shorter texts"
        raise InvalidInput(Problem(location(project, "long_texts"), rule, remedy=remedy))

    accepted = rows.rows(np.delete(np.arange(len(rows)), list(too_long)))
    if rows.found is None:
        return accepted

    note = Note(
        "long_texts_rejected",
        f"{len(too_long):,} of {len(rows):,} rows exceed {' or '.join(exceeded)}. The service rejects such texts, so "
        "the certificate and the plan leave them out.",
    )
    splits = {name: int((accepted.splits == name).sum()) for name in rows.found.splits}
    return replace(accepted, found=replace(rows.found, splits=splits, notes=(*rows.found.notes, note)))


def with_certified_length(payload: Payload, rows: DataSet) -> Payload:
    """Add the length that the certification rows cover to a payload, if its texts are scored in windows."""
    if not payload.mean_tokens:
        return payload
    return payload.model_copy(update={"certified_length": covered_length(_lengths(rows.split(CERTIFICATION_SPLIT).x))})


def _lengths(items: NDArray[Any]) -> IntArray:
    return np.fromiter(map(len, items[:, 0]), dtype=np.int64)


# --- Notes ------------------------------------------------------------------------------------------------------------


def long_row_notes(
    project: ProjectFolder,
    pool: Pool,
    members: Sequence[Member],
    rows: NDArray[Any],
    rows_fingerprint: str,
    rows_name: str = "rows",
) -> Iterator[Note]:
    """Yield a note for each model that truncates some rows, or scores them in windows.

    Args:
        project: The project.
        pool: Its classes and input format.
        members: The models to count for.
        rows: The inputs.
        rows_fingerprint: Their fingerprint.
        rows_name: What the note calls them.
    """
    for member in members:
        if not member.traits.has_token_limit or not _has_texts(pool) or _choice_of(member) == "reject":
            continue

        count, limit = _cached_count(project, pool, member, rows, rows_fingerprint)
        if count:
            finding = f"{count:,} of {len(rows):,} {rows_name} exceed the {limit:,} tokens that {member.name} reads"
            code: NoteCode = "long_texts_in_windows" if _choice_of(member) == "windows" else "long_texts_truncated"
            yield Note(code, finding + _consequence(project, member))


def window_limit_notes(plan: Plan) -> Iterator[Note]:
    """Yield a note on the longest text that the service scores in windows."""
    for stated, served in zip(plan.pool.token_limits, served_token_limits(plan), strict=True):
        note = f"The service rejects texts above {served.max_tokens:,} tokens"
        if served.max_tokens < stated.max_tokens:
            yield Note(
                "text_length_limit",
                f"{note}, because their windows may not finish in time. A higher `promise.p99` or faster machines "
                f"allow up to {stated.max_tokens:,}.",
            )
        elif served.window_tokens:
            yield Note("text_length_limit", f"{note}, which need more than {MAX_WINDOWS} windows.")


def certified_length_notes(plan: Plan, items: NDArray[Any]) -> Iterator[Note]:
    """Yield a note on the length that the certificate covers, and on what the service does with longer texts."""
    length = certified_length(plan)
    if length is None:
        return

    if skips_early_tiers(plan):
        effect = f"Longer ones go straight to {' + '.join(plan.cascade.tiers[-1].members)}."
        if count := int((_lengths(items) > length).sum()):
            effect += f" That applies to {count:,} of {len(items):,} rows, which the planned cost does not reflect."
    else:
        effect = "Longer ones get uncertified answers, because no later tier has windows."
        if plan.workload.reference not in plan.cascade.members:
            effect += f" To send them to {plan.workload.reference}, write `monitoring: audits`."
    yield Note(
        "certified_length", f"{_coverage(plan, length)} {effect} If you expect many, add such texts to the data."
    )


def uncertified_row_notes(plan: Plan, items: NDArray[Any]) -> Iterator[str]:
    """Yield a warning if a sample of a table to score has texts that the plan's certificate does not cover."""
    length = certified_length(plan)
    if length is not None and (count := int((_lengths(items) > length).sum())):
        yield (
            f"{_coverage(plan, length)} {count:,} of {len(items):,} sampled rows are longer, and may get wrong answers "
            "from an early tier. To certify on this table instead, use --differs."
        )


def _coverage(plan: Plan, length: int) -> str:
    size = f"rows of up to {length:,} bytes" if plan.pool.is_record else f"texts of up to {length:,} characters"
    return f"The certificate covers {size}."


def _consequence(project: ProjectFolder, member: Member) -> str:
    if _choice_of(member) == "windows":
        return " at once, and are scored in windows."
    if member.name not in project.file.models or "long_texts" in member.options:
        return ", and are truncated."
    return ", and are truncated. To change that, set `long_texts: reject` or `long_texts: windows`."


def _cached_count(
    project: ProjectFolder, pool: Pool, member: Member, rows: NDArray[Any], rows_fingerprint: str
) -> list[int]:
    return project.cache.get_json(
        f"long-texts/{digest(member.name)[:16]}.json",
        {"data": rows_fingerprint, "model": fingerprint(member, project.folder)},
        Any,
        partial(_count_long_rows, project.folder, member, pool, rows),
    )


def _count_long_rows(folder: Path, member: Member, pool: Pool, rows: NDArray[Any]) -> list[int]:
    """Return the number of rows above a model's token limit, and that limit."""
    runner = make_runner(member, pool, folder)

    count = limit = 0
    for start in range(0, len(rows), _BATCH_ROWS):
        batch_count, limit = runner.inner.count_long_texts(runner.inputs(rows[start : start + _BATCH_ROWS]))
        count += batch_count
    return [count, limit]
