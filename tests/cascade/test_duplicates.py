"""`coe.certify` refuses evidence that does not stand for the traffic."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.errors import InvalidInput

COSTS = {"small": 0.0001, "large": 0.001}
DISTINCT = 3000


def log(repeated, **options):
    """Return predictions for rows of which `small` misses the first 15, followed by duplicates of some."""
    rows = np.concatenate([np.arange(DISTINCT), repeated]).astype(int)
    labels = rows % 2
    return coe.predictions({"small": np.where(rows < 15, 1 - labels, labels), "large": labels}, labels, rows, **options)


def certified(predictions):
    return coe.certify(coe.search(predictions, COSTS, reference="large", max_loss=0.02), predictions).members


def test_a_frequent_loss_needs_a_decision():
    frequent = [0] * 500

    with pytest.raises(InvalidInput, match=r"loses 0.5% of the distinct rows, and 14.7% with their 500 duplicates"):
        certified(log(frequent))

    assert certified(log(frequent, sample="distinct")) == ("small",)
    assert certified(log(frequent, sample="traffic")) == ("large",)


@pytest.mark.parametrize("repeated", [[0, 1], [100] * 500, range(DISTINCT)], ids=["few", "correct", "all"])
def test_other_duplicates_change_nothing(repeated):
    assert certified(log(list(repeated))) == ("small",)


def test_rows_of_the_search_cannot_certify():
    predictions = log([])
    front = coe.search(predictions, COSTS, reference="large", max_loss=0.02)
    leaked = replace(predictions, splits=np.full(len(predictions), "certification"))

    with pytest.raises(InvalidInput, match="search"):
        coe.certify(front, leaked)


def test_duplicates_that_bring_the_loss_within_a_certificates_margin_need_a_decision():
    with pytest.raises(InvalidInput, match=r"1.8% with their 40 duplicates"):
        certified(log([0] * 40))


def test_frequent_gains_offset_frequent_losses_only_in_a_claim_of_excess():
    rows = np.concatenate([np.arange(DISTINCT), [0] * 500, [15] * 500])
    labels = rows % 2
    answers = {"small": labels ^ (rows < 15), "large": labels ^ (rows == 15)}
    predictions = coe.predictions(answers, labels, rows)

    def certify(claim):
        return coe.certify(coe.search(predictions, COSTS, reference="large", max_loss=0.02, claim=claim), predictions)

    assert certify("excess").members == ("small",)
    with pytest.raises(InvalidInput, match="duplicates"):
        certify("loss")
