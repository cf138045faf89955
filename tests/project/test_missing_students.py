"""A student that `coe.yaml` names but that was not trained is refused with its cause."""

from types import SimpleNamespace

import pytest

from coe.errors import InvalidInput
from coe.project.folder import ProjectFolder
from coe.project.stages.missing_students import check_students_exist
from coe.types import Member, Pool

FILE = "models: {large: large.skops}\ndata: rows.csv\npromise: {differs: at most 2%, p99: 1 s, load: 1/s}\n"


def check(folder, keys, failures=None):
    """Check a project whose only trained student is `student-trees`."""
    (folder / "coe.yaml").write_text(FILE + keys)
    members = tuple(Member(name=name, runner="sklearn", weights="m.skops") for name in ("student-trees", "large"))
    pool = Pool(classes=("no", "yes"), input_shape=(3,), members=members)
    students = SimpleNamespace(teacher=members[1], pool=pool, failure_of=(failures or {}).get)

    check_students_exist(ProjectFolder(folder), students)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        (
            "cascade: [student-int8, large]",
            r"cascade\[0\]: .*'int8' does not apply to large; write `cascade: \[student-trees, large\]`",
        ),
        ("cascade: [student-trees, student-int8, large]", r"cascade\[1\]: .*; remove it from `cascade`"),
        ("cascade: [student-tree, large]", "no recipe is named 'tree'"),
        ("cascade: [student-first-trees, large]", "large is not a suitable ensemble of trees"),
        ("students: [trees]\ncascade: [student-mlp, large]", r"write `students: \[trees, mlp\]`"),
        ("placement: {student-int8: CPU}", "placement.student-int8: .*does not apply.*remove it from `placement`"),
    ],
)
def test_a_missing_student_is_refused_with_its_cause(tmp_path, keys, message):
    with pytest.raises(InvalidInput, match=message):
        check(tmp_path, keys)


def test_a_student_whose_training_failed_gets_the_reason(tmp_path):
    with pytest.raises(InvalidInput, match="student-mlp was not trained: too few rows; write `cascade"):
        check(tmp_path, "cascade: [student-mlp, large]", failures={"mlp": "student-mlp was not trained: too few rows."})


def test_a_trained_student_is_accepted(tmp_path):
    check(tmp_path, "cascade: [student-trees, large]\nplacement: {student-trees: CPU}")
