"""`escalate_on: learned`, and the students that a project keeps after an upgrade."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest

import coe
from coe.cascade.evaluate import route
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import InvalidInput
from coe.members.students import training
from coe.members.students.new_trees import NewTrees
from coe.project.keys.placement_key import plan_as_yaml

pytestmark = pytest.mark.slow

MODELS = """\
import numpy as np

def large(x):
    return np.eye(2)[1 * (x[:, 0] > 0)]

def small(x):
    '''Its confidence means nothing, but it is always right when it answers b.'''
    says_b = x[:, 0] > 0.2
    confidence = 0.75 + 0.24 * np.sin(1000 * x[:, 1])
    of_b = np.where(says_b, confidence, 1 - confidence)
    return np.stack([1 - of_b, of_b], axis=1)
"""
FILE = """\
models: {small: "one_sided:small", large: "one_sided:large"}
data: {file: rows.csv, classes: [a, b]}
machines: [aws/c7i.large]
promise: {differs: at most 2% from large, p99: 500 ms, load: 400/s}
timings:
  large: {core: {1: 20 ms, 64: 1200 ms}}
  small: {core: {1: 0.5 ms, 64: 2 ms}}
"""


def rows(count, seed):
    return pd.DataFrame(np.random.default_rng(seed).normal(size=(count, 2)).round(5), columns=["first", "second"])


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "one_sided.py").write_text(MODELS)
    rows(2000, seed=0).to_csv(tmp_path / "rows.csv", index=False)
    (tmp_path / "coe.yaml").write_text(f"{FILE}escalate_on: learned\n")
    return tmp_path


def test_a_learned_gate_answers_what_the_margin_cannot_and_keeps_the_guarantee(folder):
    project = coe.open(folder)
    plan = project.plan()

    assert plan.cascade.tiers[0].rule.startswith("gate:coe-students/gates/")
    assert plan.stats.reach[-1] < 0.6

    fresh = rows(4000, seed=1)
    fresh.assign(label=np.where(fresh["first"] > 0, "b", "a")).to_csv(folder / "fresh.csv", index=False)
    table = coe.predict(project.pool, folder, coe.read_data(folder / "fresh.csv"))
    assert (route(plan.cascade, table).answer != table.labels).mean() <= 0.02

    (folder / "coe.yaml").write_text(FILE)
    assert coe.open(folder).plan().stats.reach[-1] > 0.75


def test_a_learned_gate_is_restored_uploaded_and_can_be_pinned(folder, tmp_path_factory):
    plan = coe.open(folder).plan()
    looks = (folder / ".coe/looks.yaml").read_text()
    shutil.rmtree(folder / "coe-students")

    project = coe.open(folder)
    assert project.plan().cascade.tiers == plan.cascade.tiers
    cluster = tmp_path_factory.mktemp("cluster")
    write_cluster_files(project, cluster)
    assert list(cluster.glob("coe-students/gates/*.safetensors"))

    (folder / "coe.yaml").write_text(f"{FILE}escalate_on: learned\n{plan_as_yaml(plan)}")
    assert coe.open(folder).plan().cascade.tiers == plan.cascade.tiers
    assert (folder / ".coe/looks.yaml").read_text() == looks


def test_learned_gates_need_the_guarantee_differs(folder):
    text = FILE.replace("differs: at most 2% from", "accuracy: within 2% of").replace(", classes: [a, b]", "")
    (folder / "coe.yaml").write_text(f"{text}escalate_on: learned\n")

    with pytest.raises(InvalidInput, match="escalate_on: learned applies only with promise.differs"):
        coe.open(folder).check()


def test_newer_recipes_are_not_trained_beside_older_students(folder, monkeypatch):
    class Newer(NewTrees):
        name = "newer"
        generation = training.GENERATION

    def students():
        project = coe.open(folder)
        return [member.name for member in project.pool.members[:-2]], list(project.stages.students.notes())

    (folder / "coe.yaml").write_text(f"{FILE}students: true\n")
    monkeypatch.setattr(training, "RECIPES", (NewTrees(),))
    students()
    record = folder / "coe-students/trees/student.json"
    record.write_text(json.dumps({k: v for k, v in json.loads(record.read_text()).items() if k != "generation"}))
    monkeypatch.setattr(training, "RECIPES", (NewTrees(), Newer()))

    names, (note,) = students()
    assert names == ["student-trees"]
    assert note.endswith("(newer), delete coe-students/.")

    shutil.rmtree(folder / "coe-students")
    assert students() == (["student-trees", "student-newer"], [])
