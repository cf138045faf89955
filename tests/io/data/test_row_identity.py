"""The same rows are recognized in any arrangement, and new rows are not taken for them."""

import numpy as np
import pandas as pd
import pytest

import coe
from coe.io.data.row_identity import row_identity
from coe.types.seen import UsedSample

ROWS = 400


def numbers(rng):
    return pd.DataFrame(rng.normal(size=(ROWS, 3)))


def flags(rng):
    return pd.DataFrame(rng.integers(2, size=(ROWS, 24)))


def ratings(rng):
    """With their cells sorted, most of these rows equal one of any other sample."""
    return pd.DataFrame(rng.integers(10, size=(ROWS, 4)))


def records(rng):
    return numbers(rng).assign(mail=[f"customer{number}@example.com" for number in rng.integers(60, size=ROWS)])


def texts(rng):
    return pd.DataFrame({"text": [f"write to customer{number}@example.com" for number in rng.integers(1e9, size=ROWS)]})


@pytest.fixture
def sample(tmp_path):
    def read(table, seed=0):
        table.assign(label=np.arange(len(table)) % 2).to_csv(tmp_path / "rows.csv", index=False)
        data = coe.read_data(tmp_path / "rows.csv", sample="traffic", seed=seed)
        identity = row_identity(data, np.flatnonzero(data.splits == "certification"))
        return UsedSample(rows=identity.tested_rows, input_format="", attempts=(), identity=identity)

    return read


@pytest.mark.parametrize("draw", [numbers, flags, ratings, records, texts])
def test_only_the_values_identify_rows(sample, draw):
    rng = np.random.default_rng(0)
    table = draw(rng).add_prefix("x_")
    renamed = table.add_prefix("new_").sample(frac=1, random_state=0)
    first = sample(table)

    assert sample(renamed.iloc[:, ::-1], seed=1).has_same_data(first)
    assert sample(renamed.head(300), seed=1).is_mostly_from(first)
    assert "example" not in first.model_dump_json()

    fresh = sample(draw(rng).add_prefix("x_"))
    assert not fresh.has_same_data(first)
    assert not fresh.is_mostly_from(first)


def test_samples_of_few_inputs_differ_in_their_frequencies(sample):
    def one_hot(seed):
        return pd.DataFrame(np.eye(4, dtype=int)[np.random.default_rng(seed).integers(4, size=ROWS)]).add_prefix("x_")

    assert sample(one_hot(0), seed=1).has_same_data(sample(one_hot(0)))
    assert not sample(one_hot(1)).has_same_data(sample(one_hot(0)))
