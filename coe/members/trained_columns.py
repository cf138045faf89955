"""The columns of a table that models were trained on, as far as they know. Others, such as numbers of customers, are not read."""

from __future__ import annotations

from pathlib import Path

from coe.members.base import RUNNERS
from coe.types import Member
from coe.utils.plugins import import_path


def trained_columns(member: Member, base_dir: Path) -> tuple[str, ...]:
    """The names that a model's file has; none for a model that does not know them.

    A runner that can tell has a class method `trained_columns` with the same arguments.
    """
    if member.runner in ("torch", "transformers"):  # they cannot, and take seconds to import
        return ()
    factory = RUNNERS.get(member.runner)
    runner = import_path(factory, "runner") if isinstance(factory, str) else factory
    tell = getattr(runner, "trained_columns", None)
    return () if tell is None else tuple(tell(member, base_dir))
