"""A project embeds each text once per encoder, and bases its advice on a learning curve. The encoder is tiny."""

from collections import Counter

import numpy as np
import pandas as pd
import pytest

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.members.hub.student_encoder import StudentEncoder
from coe.members.runners.encoder_runner import Encoder
from coe.project.check.more_rows import learning_curve
from coe.project.stages import hub_models
from tests.members.students.test_student_choice import WITH_LABELS, encoders, is_held_out, project, students  # noqa: F401

pytestmark = pytest.mark.slow

TWO_HEADS = WITH_LABELS | {"students": ["e5", "e5-labels"]}
CLASS_NAMES = 2


@pytest.fixture
def embedded(monkeypatch):
    """The number of texts that each precision of the encoder has read."""
    counts = Counter()

    def count(owner, method, precision):
        original = getattr(owner, method)

        def counted(self, rows, *others):
            if precision == "int8" or "_id" in vars(self):  # before that, torch runs synthetic texts as it loads
                counts[precision] += len(rows)
            return original(self, rows, *others)

        monkeypatch.setattr(owner, method, counted)

    monkeypatch.setattr("coe.members.runners.encoder_runner.spare_threads", lambda: 1)
    count(Encoder, "encode_ids", "int8")
    count(StudentEncoder, "_outputs", "float16")
    return counts


def test_all_heads_and_later_checks_share_one_pass(project, embedded, monkeypatch):  # noqa: F811
    monkeypatch.setattr(hub_models, "run_preflight", lambda *_, **__: None)  # it times the models on a few rows
    path = project().folder / "rows.csv"
    rows = pd.read_csv(path).drop_duplicates("text")
    rows[:300].to_csv(path, index=False)

    opened = project(**TWO_HEADS)
    table = opened.predictions()
    assert len(students(opened)) == 4
    assert embedded == {"int8": 300 + CLASS_NAMES, "float16": is_held_out(opened).sum()}

    # Without the store, the students give the same outputs.
    unstored = coe.predict(opened.pool, opened.folder, opened.data).probs[is_held_out(opened)]
    np.testing.assert_allclose(unstored, table.split("certification").probs, atol=1e-3)

    embedded.clear()
    rows[50:340].to_csv(path, index=False)
    before, after = (set(each.data.x[is_held_out(each), 0].tolist()) for each in (opened, project(**TWO_HEADS)))
    new_items = after - before
    assert embedded == {"int8": 40 + CLASS_NAMES, "float16": len(new_items)}

    # The 50 removed rows have left the store.
    stored = {key for path in (opened.folder / ".coe/embeddings").iterdir() for key in np.load(path)["keys"].tolist()}
    assert len(stored) == 290 + CLASS_NAMES


def test_the_learning_curve_needs_no_pass_and_the_store_is_not_deployed(project, embedded, tmp_path):  # noqa: F811
    opened = project("biased", students=["e5"], machines=["aws/c7i.xlarge"], timings={"large": {"core": {1: "50 ms"}}})
    front = opened.front()
    files = {path: path.read_bytes() for path in (opened.folder / "coe-students/e5").iterdir()}
    embedded.clear()

    curve = learning_curve(opened.stages.students._project, opened.stages.students, front)

    assert curve.rows == len(opened.stages.students.training_rows.x)
    assert curve.escalated < curve.escalated_by_parts
    assert not embedded
    assert files == {path: path.read_bytes() for path in files}

    write_cluster_files(opened, tmp_path / "cluster")
    stored = {path.name for path in (opened.folder / ".coe/embeddings").iterdir()}
    assert stored
    assert not stored & {path.name for path in (tmp_path / "cluster").rglob("*")}
