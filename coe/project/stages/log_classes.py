"""Takes the classes from a model's log, if its replies are plainly class names."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable

from coe.io.data.labels import folded, spelled
from coe.io.data.records import is_gap

_NAME = re.compile(r"-?\d+|[^\W\d][\w/&+.-]*( [\w/&+-]+){0,3}(?<!\.)\??")
"""An integer, or up to four words without the punctuation of a sentence."""
MAX_ODD_SHARE = 0.05
"""The share of replies that may be no name, or occur only once. Free text has more."""


def classes_in_log(cells: Iterable[object]) -> tuple[str, ...]:
    """Return the sorted classes, each in its most common spelling, or none if the replies are not plainly names."""
    replies = Counter(filter(None, (spelled(cell) for cell in cells if not is_gap(cell))))

    spellings: dict[str, str] = {}
    counts: Counter[str] = Counter()
    for reply in sorted(filter(_NAME.fullmatch, replies), key=lambda reply: (-replies[reply], reply)):
        counts[spellings.setdefault(folded(reply), reply)] += replies[reply]

    repeated = sum(count for count in counts.values() if count > 1)
    if repeated < (1 - MAX_ODD_SHARE) * replies.total():
        return ()

    are_integers = all(name.removeprefix("-").isdecimal() for name in counts)
    return tuple(sorted(counts, key=int) if are_integers else sorted(counts))
