"""The rows that train students, that the search reads, and that certify."""

import numpy as np
import pytest

from coe.cascade.thresholds import max_disagreements
from coe.io.data.dataset import DataSet, content_hashes, drawn_splits
from coe.members.students import row_division
from coe.members.students.row_division import NO_FOLD, RowDivision, certification_rows_needed


def rows(values, groups=None):
    x = np.asarray(values, dtype=np.float32)[:, None]
    splits = drawn_splits(content_hashes(x), 0, groups=groups)
    items = np.arange(len(x)).astype(str)
    return DataSet(x, np.zeros(len(x), dtype=np.int64), items, splits, sample="traffic", groups=groups)


def certifying(data, division):
    return set(data.x[~division.is_training & (data.splits == "certification"), 0].tolist())


def folds_by(keys, division):
    searched = division.folds != NO_FOLD
    return [set(division.folds[searched & (keys == key)].tolist()) for key in np.unique(keys[searched])]


def test_three_fifths_train_and_are_searched_and_the_rest_certifies():
    data = rows(range(4000))
    division = RowDivision.cross_validated(data)

    assert division.is_training.mean() == pytest.approx(0.6, abs=0.02)
    assert set(data.splits[~division.is_training]) == {"certification"}
    assert np.array_equal(division.folds != NO_FOLD, division.is_training)
    assert np.bincount(division.folds[division.is_training]) == pytest.approx([480] * 5, rel=0.15)


def test_the_earlier_certification_rows_still_certify_so_their_error_budget_stays_spent():
    data = rows(range(4000))
    earlier = certifying(data, RowDivision.with_calibration_split(data))

    assert len(earlier) == pytest.approx(1400, rel=0.05)
    assert earlier < certifying(data, RowDivision.cross_validated(data))
    assert earlier > certifying(data, RowDivision.cross_validated(data, max_certification_rows=500))


def test_a_long_file_trains_on_all_but_the_needed_rows_and_searches_one_fold(monkeypatch):
    monkeypatch.setattr(row_division, "MAX_SEARCHED_ROWS", 500)
    division = RowDivision.cross_validated(rows(range(10_000)), max_certification_rows=1000)

    assert division.is_training.sum() == 9000
    assert division.max_training_rows is None
    assert np.bincount(division.folds[division.folds != NO_FOLD]).tolist() == [500]
    assert division.grown(9000, 1000, factor=4) == (39_000, 1000)


def test_a_calibration_split_limits_the_training_rows_instead():
    assert RowDivision.with_calibration_split(rows(range(100))).grown(10_000, 7000, factor=4) == (20_000, 28_000)


def test_duplicates_share_a_fold():
    values = np.random.default_rng(0).integers(200, size=3000)
    folds = folds_by(values, RowDivision.cross_validated(rows(values)))

    assert {len(of_value) for of_value in folds} == {1}
    assert set().union(*folds) == set(range(5))


def test_a_group_shares_its_role_and_its_fold_and_the_limit_counts_groups():
    groups = (np.arange(3000) // 6).astype(str)
    division = RowDivision.cross_validated(rows(range(3000), groups), max_certification_rows=100)

    assert {len(of_group) for of_group in folds_by(groups, division)} == {1}
    assert len(set(groups[~division.is_training])) == 100
    assert not set(groups[division.is_training]) & set(groups[~division.is_training])


def test_the_order_of_the_file_changes_no_role():
    forward, backward = (RowDivision.cross_validated(rows(np.arange(900)[::step]), 200) for step in (1, -1))

    assert np.array_equal(forward.folds, backward.folds[::-1])


@pytest.mark.parametrize(("max_loss", "expected"), [(0.05, 10_000), (0.01, 20_000), (0.001, 200_000), (-0.005, 40_000)])
def test_a_strict_guarantee_keeps_enough_rows_to_use_most_of_its_limit(max_loss, expected):
    needed = certification_rows_needed(max_loss)

    assert needed == expected
    assert max_disagreements(needed, abs(max_loss), delta=0.035) > 0.86 * abs(max_loss) * needed


def test_a_rare_class_with_a_limit_keeps_a_thousand_rows():
    assert certification_rows_needed(0.05, np.repeat([0, 1], [980, 20])) == 50_000
