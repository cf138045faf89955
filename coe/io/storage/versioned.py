"""Small JSON files that have a `version` but no `kind`, because only the code that writes them reads them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coe.errors import check_version
from coe.io.storage.atomic import write_text
from coe.io.storage.migrations import migrate

VERSION = 1
"""The first version, which is also that of a file without the key."""


def write_fields(path: Path, fields: Mapping[str, Any], version: int = VERSION) -> None:
    """Write a mapping with the version."""
    write_text(path, json.dumps({"version": version, **fields}) + "\n")


def read_fields(path: Path, newest: int = VERSION, kind: str | None = None) -> dict[str, Any]:
    """Read the mapping of `write_fields`, whose version may be up to `newest`.

    The migrations of `kind` are applied to it.

    Raises:
        NewerVersion: A newer release wrote the file.
        OSError: The file cannot be read.
        ValueError: The file is damaged.
    """
    fields = json.loads(path.read_bytes())
    if not isinstance(fields, dict):
        raise ValueError(f"{path} must hold a JSON object")

    check_version(str(path), fields.get("version", VERSION), newest)

    migrated = migrate(fields, str(path), kind)
    return {key: value for key, value in migrated.items() if key != "version"}


def write_number(path: Path, number: float) -> None:
    """Write a number with the version."""
    write_fields(path, {"value": number})


def read_number(path: Path) -> float:
    """Read the number of `write_number`, or a file that holds only a number. It raises what `read_fields` raises."""
    text = path.read_text(encoding="utf-8")
    return float(read_fields(path)["value"] if text.startswith("{") else text)
