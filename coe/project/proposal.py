"""The `coe.yaml` that `coe init` proposes for a folder that holds models and a table. No model is loaded."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from coe.data.formats import proposed_label
from coe.data.label_column import words
from coe.data.table_files import is_table
from coe.errors import CoeError
from coe.members.discovery import entries, models_in

HELD_OUT = {"test", "testing", "holdout", "heldout", "valid", "validation", "val", "eval", "dev", "rest"}
TRAINING = {"train", "training"}
_PLAIN_KINDS = {".skops": "sklearn", ".ubj": "xgboost", ".cbm": "catboost", ".onnx": "onnx"}


def proposal(folder: Path) -> str | None:
    """The text of a `coe.yaml`; None for a folder that lacks models or a table."""
    models = models_in(folder, folder) if folder.is_dir() else {}
    models.pop(folder, None)
    tables = list(_tables(folder, models)) if models else []
    if not tables:
        return None
    lines = ["# Proposed by `coe init` from the files in this folder. Check every line.", "models:"]
    for name, (path, form) in zip(_names(list(models)), models.items(), strict=True):
        ((kind, value),) = form.items()
        is_plain = isinstance(value, str) and _PLAIN_KINDS.get(path.suffix) == kind
        note = "  # may run code when it is loaded: keep it only if you trust it" if kind in ("joblib", "torch") else ""
        lines += ["  # in pieces: transformer, classifier, label encoder; remove any that it was not trained with"] * (
            isinstance(value, list)
        )
        lines.append(f"  {_yaml(name)}: {_yaml(value if is_plain else form)}{note}")
    lines += _data_lines(folder, tables)
    lines += [
        "machines: [aws/c7i.large, aws/c7i.xlarge]  # an example; `coe import prices` lists others",
        "promise: {accuracy: within 1% of best, p99: 200 ms, load: 100/s}  # an example: state your own latency and load",
    ]
    return "\n".join(lines) + "\n"


def _tables(folder: Path, models: Mapping[Path, Any]) -> Iterator[Path]:
    """Table files, and folders of parts in place of their files."""
    wholes: list[Path] = []
    for path in entries(folder):
        if path in models or not set(wholes).isdisjoint(path.parents):
            continue
        if path.is_file():
            if is_table(path) and (path.suffix != ".json" or path.stat().st_size > 2**12):  # small ones are settings
                yield path
        elif any(re.match(r"part-|_SUCCESS$|state\.json$|\w+=", p.name) for p in path.iterdir()) and is_table(path):
            wholes.append(path)
            yield path


def _data_lines(folder: Path, tables: list[Path]) -> Iterator[str]:
    """The key `data`: the table that is named like held-out rows, or else the largest; and the training files beside it."""

    def named(path: Path, among: set[str]) -> bool:
        return not among.isdisjoint(words(str(path.relative_to(folder))))

    def rank(path: Path) -> tuple[bool, bool, int]:
        size = sum(file.stat().st_size for file in (path, *path.rglob("*")) if file.is_file())
        return named(path, TRAINING), not named(path, HELD_OUT), -size

    chosen, *others = sorted(tables, key=rank)
    data: dict[str, Any] = {"file": chosen.relative_to(folder).as_posix()}
    try:
        data["label"] = proposed_label(chosen)
    except CoeError as error:
        yield f"# {' '.join(str(error).split())}"
    if trained_on := [path.relative_to(folder).as_posix() for path in others if named(path, TRAINING)]:
        data["trained_on"] = trained_on
    yield "# These must be rows that no model was trained on, or the certificate is false; `trained_on` leaves such rows out."
    yield f"data: {_yaml(data)}"


def _names(paths: list[Path]) -> list[str]:
    """A different name for each model: that of its file, or of its folder where several files have one name."""
    stems = [path.name.partition(".")[0] for path in paths]
    names: list[str] = []
    for path, stem in zip(paths, stems, strict=True):
        is_shared = len({other.parent for other, own in zip(paths, stems, strict=True) if own == stem}) > 1
        name = (
            "-".join(re.findall(r"[A-Za-z0-9]\w*", path.parent.name if is_shared else stem, re.ASCII))[:80] or "model"
        )
        names.append(f"{name}-{len(names) + 1}" if name in (*names, "best") else name)
    return names


def _yaml(value: object) -> str:
    return yaml.safe_dump([value], default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**9).strip()[
        1:-1
    ]
