"""`data: {group: ...}` and labels from 1, from `coe.yaml` to the words of `coe check`."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import skops.io
from sklearn.linear_model import LogisticRegression

import coe
from coe.errors import InvalidInput
from coe.project.file import Data

REST = """
machines: [aws/c7i.large]
promise: {accuracy: within 5% of large, p99: 500 ms, load: 100/s}
timings: {small: {core: {1: 0.1 ms, 64: 1 ms}}, large: {core: {1: 50 ms, 64: 3 s}}}
"""


def project(folder: Path, patients: int, data: str) -> coe.Project:
    x = pd.DataFrame(np.random.default_rng(0).normal(size=(1200, 2)), columns=["a", "b"])
    y = (x["a"] > 0).astype(int)
    skops.io.dump(LogisticRegression().fit(x[:200], y[:200]), folder / "model.skops")
    x[200:].assign(patient_id=np.arange(1000) % patients, label=y).to_csv(folder / "visits.csv", index=False)
    (folder / "coe.yaml").write_text(
        f"name: clinic\nmodels: {{small: model.skops, large: model.skops}}\ndata: {data}{REST}"
    )
    return coe.open(folder)


@pytest.mark.slow
def test_the_key_that_the_error_names_works_when_copied(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="20 values of 'patient_id' in 1,000 rows") as error:
        project(tmp_path, 20, "visits.csv").check()
    said = str(project(tmp_path, 20, re.findall(r"`data: (.*?)`", str(error.value))[0]).check())
    assert re.search(
        r"Too few groups \(\d+\) to certify a limit of 5 points\. That takes \d+ groups with no losses", said
    )
    assert "Certified" not in said


@pytest.mark.slow
def test_the_certificate_names_its_groups_also_from_stored_results(tmp_path: Path) -> None:
    said = project(tmp_path, 250, "{file: visits.csv, group: patient_id}").check().accuracy()
    assert re.search(r"based on \d+ rows in \d+ groups \(patient_id\), for new groups", said)
    assert coe.open(tmp_path).check().accuracy() == said
    assert coe.open(tmp_path).predictions().group_count == 250


def test_data_without_groups_keep_the_fingerprint_of_earlier_releases() -> None:
    before = b'{"file":"rows.csv","label":null,"sample":"distinct","trained_on":[]}'
    assert Data(file="rows.csv").fingerprint() == hashlib.sha256(before).hexdigest()
    assert Data(file="rows.csv", group="id").fingerprint() != Data(file="rows.csv").fingerprint()


@pytest.mark.parametrize("labels", [(1, 2), (3, 5)])
def test_a_model_that_counts_from_zero_is_not_read_as_one_that_knows_the_labels(
    tmp_path: Path, labels: tuple[int, int]
) -> None:
    x = np.random.default_rng(0).normal(size=(400, 2))
    index = (x[:, 0] > 0).astype(int)
    np.savez(tmp_path / "rows.npz", x=x[200:], y=np.array(labels)[index[200:]])
    skops.io.dump(LogisticRegression().fit(x[:200], index[:200]), tmp_path / "zero.skops")
    skops.io.dump(LogisticRegression().fit(x[:200], np.array(labels)[index[:200]]), tmp_path / "own.skops")

    def accuracy(entry: str) -> float:
        (tmp_path / "coe.yaml").write_text(
            f"machines: [aws/c7i.large]\nname: counted\ndata: rows.npz\nmodels:\n  {entry}\n"
        )
        table = coe.open(tmp_path).predictions()
        return float((table.answers[:, 0] == table.labels).mean())

    assert accuracy("m: own.skops") > 0.9
    with pytest.raises(InvalidInput, match="numbers its classes from 0") as refusal:
        accuracy("m: zero.skops")
    assert accuracy(re.findall(r"m: \{.*\}", str(refusal.value))[0]) > 0.9
