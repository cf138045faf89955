"""Each further attempt on the same rows is tested at a smaller share of the error budget."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binom

from coe.cascade.certify import certify_all
from coe.cascade.user_defined import WrittenCascade, WrittenTier
from coe.cost.calls import constant
from coe.types import Tier
from coe.types.seen import Looks
from tests.support import factories

ROWS = 200
LIMIT = 0.05
LEVELS = (0.035, 0.005, 0.005 / 3)
"""70%, 10% and 3.3% of an error budget of 5%."""


def certify_small_model(differing_rows, looks):
    """Return the cheapest certified cascade if `small` differs from `large` on so many certification rows."""
    table = factories.table(n=4 * ROWS, members=("small", "large"), classes=2, probs=False)
    answers = np.column_stack([table.labels, table.labels])
    answers[np.flatnonzero(table.splits == "certification")[:differing_rows], 0] ^= 1
    table = replace(table, answers=answers)

    workload = factories.workload(max_accuracy_loss=LIMIT, is_label_free=True)
    costs = constant({"small": 1.0, "large": 10.0}, "usd", "a test")
    front = WrittenCascade([WrittenTier((Tier(members=("small",)),))], table, costs, workload).front(LIMIT)
    return certify_all(front, table, looks)[0]


@pytest.mark.parametrize(("earlier_attempts", "most_differing_rows"), [(0, 4), (1, 2), (2, 1)])
def test_an_attempt_passes_only_at_its_share_of_the_error_budget(earlier_attempts, most_differing_rows):
    p_values = binom.cdf([most_differing_rows, most_differing_rows + 1], ROWS, LIMIT)
    assert p_values[0] < LEVELS[earlier_attempts] < p_values[1]
    looks = Looks(questions=tuple(f"attempt {number}" for number in range(earlier_attempts)))

    passed = certify_small_model(most_differing_rows, looks)
    failed = certify_small_model(most_differing_rows + 1, looks)

    assert (passed.members, failed.members) == (("small",), ("large",))
    for cascade in (passed, failed):
        assert cascade.certificate.looks.questions[:-1] == looks.questions


def test_repeating_an_attempt_keeps_its_share():
    first = certify_small_model(4, Looks())
    looks = first.certificate.looks.asking("a later attempt")

    repeated = certify_small_model(4, looks)

    assert (repeated.members, repeated.certificate.looks) == (("small",), looks)
