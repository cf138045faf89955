"""Brings the content of a stored file to today's form, so that no other code needs to know a version.

To change a stored format, raise its version, write a function in this package, add it to `MIGRATIONS`, and put a
sample of the old format into `tests/stored`. A new key with a default needs none of that: see
`coe.types.base.ExtendedModel`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from coe.io.storage.migrations import cascades, exports, gates, histories, profiles, services, tokens

Migration = Callable[[dict[str, Any], str], dict[str, Any]]
"""Takes a file's content and its path, and returns the migrated content without changing the argument.

A shape that changed without a new version shares its number with today's, which must pass unchanged.
"""

MIGRATIONS: dict[tuple[str, int], Migration] = {
    ("cascade", 1): cascades.drop_name,
    ("coe-gate", 1): gates.rename_features,
    ("export_age", 1): exports.mark_as_kept,
    ("front", 1): cascades.front_to_version_2,
    ("gears", 1): cascades.refuse_gears,
    ("history", 1): histories.complete_history,
    ("history", 2): histories.complete_history,
    ("plan", 1): cascades.drop_name_in_plan,
    ("profiles", 1): profiles.mark_local_timings,
    ("service_index", 1): services.drop_last_up,
    ("service_record", 1): histories.complete_record,
    ("service_record", 2): histories.complete_record,
    ("timings", 1): profiles.drop_left_on_cpu,
    ("tokens", 1): tokens.rename_token_counts,
}
"""The migration for each kind and version."""


def migrate(data: dict[str, Any], where: str, kind: str | None = None) -> dict[str, Any]:
    """Apply a file's migrations, one version after the other.

    Args:
        data: The file's content. Without a `version`, it has version 1.
        where: The file's path.
        kind: The kind of a file that has no such key.

    Raises:
        InvalidInput: If nothing corresponds to the file today.
    """
    pending = dict(MIGRATIONS)
    while True:
        current_kind, version = kind or data.get("kind"), data.get("version", 1)

        # Validation reports values of other types.
        if not isinstance(current_kind, str) or not isinstance(version, int) or (current_kind, version) not in pending:
            return data
        data = pending.pop((current_kind, version))(data, where)
