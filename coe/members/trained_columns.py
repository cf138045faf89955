"""The columns of a table that models were trained on, as far as they know. Others, such as numbers of customers, are not read."""

from __future__ import annotations

from pathlib import Path

from coe.members.base import RUNNERS, Runner
from coe.types import Member
from coe.utils.plugins import import_path


def trained_columns(member: Member, base_dir: Path) -> tuple[str, ...]:
    """The names that a model's key `columns` or its file has; none for a model that does not know them."""
    if member.columns:
        return member.columns
    if member.runner in ("torch", "transformers"):  # they cannot, and take seconds to import
        return ()
    factory = RUNNERS.get(member.runner)
    runner = import_path(factory, "runner") if isinstance(factory, str) else factory
    return runner.trained_columns(member, base_dir) if isinstance(runner, type) and issubclass(runner, Runner) else ()
