"""Certificates for grouped rows: the betting test against exact probabilities, and every claim that uses it."""

from __future__ import annotations

import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from scipy.optimize import brentq
from scipy.special import rel_entr
from scipy.stats import multinomial

import coe
from coe.cascade.audit_forecast import disagreement_bound
from coe.cascade.certificates import verify_certificate
from coe.cascade.counts import PairedCounts
from coe.cascade.evaluate import evaluate
from coe.cascade.groups import betting_test_passes, betting_upper_bound
from coe.errors import InvalidInput, Stale
from coe.io.storage import files
from coe.types import Cascade, Claim, Tier
from coe.types.cascades import GroupLosses
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.calibration import certify_path

SMALL = Cascade(tiers=(Tier(members=("small",)),))
COSTS = {"small": 1.0, "large": 50.0}


def table(sizes: list[int], lost: int = 0, searched: list[int] | None = None, **changes: Any) -> PredictionTable:
    """Groups of these sizes to certify on, of which `small` loses the first ones entirely, and others to search on."""
    all_sizes = [*sizes, *(sizes if searched is None else searched)]
    group = np.repeat(np.arange(len(all_sizes)), all_sizes)
    labels = np.arange(len(group)) % 2
    made = PredictionTable(
        members=("small", "large"),
        classes=("no", "yes"),
        items=np.arange(len(group)).astype(np.str_),
        labels=labels,
        splits=np.where(group < len(sizes), "certification", "calibration"),
        answers=np.stack([np.where(group < lost, 1 - labels, labels), labels], axis=1),
        groups=group.astype(np.str_),
    )
    return replace(made, **changes)


def certified(predictions: PredictionTable, max_loss: float = 0.02, **options: Any) -> Cascade:
    return coe.certify(coe.search(predictions, COSTS, "large", max_loss, **options), predictions)


def losses(max_rows: int, *counts: tuple[int, int, int]) -> GroupLosses:
    return GroupLosses(max_rows=max_rows, counts=tuple(each for each in counts if each[2]))


@pytest.mark.parametrize("lost", [0, 3, 40])
def test_bound_equals_chernoff_for_all_or_nothing_groups(lost: int) -> None:
    rate = lost / 400
    chernoff = brentq(lambda p: 400 * (rel_entr(rate, p) + rel_entr(1 - rate, 1 - p)) - math.log(20), rate + 1e-9, 0.9)
    bound = betting_upper_bound(losses(7, (7, 7, lost), (7, 0, 400 - lost)), 0.05)
    assert chernoff <= bound <= 1.002 * chernoff + 1e-5


@pytest.mark.parametrize(
    ("kinds", "chances"),
    [
        pytest.param([(1, 0), (10, 10), (10, 0)], [0.7, 0.05, 0.25], id="large groups lose"),
        pytest.param([(10, 10), (10, -10), (3, 0)], [0.2, 0.1, 0.7], id="gains count"),
        pytest.param([(10, 1), (10, 10), (10, 0)], [0.85, 0.05, 0.1], id="most lose a little"),
    ],
)
def test_type_i_error_is_at_most_the_level(kinds: list[tuple[int, int]], chances: list[float]) -> None:
    """Every sample of 70 groups, with its exact probability."""
    rows, lost = np.array(chances) @ np.array(kinds)
    samples = [(a, b, 70 - a - b) for a in range(71) for b in range(71 - a)]
    tested = (losses(10, *((*kind, many) for kind, many in zip(kinds, each, strict=True))) for each in samples)
    passed = [betting_test_passes(each, lost / rows, 0.05) for each in tested]
    assert 0 < multinomial.pmf(samples, 70, chances) @ passed <= 0.05


def test_risk_is_per_query_not_per_group() -> None:
    """One group in 200 is lost, and 9% of the rows."""
    predictions = table([20] * 10 + [1] * 1990, lost=10)
    assert certified(predictions).members == ("large",)
    assert certified(predictions, 0.2).members == ("small",)


def test_oversized_group_loses_with_all_its_rows() -> None:
    """With the weight of 2 rows it would hardly count."""
    assert betting_test_passes(losses(2, (2, 0, 500), (2, 2, 1)), 0.02, 0.05)
    assert not betting_test_passes(losses(2, (2, 0, 500), (18, 18, 1)), 0.02, 0.05)
    assert not betting_test_passes(losses(2, (2, 0, 10), (5000, 0, 1)), 0.02, 0.05)


def test_weight_cap_comes_from_other_splits(tmp_path: Path) -> None:
    predictions = table([9, *[4] * 50], searched=[6, 2])
    files.write_predictions(tmp_path / "split.npz", predictions.split("certification"))
    sample = files.read_predictions(tmp_path / "split.npz")
    assert (sample.max_group_rows(), sample.max_group_rows([1])) == (6, 3)
    with pytest.raises(InvalidInput, match="needs groups outside the certification split"):
        certify_path([SMALL], table([4] * 50, searched=[]), "large", 0.1, 0.05)


