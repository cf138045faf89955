"""Keeps the project's own rows from certifying as live queries, after a load test that did not mark its requests.

Clients repeat some inputs too, and a sample without those would be biased. The data shows how many to expect: a new
query equals one of its rows about as often as a row equals another one (the Good-Turing estimate).
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from coe.deploy.retraining.incumbent import Incumbent
from coe.ledger.input_sample import Reservoir, content_of
from coe.members.base import as_inputs
from coe.project.folder import announce
from coe.project.rounds import read_rounds

_STANDARD_ERRORS = 4.0


def without_replayed_rows(incumbent: Incumbent, reservoirs: Sequence[Reservoir]) -> list[Reservoir]:
    """Return the samples without the rows of the project's data, unless clients' repetitions explain them."""
    if not incumbent.has_rows:
        return list(reservoirs)

    data = incumbent.project.stages.inputs.rows
    counts = Counter(map(content_of, as_inputs(data.x, incumbent.pool)))

    # If the data is an earlier sample, its queries are still in the reservoirs. They are no replay of themselves.
    since_s = read_rounds(incumbent.project.cache).tested_until_s
    queries = [row for each in reservoirs if each.is_uniform for row in each.rows if row.at_s > since_s]
    matches = sum(row.content in counts for row in queries)
    if not matches or matches <= len(queries) * _max_repeated_share(counts, len(queries)):
        return list(reservoirs)

    announce(
        incumbent.project,
        f"{matches:,} of {len(queries):,} sampled queries are rows of the project's data, and are left out. "
        "Load tests should send the header `X-Coe-Test: 1`.",
    )
    return [
        replace(each, rows=[row for row in each.rows if row.at_s <= since_s or row.content not in counts])
        for each in reservoirs
    ]


def _max_repeated_share(counts: Counter[bytes], queries: int) -> float:
    """Return the largest plausible share of new queries that equal a row of the data."""
    rows = counts.total()
    share = sum(count for count in counts.values() if count > 1) / rows
    return share + _STANDARD_ERRORS * math.sqrt(share * (1 - share) * (1 / queries + 2 / rows))
