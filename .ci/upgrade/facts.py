"""The facts about a command that programs may rely on, and the differences between two releases' facts."""

from __future__ import annotations

import base64
import json
import re
import stat
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Facts = dict[str, str]
"""A value for each subject, such as `{"exit code": "0", "field placements[].share": "number"}`."""

SECRET = "confidential-customer"
"""The scenarios put this text into their data, so that its copies can be recognized."""
ABSENT = "absent"

_TYPE_NAMES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}
_ENTRY_NAMES = ("member", "name")
"""The fields by which programs look up an entry of an array."""
_OWN_PROGRAM = re.compile(r"(coe|wheels)/")


def json_facts(text: str, prefix: str = "") -> Facts:
    """Return the types of a JSON text's fields and the names of its entries, or nothing for any other text."""
    try:
        document = json.loads(text)
    except ValueError:
        return {}

    facts: Facts = {}
    for subject, value in _walk(document, prefix):
        if facts.get(subject, "null") == "null":
            facts[subject] = value
    return facts


def _walk(value: Any, path: str) -> Iterator[tuple[str, str]]:
    yield f"field {path or '.'}", _TYPE_NAMES.get(type(value), "null")

    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _walk(inner, f"{path}.{key.replace('.', '_')}")  # a dot always leads to a child
    elif isinstance(value, list):
        for entry in value:
            yield from _walk(entry, f"{path}[]")
            for key in _ENTRY_NAMES:
                if isinstance(entry, dict) and isinstance(entry.get(key), str):
                    yield f"entry {path}[{key}={entry[key]}]", "present"


def folder_facts(folder: Path) -> Facts:
    """Describe each file of a cluster folder, except for the copy of coe itself."""
    paths = {path.relative_to(folder).as_posix(): path for path in folder.rglob("*") if path.is_file()}
    return {
        f"file {name}": _describe(path.read_bytes(), path.stat().st_mode)
        for name, path in paths.items()
        if not _OWN_PROGRAM.match(name)
    }


def package_facts(folder: Path) -> Facts:
    """Describe each file in the packages that `coe up` made for the nodes."""
    facts = {}
    for path in folder.glob("*.zip"):
        with zipfile.ZipFile(path) as archive:
            for entry in archive.infolist():
                facts[f"file {entry.filename}"] = _describe(archive.read(entry), entry.external_attr >> 16)
    return facts


def _describe(content: bytes, mode: int) -> str:
    readers = "readable by all" if mode & stat.S_IROTH else "private"
    return f"{readers}, with data" if _has_secret(content) else readers


def _has_secret(content: bytes) -> bool:
    # In Base64, a text has one of three spellings, apart from its first and last characters.
    spellings = [base64.b64encode(bytes(offset) + SECRET.encode())[4:-4] for offset in range(3)]
    return any(spelling in content for spelling in (SECRET.encode(), *spellings))


def differences(old: Facts, new: Facts) -> list[str]:
    """Return a line for each change that could break a program or publish a file. New JSON fields cannot."""
    if old.get("exit code") != new.get("exit code"):  # everything else follows from that
        return [f"exit code: {old.get('exit code')} -> {new.get('exit code')}"]

    lines = []
    for subject in sorted(old.keys() | new.keys()):
        before = old.get(subject, ABSENT)
        after = new.get(subject, ABSENT)

        is_addition = subject.startswith(("field ", "entry ")) and before in (ABSENT, "null")
        if before != after and not is_addition and not _has_lost_parent(subject, new):
            lines.append(f"{subject}: {before} -> {after}")
    return lines


def _has_lost_parent(subject: str, new: Facts) -> bool:
    """Return whether a field is gone together with the object that had it, which has a line of its own."""
    parent, dot, _ = subject.rpartition(".")
    return subject.startswith("field ") and bool(dot) and parent != "field " and new.get(parent) in (None, "null")
