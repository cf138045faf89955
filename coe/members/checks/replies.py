"""The comparison of a language model's scores with the replies that it generates."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import numpy as np

from coe.io.data.dataset import content_hashes
from coe.members.base import Batch, make_runner
from coe.members.devices.assignment import using_all_cores
from coe.types import Member, Pool
from coe.types.notes import Note, with_code

SCORED_ROWS = 64
"""The rows among which those for generation are chosen."""


def compare_replies(member: Member, pool: Pool, folder: Path, x: Batch) -> list[Note]:
    """Return the warnings about a prompted model.

    Raises:
        InvalidInput: It writes other classes than its scores give, or none.
    """
    # The choice depends on the texts alone, not on their order.
    rows = np.unique(content_hashes(x), return_index=True)[1][:SCORED_ROWS]

    with using_all_cores(), closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        warnings = runner.inner.check_replies(runner.inputs(x[rows]))
        return [*with_code("unconfirmed_replies", warnings), *with_code("costly_prompt", runner.inner.notes())]
