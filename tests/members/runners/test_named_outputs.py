"""Functions and deployments that name their classes are read alike, in either order of the classes."""

import numpy as np
import pytest

from coe.deploy.services.project import ClassifierProject
from coe.errors import InvalidInput
from coe.members.base import make_runner
from coe.members.runners import function_runner
from coe.members.runners.named_outputs import NamedOutputs
from coe.members.shorthand import member_from
from coe.types import Member, Pool
from tests.project.test_serve_deployments import LARGE, application, label_of, write_project  # noqa: F401

# ruff: noqa: F811

SPAM = {"label": "spam", "score": 0.75}
HAM = {"label": "ham", "score": 0.25}
either_order = pytest.mark.parametrize("classes", [("ham", "spam"), ("spam", "ham")])


@pytest.fixture
def spam_probability(tmp_path, application, monkeypatch):
    def read(output, classes, kind="deployment", output_key=None):
        application.answer = lambda _: output
        monkeypatch.setattr(function_runner, "imported", lambda *_: lambda batch: [output] * len(batch))

        function = Member(name="large", runner="callable", model="models:large")
        member = function if kind == "function" else member_from("large", LARGE | {"output": output_key}, tmp_path)
        runner = make_runner(member, Pool(classes=classes, input_shape=(2,), members=(member,)), tmp_path)
        runner.load()

        alone, batch = (runner.predict(np.zeros((count, 2), dtype=np.float32)).tolist() for count in (1, 2))
        assert batch == alone * 2
        return alone[0][classes.index("spam")]

    return read


@either_order
@pytest.mark.parametrize("kind", ["function", "deployment"])
@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ({"ham": 0.25, "spam": 0.75}, 0.75),
        ({"SPAM": np.float32(0.75), "HAM": np.float32(0.25), "id": 7}, 0.75),
        ({"ham": 0.25}, 0.75),
        ({"spam": False}, 0),
        ([SPAM, HAM], 0.75),
        ([SPAM], 1),
        (HAM, 0),
    ],
)
def test_outputs_are_read_by_name(spam_probability, kind, classes, output, expected):
    assert spam_probability(output, classes, kind) == expected


@either_order
@pytest.mark.parametrize(
    ("output", "key", "expected"),
    [
        ({"ham": 0.25, "spam": 0.75}, "ham", 0.75),
        ({"ham": 0.25, "spam": 0.75}, "spam", 0.75),
        ({"spam": np.array([0.75])}, "spam", 0.75),
        ({"spam": 1}, "spam", 1),
        ({"spam": "ham"}, "spam", 0),
        ({"scores": {"ham": 0.25, "spam": 0.75}}, "scores", 0.75),
        ([SPAM], "label", 1),
        ([[HAM, SPAM]], None, 0.75),
    ],
)
def test_the_key_of_a_deployments_output_inverts_nothing(spam_probability, classes, output, key, expected):
    assert spam_probability(output, classes, output_key=key) == expected


def test_a_deployment_may_return_a_batch_of_one(spam_probability):
    assert spam_probability(np.array([[0.25, 0.75]]), ("ham", "spam")) == 0.75


def test_a_missing_class_is_named(spam_probability):
    with pytest.raises(InvalidInput, match="must return a probability for other"):
        spam_probability({"ham": 0.25, "spam": 0.75}, ("ham", "spam", "other"))


@either_order
def test_the_proposed_key_gives_the_applications_answer(spam_probability, classes):
    output = {"id": "q7", "confidence": 0.9, "verdict": "ham"}

    with pytest.raises(InvalidInput, match="`output: verdict`"):
        spam_probability(output, classes)
    assert spam_probability(output, classes, output_key="verdict") == 0


def test_a_number_of_unknown_meaning_is_not_proposed(spam_probability):
    with pytest.raises(InvalidInput, match="the probability of 'spam'") as error:
        spam_probability({"good": 0.25, "bad": 0.75}, ("ham", "spam"))
    assert "output: good" not in str(error.value)


@pytest.mark.slow
@pytest.mark.parametrize(("key", "was_inverted"), [("a", True), ("b", False)])
def test_only_inverted_answers_of_0_9_are_collected_again(tmp_path, application, monkeypatch, key, was_inverted):
    application.answer = lambda item: {name: float(name == label_of(item)) for name in "ab"}
    data = {"file": "unlabeled.csv", "classes": ["a", "b"]}
    promise = {"differs": "at most 5% from large", "p99": "500 ms", "load": "400/s"}
    write_project(tmp_path, LARGE | {"output": key}, data=data, promise=promise, students=False)

    rows = np.random.default_rng(0).normal(size=(400, 2))
    rows[:, 0] = np.abs(rows[:, 0]) + 1  # all are of class a
    np.savetxt(tmp_path / "unlabeled.csv", rows, "%.4f", ",", header="p,q", comments="")
    (tmp_path / "front_model.py").write_text("def predict(x):\n    return ['a'] * len(x)\n")

    def accuracy():
        table = ClassifierProject(tmp_path, go_on=lambda _: True).predictions()
        return np.mean(table.answers[:, table.members.index("large")] == table.classes.index("a"))

    with monkeypatch.context() as earlier:
        earlier.setattr(NamedOutputs, "column_of", lambda *_: None)
        earlier.setattr("coe.project.stages.inputs.with_corrected_reading", lambda member, _: member)
        earlier.setattr("coe.members.checks.model_check.check_class_order", lambda _: None)
        assert accuracy() == pytest.approx(1 - was_inverted, abs=0.01)

    application.calls.clear()
    assert accuracy() > 0.99
    assert (sum(map(len, application.calls)) > 100) == was_inverted
