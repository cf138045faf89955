"""Rows in time order are certified on the latest ones, in blocks."""

from __future__ import annotations

import math
import re
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
from scipy import stats

import coe
from coe.cascade.certificates import verify_certificate
from coe.cascade.counts import PairedCounts, required_labels
from coe.cascade.time_blocks import block_upper_bound
from coe.errors import InvalidInput
from coe.io.storage.files import read_predictions, write_predictions
from coe.members.students.row_division import training_mask

MODELS = """
import numpy as np
import pandas as pd
from scipy.special import expit

def says(logit): return expit(np.stack([-logit, logit], axis=1))
def small(x): return says(pd.DataFrame(x)["a"] + 0.3 * pd.DataFrame(x)["b"])
def large(x): return says(pd.DataFrame(x)["a"] + 0 * pd.to_datetime(pd.DataFrame(x)["day"]).dt.day)
"""


def days_of_rows(count=400, days=40):
    a, b = np.random.default_rng(0).normal(size=(2, count))
    day = pd.Timestamp("2026-01-01") + pd.to_timedelta(np.arange(count) * days // count, unit="D")
    return pd.DataFrame({"day": day, "a": a, "b": b, "label": (a > 0).astype(int)})


def read(folder, rows, **options):
    rows.to_csv(folder / "rows.csv", index=False)
    return coe.read_data(folder / "rows.csv", **options)


@pytest.mark.parametrize("spelling", ["%Y-%m-%d", "%d.%m.%Y", "%d/%m/%Y", "%m/%d/%y %I:%M %p", "%b %d, %Y", "%Y%m%d"])
def test_the_latest_days_certify_in_any_order_and_spelling(tmp_path, spelling):
    rows = days_of_rows()
    rows["day"] = rows.day.dt.strftime(spelling)
    shuffled = rows.sample(frac=1, random_state=0)

    data = read(tmp_path, shuffled, time="day")
    assert list(data.splits == "certification") == list(shuffled.index >= 200)
    assert list(data.blocks) == [(row - 200) // 20 if row >= 200 else -1 for row in shuffled.index]
    assert not training_mask(data)[data.blocks >= 0].any()
    assert [read(tmp_path, order).found.sorted_by for order in (rows, rows[::-1], shuffled)] == ["day", "day", ""]


def test_timestamps_of_parquet_are_times_and_no_feature(tmp_path):
    days_of_rows().to_parquet(tmp_path / "rows.parquet")
    data = coe.read_data(tmp_path / "rows.parquet", time="day")

    assert data.features == ("a", "b")
    assert list(np.flatnonzero(data.blocks >= 0)) == list(range(200, 400))


def test_a_group_belongs_to_the_time_of_its_first_row(tmp_path):
    data = read(tmp_path, days_of_rows().assign(user=np.arange(400) % 300), time="day", group="user")
    assert list(np.flatnonzero(data.splits == "certification")) == list(range(100, 300))


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({"day": ["2026-01-01"] * 399 + [""]}, "401.*every row needs a time"),
        ({"day": ["2026-01-01"] * 399 + ["soon"]}, "401.*must be a time"),
        ({"day": "2026-01-01"}, "1 distinct times"),
        ({"split": ["calibration", "certification"] * 200}, "must be later"),
    ],
)
def test_unusable_times_are_rejected(tmp_path, changes, cause):
    with pytest.raises(InvalidInput, match=cause):
        read(tmp_path, days_of_rows().assign(**changes), time="day")


def test_equal_blocks_give_students_interval():
    losses = np.array([3, -1, 0, 7, 2])
    interval = stats.ttest_1samp(losses / 100, 0, alternative="less").confidence_interval(0.95)
    assert block_upper_bound(tuple((100, loss) for loss in losses), 0.05) == pytest.approx(interval.high)


def test_a_gain_from_two_blocks_alone_is_not_certified():
    by_rows = PairedCounts("excess", losses=0, gains=200, items=5000)

    assert by_rows.passes(-0.01, 0.05)
    assert replace(by_rows, blocks=((500, -20),) * 10).passes(-0.01, 0.05)
    assert not replace(by_rows, blocks=((500, -100),) * 2 + ((500, 0),) * 8).passes(-0.01, 0.05)


def test_losses_in_few_blocks_need_a_longer_period_which_then_passes():
    def counts(periods):
        blocks = ((500, 20),) * 2 + ((500, 0),) * 8
        return PairedCounts("loss", losses=40 * periods, gains=0, items=5000 * periods, blocks=blocks * periods)

    periods = math.ceil(required_labels(counts(1), 0.012, 0.05) / 5000)

    assert required_labels(replace(counts(1), blocks=()), 0.012, 0.05) < 5000
    assert counts(periods).passes(0.012, 0.05)
    assert not counts(periods // 2).passes(0.012, 0.05)
    assert required_labels(counts(1), 0.0085, 0.05) is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "objective", ["accuracy: within 2% of large", "differs: 2% from large", "budget: 400 USD/month"]
)
def test_the_error_names_a_key_that_certifies_in_blocks(tmp_path, objective):
    days_of_rows(3000).to_csv(tmp_path / "rows.csv", index=False)
    (tmp_path / "dated_models.py").write_text(MODELS)

    def opened(data):
        (tmp_path / "coe.yaml").write_text(
            'models: {small: "dated_models:small", large: "dated_models:large"}\n'
            "timings: {small: {core: {1: 1 ms}}, large: {core: {1: 100 ms}}}\nmachines: [aws/c7i.large]\n"
            f"promise: {{{objective}, each_class: within 10 points, p99: 5 s, load: 10/s}}\n{data}\n"
        )
        return coe.open(tmp_path)

    with pytest.raises(InvalidInput, match="sorted by 'day'") as error:
        opened("data: rows.csv").check()

    project = opened(re.search(r"`(data: .*?)`", str(error.value))[1])
    check = project.check()
    assert "10 consecutive blocks of the latest 1,500 rows" in str(check)
    assert "sorted by" not in str(check)

    write_predictions(tmp_path / "copy.npz", project.predictions())
    certificate = verify_certificate(check.plan.cascade, read_predictions(tmp_path / "copy.npz"))
    assert [len(loss.blocks) for loss in certificate.classes] == [10, 10]
