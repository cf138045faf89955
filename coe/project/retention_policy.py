"""The live queries that a `coe.yaml` keeps, and those that its other versions still need.

Git switches `coe.yaml` but not `.coe`, so the file on disk may belong to a short visit to another commit. Queries are
therefore deleted only if the versions that the checkout may return to would delete them too.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal, NamedTuple

from pydantic import ValidationError

from coe.errors import CoeError
from coe.io.storage import files
from coe.project.cache import ProjectCache
from coe.project.exports import exported_s, latest_adopted_round
from coe.project.file import FILE, Data, read_kept_settings, read_project
from coe.project.git_versions import read_versions
from coe.types import LedgerLimits
from coe.types.billing import DAY_S
from coe.types.sums import HOUR_S

Store = Literal["history", "exports"]
"""The kinds of live queries that have an age limit. Rounds count as history."""

_RETENTION_KEYS = "history_rows|history_days|input_rows|input_hours"


class RowSettings(NamedTuple):
    """The values of `data` and `service.ledger`."""

    data: Data | None
    limits: LedgerLimits


@dataclass(frozen=True)
class RetentionPolicy:
    """The queries to keep.

    Attributes:
        source: What asks for them, as the subject of a sentence.
        max_age_s: The age at which each store's queries expire.
        data_files: The files and folders that stay at any age.
    """

    source: str
    max_age_s: dict[Store, float]
    data_files: tuple[Path, ...]


def read_row_settings(folder: Path) -> RowSettings | None:
    """Read a project's settings. In an invalid file, both must be present, since a key may be misspelled."""
    try:
        file = read_project(folder)
    except CoeError:
        pass
    else:
        return RowSettings(file.data, file.service.ledger)

    try:
        keys = files.yaml_mapping(folder / FILE)
        data = {"file": keys["data"]} if isinstance(keys["data"], str) else keys["data"]
        return RowSettings(Data.model_validate(data), LedgerLimits.model_validate(keys["service"]["ledger"]))
    except CoeError, ValidationError, KeyError, TypeError:
        return None


def policy_of(settings: RowSettings, cache: ProjectCache, source: str = FILE) -> RetentionPolicy:
    """Return the policy of one version of `coe.yaml`."""
    names = () if settings.data is None else (settings.data.file, *settings.data.trained_on)
    return RetentionPolicy(source, _age_limits_s(settings), tuple(cache.folder.parent / name for name in names))


def policies_in_git(present: RetentionPolicy, cache: ProjectCache) -> Iterator[RetentionPolicy]:
    """Yield the policies of the versions of `coe.yaml` that the checkout may return to."""
    versions = read_versions(cache.folder.parent / FILE, _RETENTION_KEYS)
    committed = _parse_policy(versions.committed, cache, f"the committed {FILE}") or present

    # A limit that the user has just lowered is a decision, whatever other versions say.
    lowered_s = {store: age_s for store, age_s in present.max_age_s.items() if age_s < committed.max_age_s[store]}

    if default := _parse_policy(versions.on_default_branch, cache, f"the {FILE} of the default branch"):
        yield replace(default, max_age_s=default.max_age_s | lowered_s)

    later = (_parse_policy(content, cache, f"the {FILE} of commit {name}") for name, content in versions.later.items())
    for policy in (committed, *filter(None, later)):
        is_replaced = exported_s(policy.data_files) < exported_s(present.data_files)
        data_files = () if is_replaced else policy.data_files
        yield RetentionPolicy(policy.source, policy.max_age_s | lowered_s, data_files)


def policy_of_latest_round(settings: RowSettings, cache: ProjectCache) -> RetentionPolicy | None:
    """Return what the latest round needs if `data` is older, as it is in an earlier version of `coe.yaml`."""
    latest = latest_adopted_round(cache)
    data_files = map(Path.resolve, policy_of(settings, cache).data_files)
    if latest is None or exported_s(data_files) >= exported_s([latest.folder]):
        return None

    return RetentionPolicy("the latest round, which `data` does not name,", _age_limits_s(settings), (latest.folder,))


def _age_limits_s(settings: RowSettings) -> dict[Store, float]:
    history_s = settings.limits.history_days * DAY_S
    export_s = max(history_s, settings.limits.input_hours * HOUR_S)  # the routers keep the same queries that long
    return {"history": history_s, "exports": export_s}


def _parse_policy(content: bytes, cache: ProjectCache, source: str) -> RetentionPolicy | None:
    if not content:
        return None

    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, FILE)
        path.write_bytes(content)
        try:
            file = read_kept_settings(path)  # a commit cannot be edited, so its retired keys are no mistake
            settings: RowSettings | None = RowSettings(file.data, file.service.ledger)
        except CoeError:
            settings = read_row_settings(path.parent)

    return None if settings is None else policy_of(settings, cache, source)
