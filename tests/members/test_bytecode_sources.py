"""Models that were saved as the bytecode of another Python take their code from the option `modules`."""

import json
import marshal
import re
import sys
from pathlib import Path
from types import CellType, FunctionType

import numpy as np
import pytest
import yaml

import coe
from coe.members import code_pickles
from coe.members.bytecode_sources import recompile, sources_in

STORED = json.loads((Path(__file__).parents[1] / "stored/0.8.0/bytecode.json").read_text())
NOTEBOOK = """
import numpy as np
import torch

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(3))

    def forward(self, rows):
        score = rows @ self.weight
        return torch.stack([-score, score], dim=1)

def rule(rows):
    return 1 / (1 + np.exp(-4 * rows[:, :2].sum(axis=1)))

preprocess = lambda rows: rows * 3
"""


@pytest.fixture
def steps(tmp_path, monkeypatch):
    """Return a function that writes the module `steps`, and imports it."""
    monkeypatch.syspath_prepend(tmp_path)

    def write(source):
        (tmp_path / "steps.py").write_text(source)
        return __import__("steps")

    yield write
    sys.modules.pop("steps", None)


@pytest.mark.parametrize("python", STORED["bytecode"])
def test_a_method_of_an_earlier_python_is_compiled_from_its_source(steps, python):
    module = steps(STORED["source"] + "\nclass Other:\n    def forward(self, x, /, *, offset): ...\n")
    net = module.build(2)

    with sources_in([module]):
        code = code_pickles.load_code(python, bytes.fromhex(STORED["bytecode"][python]))

    forward = FunctionType(code, {}, closure=(CellType(net), CellType(2)))
    assert forward(net(a=1), 5, offset=7) == net(a=1).forward(5, offset=7) == 49


@pytest.mark.parametrize("text", ["x * 2", "x * -3", "x * (1 / 255)", "abs(x) * 2.5"])
def test_lambdas_are_told_apart_by_their_names_and_numbers(steps, text):
    module = steps("all = [lambda x: x * 2, lambda x: x * -3, lambda x: x * (1 / 255), lambda x: abs(x) * 2.5]")
    saved = eval(f"lambda x: {text}")

    with sources_in([module]):
        code = recompile("3.14", marshal.dumps(saved.__code__))

    assert FunctionType(code, {})(-7) == saved(-7)


@pytest.mark.parametrize(
    ("source", "remedy"),
    [
        ("", "copy its definition, unchanged, into one of `modules: [steps]`"),
        ("other = lambda y: y * 2", "copy its definition"),
        ("first, second = lambda x: x * 2, lambda x: x + 2", "keep only one of its 2 definitions"),
    ],
)
def test_a_missing_or_ambiguous_definition_is_refused(steps, source, remedy):
    bytecode = marshal.dumps(eval("lambda x: x * 2").__code__)

    with sources_in([steps(source)]), pytest.raises(coe.InvalidInput, match=rf"<lambda>\(x\); {re.escape(remedy)}"):
        recompile("3.14", bytecode)


def save_as_bytecode(code):
    return code_pickles.load_code, (code_pickles.PYTHON, marshal.dumps(code))


@pytest.mark.slow
def test_a_project_keeps_its_weights_and_its_certificate_on_a_new_python(tmp_path, monkeypatch):
    notebook = {"__name__": "__main__"}
    exec(NOTEBOOK, notebook)
    net = notebook["Net"]()
    net.weight.data += 1

    x = np.random.default_rng(0).normal(size=(700, 3)).astype(np.float32)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(code_pickles, "_reduce_code", save_as_bytecode)
        project = coe.Project.create(
            tmp_path,
            models={"small": notebook["rule"], "large": net},
            data=(x, (x.sum(axis=1) > 0).astype(int)),
            preprocess=notebook["preprocess"],
            cascade=[{"ask": "small", "answer_if": "confidence >= 0.999"}, "large"],
            machines=["aws/c7i.large"],
            promise={"accuracy": "within 10% of large", "p99": "20 s", "load": "5/s"},
            timings={"small": {"core": {1: "1 ms"}}, "large": {"core": {1: "20 ms"}}},
        )
    certificate, probs = project.plan().cascade.certificate, project.predictions().probs

    monkeypatch.setattr(code_pickles, "PYTHON", "3.99")
    with pytest.raises(coe.InvalidInput, match=r"only Python 3\.\d+ can run.*steps\.py, and add `modules: \[steps\]`"):
        coe.open(tmp_path).predict(x[:1] + 1)

    (tmp_path / "steps.py").write_text(NOTEBOOK)
    settings = yaml.safe_load((tmp_path / "coe.yaml").read_text())
    for entry in settings["models"].values():
        entry["modules"] = ["steps"]
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))
    migrated = coe.open(tmp_path)

    assert migrated.plan().cascade.certificate == certificate
    assert len(coe.read(tmp_path / ".coe/looks.yaml").questions) == 1
    np.testing.assert_array_equal(migrated.predictions().probs, probs)
