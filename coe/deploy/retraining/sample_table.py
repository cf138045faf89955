"""Writes a sample of live inputs as a file that the key `data` reads."""

from __future__ import annotations

import io
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import orjson

from coe.io.data import images
from coe.io.storage.permissions import private_folder
from coe.ledger.input_sample import InputFormat, Reservoir, SampledInput, as_array
from coe.ledger.sums_file import replace_file
from coe.project.exports import ExportAge, create_export, write_age
from coe.project.folder import ProjectFolder
from coe.project.retention import PrivateRows
from coe.project.retention_policy import RowSettings
from coe.project.store_entries import LAST_EXPORT


def last_export(project: ProjectFolder) -> Reservoir | None:
    """Return the sample that `coe sample` wrote last, if any."""
    path = project.cache.path(LAST_EXPORT)
    return Reservoir.from_bytes(path.read_bytes(), str(path)) if path.exists() else None


def save_last_export(project: ProjectFolder, sample: Reservoir) -> None:
    """Keep the sample that was just exported, to which labels may refer after the service's sample has moved on."""
    path = project.cache.path(LAST_EXPORT)
    write_age(path.parent, ExportAge(sample.rows[0].at_s))
    replace_file(path, sample.to_bytes())


def private_rows(project: ProjectFolder) -> PrivateRows:
    """Return the live queries in a project's `.coe`."""
    return PrivateRows(project.cache, RowSettings(project.file.data, project.file.service.ledger))


def create_export_folder(project: ProjectFolder, oldest_s: float, now_s: float) -> Path:
    """Create the folder for an export, after deleting the earlier ones that `data` does not name."""
    private_rows(project).delete_unused_exports()
    return create_export(project.cache, oldest_s, now_s)


def write_sample(
    folder: Path,
    sample: Reservoir,
    labels: Sequence[str] | None,
    features: Sequence[str] = (),
    time: str | None = None,
    splits: Sequence[str] | None = None,
) -> tuple[Path, dict[str, str]]:
    """Write a sample to a new private folder.

    Args:
        folder: The folder.
        sample: The inputs.
        labels: The class of each input, if known.
        features: The columns of the project's data. With other names, the error budget could not tell that the rows
            are new.
        time: The time column of the project's data. Unless the inputs have it, it gets the time of each query.
        splits: The split of each input. By default, the file's reader draws them.

    Returns:
        The data file, and the keys of `data` that name its columns.
    """
    private_folder(folder)
    input_format = sample.input_format
    ids = _unique_ids(sample.rows)

    is_numeric = input_format.is_numeric
    if is_numeric and input_format.shape != (len(features),):
        arrays: dict[str, Any] = {
            "x": as_array(sample.rows, input_format.shape, input_format.dtype),
            "items": np.array(ids),
        }
        if labels is not None:
            arrays["y"] = np.array(labels)
        if splits is not None:
            arrays["splits"] = np.array(splits)

        content = io.BytesIO()
        np.savez_compressed(content, **arrays)
        replace_file(folder / "rows.npz", content.getvalue())
        return folder / "rows.npz", {}

    records = list(_records(folder, sample.rows, input_format, features))
    if not records:
        replace_file(folder / "rows.jsonl", b"")
        return folder / "rows.jsonl", {}

    id_column = _unused_name(("item", "item_id"), records[0])
    label_column = _unused_name(("label", "true_label"), records[0])

    lines = []
    for number, record in enumerate(records):
        label = {} if labels is None else {label_column: labels[number]}
        arrival = (
            {} if time is None or time in record else {time: datetime.fromtimestamp(sample.rows[number].at_s, UTC)}
        )
        split = {} if splits is None else {"split": splits[number]}
        cells = {id_column: ids[number], **arrival, **record, **label, **split}
        lines.append(orjson.dumps(cells, option=orjson.OPT_APPEND_NEWLINE))
    replace_file(folder / "rows.jsonl", b"".join(lines))

    keys = {} if labels is None else {"label": label_column}
    if time is not None:
        keys["time"] = time
    if not is_numeric and input_format.dtype != "record":
        (keys["text" if input_format.dtype == "text" else "image"],) = records[0]
    return folder / "rows.jsonl", keys


def _unique_ids(rows: Sequence[SampledInput]) -> list[str]:
    """Return the queries' IDs. Clients may reuse one, so repetitions get a number."""
    seen: Counter[str] = Counter()
    ids = []
    for row in rows:
        seen[row.query_id] += 1
        ids.append(row.query_id if seen[row.query_id] == 1 else f"{row.query_id}#{seen[row.query_id]}")
    return ids


def _unused_name(names: Sequence[str], record: dict[str, Any]) -> str:
    return next((name for name in names if name not in record), f"{names[-1]}_")


def _records(
    folder: Path, rows: Sequence[SampledInput], input_format: InputFormat, features: Sequence[str]
) -> Iterator[dict[str, Any]]:
    """Yield the columns of each input. Images are written to files, which the table names."""
    column = features[0] if len(features) == 1 else None
    for number, row in enumerate(rows):
        if input_format.dtype == "record":
            yield orjson.loads(row.content)
        elif input_format.dtype == "text":
            yield {column or "text": row.content.decode()}
        elif input_format.is_numeric:
            yield dict(zip(features, as_array([row], input_format.shape, input_format.dtype)[0].tolist(), strict=True))
        else:
            content = _as_png(row, input_format.shape) if input_format.is_pixels else row.content
            name = f"{number:06d}{_image_ending(content)}"
            replace_file(folder / name, content)
            yield {column or "image": name}


def _as_png(row: SampledInput, shape: tuple[int, ...]) -> bytes:
    pixels = as_array([row], shape)[0].transpose(1, 2, 0)
    return images.as_png(images.from_array(np.rint(255 * pixels.clip(0, 1)).astype(np.uint8)))


def _image_ending(content: bytes) -> str:
    if content.startswith(b"\x89PNG"):
        return ".png"
    return ".webp" if content.startswith(b"RIFF") else ".jpg"
