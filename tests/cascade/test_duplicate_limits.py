"""The exact number of duplicates from which a certificate is withheld, by hand for a limit of 1/16."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from coe.cascade.duplicates import check_duplicates
from coe.errors import InvalidInput
from coe.types import Cascade, Tier
from coe.types.tables import PredictionTable

SMALL = SimpleNamespace(cascade=Cascade(tiers=(Tier(members=("small",)),)))
LARGE = SimpleNamespace(cascade=Cascade(tiers=(Tier(members=("large",)),)))


def table(rows, losses, duplicates, gains=0):
    """Return rows named `lost-0`, `gained-0`, `tied-0` and so on. A quarter of them are for certification."""
    counts = {"lost": losses, "gained": gains, "tied": rows - losses - gains}
    kinds = np.repeat(list(counts), list(counts.values()))

    return PredictionTable(
        members=("small", "large"),
        classes=("right", "wrong"),
        items=np.array([f"{kind}-{number}" for kind, count in counts.items() for number in range(count)]),
        labels=np.zeros(rows, dtype=np.int64),
        splits=np.resize(["calibration", "calibration", "certification", "test"], rows),
        answers=np.stack([kinds == "lost", kinds == "gained"], axis=1).astype(np.int64),
        duplicates=duplicates,
    )


def objection(predictions, distinct_rows=0, **changes):
    """Return the message with which a certificate is withheld, or an empty string."""
    fields = {"epsilon": 1 / 16, "claim": "excess", "reference": "large", "is_for_budget": False}
    front = SimpleNamespace(**fields | {"candidates": (SMALL,), "path": ()} | changes)

    try:
        check_duplicates(front, predictions, "sample", "say whether they count", distinct_rows)
    except InvalidInput as error:
        return str(error)
    return ""


@pytest.mark.parametrize(("losses", "is_withheld"), [(9, True), (10, True), (11, False)])
def test_duplicates_matter_only_if_the_distinct_rows_meet_the_limit(losses, is_withheld):
    assert bool(objection(table(160, losses, {"lost-0": 100}))) == is_withheld


@pytest.mark.parametrize(("rows", "duplicates", "tolerated"), [(160, 32, 2 + 3), (1600, 336, 21 + 12)])
def test_chance_explains_three_repeated_losses_or_a_tenth_of_the_limit(rows, duplicates, tolerated):
    """The limit allows 2 losses among 32 duplicates, and 21 among 336. Among all 1,936 rows, it allows 121."""

    def with_repeated(losses):
        return table(rows, rows // 16, {"lost-0": losses, "tied-0": duplicates - losses})

    assert not objection(with_repeated(tolerated))
    assert objection(with_repeated(tolerated + 1))


@pytest.mark.parametrize(("epsilon", "gains", "tolerated"), [(1 / 16, 0, 70), (1 / 16, 30, 102), (-1 / 16, 200, 62)])
def test_the_loss_with_duplicates_must_stay_a_certificates_margin_below_the_limit(epsilon, gains, tolerated):
    """On 400 certification rows, the margin is 1.645 x sqrt(1/16 / 400) of the 1,600 distinct rows, or 32.9 rows.

    So d duplicates of the only loss are tolerated while 1 - gains + d + 32.9 <= epsilon x (1,600 + d).
    """
    assert not objection(table(1600, 1, {"lost-0": tolerated}, gains), epsilon=epsilon)
    assert objection(table(1600, 1, {"lost-0": tolerated + 1}, gains), epsilon=epsilon)


@pytest.mark.parametrize(("claim", "is_withheld"), [("excess", False), ("loss", False), ("disagreement", True)])
def test_a_frequent_gain_counts_against_a_claim_of_disagreement(claim, is_withheld):
    assert bool(objection(table(160, 1, {"gained-0": 100}, gains=1), claim=claim)) == is_withheld


def test_every_cascade_of_a_front_is_checked_unless_it_has_no_limit():
    predictions = table(160, 8, {"lost-0": 40})

    assert "loses 5.0% of the distinct rows, and 24.0% with their 40 duplicates" in objection(predictions)
    assert objection(predictions, candidates=(LARGE,), path=(LARGE, SMALL))
    assert not objection(predictions, candidates=(LARGE,))
    assert not objection(predictions, is_for_budget=True)


@pytest.mark.parametrize(
    ("epsilon", "distinct_rows", "other_duplicates", "tolerated"),
    [(1 / 16, 0, 0, 10), (-1 / 16, 0, 0, 10), (1 / 16, 300, 0, 20), (1 / 16, 0, 140, 20), (0.001, 0, 0, 3)],
)
def test_the_duplicates_of_a_training_row_may_not_exceed_the_limit_alone(
    epsilon, distinct_rows, other_duplicates, tolerated
):
    """10 of 170 rows are below 1/16, and 20 of 320 are exactly that. Three duplicates are always tolerated."""

    def objection_to(count):
        predictions = table(160, 0, {"trained-on": count, "tied-0": other_duplicates})
        return objection(predictions, distinct_rows, epsilon=epsilon)

    assert not any(objection_to(count) for count in range(1, tolerated + 1))
    assert f"a training row with {tolerated + 1} duplicates" in objection_to(tolerated + 1)


def test_only_the_most_frequent_training_row_counts():
    assert not objection(table(160, 0, {"first": 10, "second": 10, "third": 10}))
    assert "30 duplicates, which are 15.0% of all rows" in objection(table(160, 0, {"first": 10, "second": 30}))


def test_a_table_without_certification_rows_is_checked_too():
    predictions = replace(table(160, 8, {"lost-0": 40}), splits=np.full(160, "calibration"))

    assert objection(predictions)
