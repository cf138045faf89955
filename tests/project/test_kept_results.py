"""Results are read once, answers outlive an interrupted check, and something is said from the start."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

import coe
from coe import predict
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.checks import batch_effects
from coe.project.stages import row_outputs
from coe.types import Member, Pool
from tests.support.starter_case import write_quick_starter

MODELS = """
from pathlib import Path
import numpy as np

HERE = Path(__file__).parent

def answered(name, x):
    with open(HERE / "asked.txt", "a") as file:
        file.write(name + "\\n")
    return np.stack([x[:, 0] > 0.5, x[:, 0] <= 0.5], axis=1).astype(float)

def small(x):
    return answered("small", x)

def large(x):
    if (HERE / "out of order").exists():
        raise KeyboardInterrupt
    return answered("large", x)
"""


YAML = """
models: {small: "slow:small", large: "slow:large"}
data: rows.csv
machines: [aws/c7i.large]
"""


def test_predictions_of_finished_models_survive_an_interruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(row_outputs, "SLOW_RUN_S", 0.0)
    monkeypatch.setattr(batch_effects, "refuse_batch_effects", lambda *_: None)  # it calls the models too
    (tmp_path / "slow.py").write_text(MODELS)
    rows = "".join(f"{n / 600},{'high' if n > 300 else 'low'}\n" for n in range(600))
    (tmp_path / "rows.csv").write_text(f"x,label\n{rows}")
    (tmp_path / "coe.yaml").write_text(YAML)
    (tmp_path / "out of order").touch()
    with pytest.raises(KeyboardInterrupt):
        coe.open(tmp_path).predictions()
    (tmp_path / "out of order").unlink()
    table = coe.open(tmp_path).predictions()
    asked = (tmp_path / "asked.txt").read_text().split()
    assert asked == sorted(asked, reverse=True), "small was asked once, before large"
    assert asked.count("small") == asked.count("large") + 1, "one call to verify the stored answers"
    assert table.members == ("small", "large")
    np.testing.assert_array_equal(table.answers[:, 0], table.answers[:, 1])


@pytest.mark.slow
def test_a_project_reads_its_predictions_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_quick_starter(tmp_path)
    told: list[str] = []
    project = coe.Project(tmp_path, lambda step, _done, _total: told.append(step))
    read, read_predictions = [], files.read_predictions
    monkeypatch.setattr(files, "read_predictions", lambda path: read.append(path) or read_predictions(path))
    assert project.predictions() is project.predictions()
    assert not read
    assert told[0] == "reading points.csv", "a large file takes a while"
    table, path = project.predictions(), tmp_path / ".coe/predictions.npz"
    files.write_predictions(path, table)  # as another process may do
    project.predictions()
    assert len(read) <= 1


def test_probabilities_too_large_for_memory_are_rejected_before_any_model_runs() -> None:
    items = np.arange(30_000)
    names, member = tuple(map(str, range(100_000))), Member(name="a", runner="callable", model="no:no")
    data = DataSet(items[:, None].astype(np.float32), items, items.astype(np.str_), np.full(len(items), "test"), names)
    pool = Pool(name="wide", classes=names, input_shape=(1,), members=(member,))
    with pytest.raises(InvalidInput, match=r"100,000 classes.*must fit in 8 GiB, got 11.2 GiB"):
        predict(pool, ".", data)
