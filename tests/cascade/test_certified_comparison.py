"""What `certify` returns beside the verdict: the comparison, the rejected cascade and the attempts, by hand."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cascade.certify import Obstacles, certify_all, reference_comparison
from coe.errors import InvalidInput
from coe.types import Cascade, Looks, Tier
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable

ROWS = 400


def table(blind_in=("calibration", "certification")):
    """Return two equal splits with 5% of a rare class, which `blind` never finds in the splits `blind_in`.

    `large` is always right, and `good` errs on 1% of the rows.
    """
    position = np.arange(2 * ROWS) % 100
    splits = np.repeat(["calibration", "certification"], ROWS)
    labels = (position < 5).astype(np.int64)
    blind = np.where(np.isin(splits, blind_in), 0, labels)

    return PredictionTable(
        members=("blind", "good", "large"),
        classes=("common", "rare"),
        items=np.arange(2 * ROWS).astype(str),
        labels=labels,
        splits=splits,
        answers=np.stack([blind, labels ^ (position == 99), labels], axis=1),
    )


def search(predictions, blind_cost=1.0, max_loss=0.15, claim="loss"):
    """Return a front without class limits. It tests `good`, and then `blind` if the search saw no fault in it."""
    costs = {"blind": blind_cost, "good": 5.0, "large": 20.0}
    front = coe.search(predictions, costs, "large", max_loss=max_loss, claim=claim)

    singles = {point.cascade.members[0]: point for point in front.singles}
    candidates = tuple(singles[name] for name in ("good", "blind") if singles[name].missed is None)
    changes = {"candidates": candidates, "chosen": candidates[0], "path": (), "simple_candidates": 0}
    return front.model_copy(update=changes | {"points": (), "max_class_loss": None})


@pytest.mark.parametrize("blind_in", [("calibration", "certification"), ("certification",)])
@pytest.mark.parametrize(
    ("blind_cost", "max_loss", "is_named"),
    [(1.0, 0.15, True), (5.0, 0.15, False), (6.0, 0.15, False), (1.0, 0.04, False)],
)
def test_a_cascade_that_misses_a_class_is_named_only_if_it_is_cheaper_and_accurate_enough(
    blind_in, blind_cost, max_loss, is_named
):
    predictions = table(blind_in)

    cascade = coe.certify(search(predictions, blind_cost, max_loss), predictions)

    passed_over = cascade.compared.passed_over
    assert cascade.members == ("good",)
    assert (passed_over and passed_over.cascade) == ("blind" if is_named else None)


def test_a_class_that_was_missed_only_in_the_search_is_not_reported():
    predictions = table(blind_in=("calibration",))

    assert coe.certify(search(predictions), predictions).compared.passed_over is None


@pytest.mark.parametrize(("claim", "accuracies"), [("loss", (0.99, 1)), ("disagreement", (None, None))])
def test_the_comparison_has_accuracies_only_if_the_claim_uses_labels(claim, accuracies):
    predictions = table()

    compared = coe.certify(search(predictions, claim=claim), predictions).compared

    assert (compared.accuracy, compared.reference_accuracy) == pytest.approx(accuracies)
    assert (compared.cost_per_1k, compared.reference_cost_per_1k) == pytest.approx((5000, 20_000))
    assert compared.new_labels is None


@pytest.mark.parametrize(("epsilon", "gain"), [(0.02, None), (0.0, None), (-0.02, 0.02)])
def test_the_comparison_has_the_share_of_early_answers_and_the_required_gain(epsilon, gain):
    """The two voters disagree on the rare class and on the errors of `good`."""
    predictions = table()
    front = search(predictions).model_copy(update={"epsilon": epsilon})
    cascade = Cascade(tiers=(Tier(members=("blind", "good"), quorum=2), Tier(members=("large",))))
    point = front.alone.model_copy(update={"cascade": cascade})

    compared = reference_comparison(front, point, predictions.split("certification"), Obstacles())

    assert compared.answered_early == pytest.approx(0.94)
    assert compared.required_gain == gain


@pytest.mark.parametrize("earlier", [(), ("first",), ("first", "second")])
def test_an_attempt_is_tested_at_its_own_share_of_delta(earlier):
    predictions = table()

    certificate = coe.certify(search(predictions), predictions, Looks(questions=earlier)).certificate

    assert certificate.level == pytest.approx(0.05 * part_of_delta(len(earlier) + 1))
    assert len(certificate.looks.questions) == len(earlier) + 1


def test_the_reference_model_is_proposed_once_even_if_it_begins_the_path():
    predictions = table()
    front = search(predictions)
    front = front.model_copy(update={"path": (front.alone.model_copy(deep=True), *front.candidates), "candidates": ()})

    assert [cascade.members for cascade in certify_all(front, predictions)] == [("good",), ("large",)]


def test_a_front_that_does_not_record_its_rows_cannot_be_certified():
    predictions = table()

    with pytest.raises(InvalidInput, match="does not record which items its search used"):
        coe.certify(search(predictions).model_copy(update={"chosen_on": None}), predictions)


@pytest.mark.parametrize("chosen", ["front", "candidates", "path"])
def test_neither_the_front_nor_any_of_its_cascades_may_have_been_chosen_on_the_certification_rows(chosen):
    predictions = table()
    front = search(predictions)
    leaked = search(replace(predictions, splits=predictions.splits[::-1].copy())).chosen_on

    point = front.chosen.model_copy(
        update={"cascade": front.chosen.cascade.model_copy(update={"chosen_on": (leaked,)})}
    )
    changes = {"chosen_on": leaked} if chosen == "front" else {chosen: (point,)}

    with pytest.raises(InvalidInput, match="certification"):
        coe.certify(front.model_copy(update=changes), predictions)


@pytest.mark.parametrize(("current_model", "lost"), [("large", ["rare"]), ("unrecorded", []), (None, [])])
def test_recall_is_also_compared_with_the_current_model_if_it_has_predictions(current_model, lost):
    predictions = table()
    front = search(predictions).model_copy(update={"reference": "blind", "current_model": current_model})

    compared = reference_comparison(front, front.singles[0], predictions.split("certification"), Obstacles())

    assert [loss.name for loss in compared.recall_losses] == lost
