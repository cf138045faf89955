"""The library's face: its names are listed, sorted, importable and documented."""

from __future__ import annotations

import subprocess
import sys

import numpy as np
import pytest

import coe


def test_every_public_name_is_there_and_documented() -> None:
    assert coe.__all__ == sorted(coe.__all__)
    assert set(coe.__all__) == set(coe._HOME)
    for name in coe.__all__:
        assert getattr(coe, name).__doc__, name


def test_importing_the_library_loads_nothing_heavy() -> None:
    script = "import sys, coe; print(*(m for m in ('numpy', 'pydantic', 'ray', 'torch') if m in sys.modules))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == ""


def test_answers_that_one_has_become_a_prediction_table() -> None:
    labels = np.array(["b", "a", "b", "c"] * 500)
    sure = (labels[:, None] == np.array(["a", "b", "c"])).astype(float)
    rows = np.arange(2000)
    table = coe.predictions({"names": np.full(2000, "a"), "numbers": sure}, labels, rows)
    assert table.classes == ("a", "b", "c")
    assert (table.answers[:, 1] == table.labels).all()
    assert (table.answers[:, 0] == 0).all()
    assert {"calibration", "certification"} <= set(table.splits.tolist())
    with pytest.raises(coe.InvalidInput, match="outputs of 'names': must be among the classes a, b, c, got d"):
        coe.predictions({"names": np.full(2000, "d")}, labels, rows)
    with pytest.raises(coe.InvalidInput, match=r"must be 2000 answers, or probabilities of shape \(2000, 3\)"):
        coe.predictions({"numbers": sure[:9]}, labels, rows)
    with pytest.raises(coe.InvalidInput, match="rows: must have length 2000, one row per label, got 1999"):
        coe.predictions({"numbers": sure}, labels, rows[1:])


def test_answers_and_labels_that_one_has_are_compared_in_one_spelling() -> None:
    labels = ["the\u0301 ", "eau"] * 50
    table = coe.predictions({"m": ["th\u00e9", "eau\u00a0"] * 50}, labels, np.arange(100))
    assert table.classes == ("eau", "th\u00e9")
    assert (table.answers[:, 0] == table.labels).all()


def test_copies_among_answers_that_one_has_count_once() -> None:
    rows = np.random.default_rng(0).random((100, 3))
    labels = (rows[:, 0] > 0.5).astype(int)
    copied = {"rows": np.tile(rows, (10, 1)), "labels": np.tile(labels, 10)}
    table = coe.predictions({"large": copied["labels"]}, **copied)
    assert sorted(table.items.astype(int).tolist()) == list(range(1, 101))
    assert (table.splits == "certification").sum() > 30
    assert len(coe.predictions({"large": copied["labels"]}, **copied, sample="traffic")) == 1000
    texts = ["Where is my card?", "where is  my card?", "Ｗhere is my card?", "Where was my card?"]
    assert len(coe.predictions({"large": [0, 0, 0, 1]}, [0, 0, 0, 1], texts)) == 2