@pytest.mark.parametrize(
    ("options", "prevalence"),
    [
        ({}, {}),
        ({"claim": "loss"}, {}),
        ({"claim": "disagreement"}, {}),
        ({"max_class_loss": 0.03}, {}),
        ({}, {"yes": 0.1}),
    ],
    ids=["excess", "loss", "disagreement", "each class", "prevalence"],
)
def test_many_rows_in_few_groups_are_not_certified(
    options: dict[str, Any], prevalence: dict[str, float], tmp_path: Path
) -> None:
    few = table([100] * 20, prevalence=prevalence)
    assert certified(replace(few, groups=None), **options).members == ("small",)
    refused = certified(few, **options)
    assert refused.members == ("large",)
    assert refused.certificate is not None
    assert not refused.certificate.looks.questions

    many = table([4] * 500, lost=1, prevalence=prevalence)
    files.write(tmp_path / "cascade.yaml", certified(many, **options))
    cascade = files.read(tmp_path / "cascade.yaml", Cascade)
    certificate = verify_certificate(cascade, many)
    assert cascade.members == ("small",)
    assert (
        certificate.evidence("id") == "2,000 rows in 500 groups (id), for new groups, each weighted by its rows up to 4"
    )
    assert "in 500 groups" in certificate.explain()
    with pytest.raises(Stale):
        verify_certificate(cascade, replace(many, groups=None))


def test_a_class_in_few_groups_is_not_certified_by_the_groups_of_another() -> None:
    predictions = table([10] * 400)
    labels = (predictions.group_numbers % 40 == 0).astype(np.int64)
    predictions = replace(predictions, labels=labels, answers=np.stack([labels, labels], axis=1))
    assert certified(predictions).members == ("small",)
    assert certified(replace(predictions, groups=None), max_class_loss=0.1).members == ("small",)
    assert "a limit of 10 points for the recall of class 'yes'" in certified(predictions, max_class_loss=0.1).explain()


def test_reported_number_of_groups_is_just_enough() -> None:
    compared = certified(table([6] * 20)).compared
    assert compared is not None
    assert compared.few_groups is not None
    enough = compared.few_groups.enough
    assert enough == math.ceil(math.log(0.7 * 0.05) / math.log(0.98))
    assert (
        f"(20) to certify a limit of 2 points. That takes {enough} groups with no losses, or about 332 in"
        in compared.why_alone
    )
    assert certified(table([6] * enough)).members == ("small",)
    assert certified(table([6] * (enough - 1))).members == ("large",)
    assert "Unequal group sizes" in certified(table([30, *[3] * 200])).explain()


def test_a_failed_test_says_how_many_new_groups_would_be_enough() -> None:
    compared = certified(table([5] * 200, lost=2)).compared
    assert compared is not None
    assert compared.new_groups is not None
    assert f"About {compared.new_groups:,} new groups" in compared.why_alone
    total = 200 + compared.new_groups
    assert betting_test_passes(losses(5, (5, 5, total // 100), (5, 0, total - total // 100)), 0.02, 0.1 * 0.7 * 0.05)


def test_gains_make_up_for_few_groups() -> None:
    predictions = table([5] * 60)
    answers = predictions.answers.copy()
    answers[::5, 1] = 1 - answers[::5, 1]
    assert certified(replace(predictions, answers=answers)).members == ("small",)


def test_group_used_in_the_search_is_rejected_as_leakage() -> None:
    predictions = table([4] * 300)
    with pytest.raises(
        InvalidInput, match="each group must be in one split, got '0' in calibration and in certification"
    ):
        replace(predictions, splits=np.roll(predictions.splits, 1))
    front = coe.search(predictions, COSTS, "large", 0.02)
    other_rows = replace(predictions, items=np.char.add("new", predictions.items), splits=predictions.splits[::-1])
    with pytest.raises(InvalidInput, match="must not contain items that were used to select the cascades"):
        coe.certify(front, other_rows)


def test_intervals_and_drift_alert_account_for_groups() -> None:
    grouped = table([50] * 40, lost=2).split("certification")
    stats, as_rows = evaluate(SMALL, grouped), evaluate(SMALL, replace(grouped, groups=None))
    assert stats.accuracy_low < 0.85 < 0.93 < as_rows.accuracy_low < stats.accuracy < stats.accuracy_high

    sample = factories.table(n=800)
    in_groups = replace(sample, groups=(np.arange(800) // 20).astype(np.str_))
    bounds = [disagreement_bound(factories.cascade(), t.split("certification"), 0.05)[2] for t in (sample, in_groups)]
    assert bounds[0] < 0.1 < 0.25 < bounds[1]


@pytest.mark.parametrize("claim", ["excess", "loss"])
def test_the_search_counts_losses_by_group(claim: Claim) -> None:
    predictions = table([5] * 100, lost=103)
    small = coe.search(predictions, COSTS, "large", 0.2, claim=claim).singles[0]
    assert PairedCounts.from_point(small, claim).groups == losses(5, (5, 0, 97), (5, 5, 3))
