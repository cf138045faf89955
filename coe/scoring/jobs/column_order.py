"""The order of the columns for models that read them by position, in a project whose `data` does not define it."""

from __future__ import annotations

from collections.abc import Sequence

from coe.errors import check_version
from coe.io.data.records import column_name
from coe.io.storage import files
from coe.io.storage.versioned import VERSION, write_fields
from coe.project.folder import ProjectFolder

ORDER_FILE = "column-order.json"


def saved_orders(project: ProjectFolder) -> list[list[str]]:
    """Return the columns of the project's finished jobs, with the latest order of each set of columns."""
    path = project.cache.path(ORDER_FILE)
    if not path.exists():
        return []

    fields = files.parsed(path)
    check_version(str(path), fields.get("version"), VERSION)
    return list(fields["orders"])


def save_order(project: ProjectFolder, names: Sequence[str]) -> None:
    """Record the order in which a job has passed these columns to its models."""
    others = [order for order in saved_orders(project) if set(order) != set(names)]
    project.cache.make_folder()
    write_fields(project.cache.path(ORDER_FILE), {"orders": [*others, list(names)]})


def sort_like(names: Sequence[str], orders: Sequence[Sequence[str]]) -> list[str]:
    """Return the names in the first order that has exactly these columns, or else unchanged."""
    exact = set(names)
    by_spelling = {column_name(name): name for name in names}
    for order in orders:
        matches = [name if name in exact else by_spelling.get(column_name(name), "") for name in order]
        if sorted(matches) == sorted(names):
            return matches
    return list(names)
