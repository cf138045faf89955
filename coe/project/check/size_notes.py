"""The note on models that get larger or smaller items than the mean."""

from __future__ import annotations

from collections.abc import Iterator

from coe.types import Plan
from coe.types.base import significant
from coe.types.notes import Note

MIN_NOTED_FACTOR = 1.15


def size_notes(plan: Plan) -> Iterator[Note]:
    """Yield a remark for each model whose items are clearly more or less work than the mean item."""
    items = "images" if plan.pool.is_picture else "texts" if plan.pool.is_text else "rows"

    for member, work in (plan.stats.work or {}).items():
        part, factor = ("preprocessing", work.host) if work.network == 1 else ("work", work.network)
        if max(factor, 1 / factor) >= MIN_NOTED_FACTOR:
            yield Note(
                "item_sizes",
                f"The {items} that reach {member} take {significant(factor, 2)} times the mean {part}, because of "
                "their size. The plan counts that.",
            )
