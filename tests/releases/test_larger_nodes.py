"""Limits, gates and scenarios that were written for small nodes keep working if a larger one has a lower invoice."""

import json

import pytest
import yaml

import coe
from coe.cli.main import run

pytestmark = pytest.mark.slow

SMALL = {"aws/c7i.large": 0.0765}
LARGE = {"aws/c7i.2xlarge": 0.357}
"""Four small nodes rent for $0.306 an hour, and are invoiced $0.392. A large one is invoiced $0.378."""
KEYS = {
    "models": {"large": "sign_model:predict"},
    "data": "rows.csv",
    "machines": [SMALL, LARGE],
    "timings": {"large": {"core": {1: "10 ms"}}},
    "promise": {"accuracy": "within 5% of large", "p99": "5 s", "load": "255/s"},
}


@pytest.fixture
def plan_with(tmp_path, monkeypatch):
    """Return a function that plans the project in the current folder, with some keys replaced."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sign_model.py").write_text("import numpy as np\ndef predict(x): return np.eye(2)[1 * (x[:, 0] > 0)]\n")
    rows = "".join(f"{n + 0.5},{n % 7 / 3},{int(n >= 0)}\n" for n in range(-100, 100))
    (tmp_path / "rows.csv").write_text("x,y,label\n" + rows)

    def plan(**keys):
        (tmp_path / "coe.yaml").write_text(yaml.safe_dump(KEYS | keys))
        return coe.open(".").plan()

    return plan


def test_the_plan_follows_an_edited_max_cost(plan_with):
    assert plan_with(service={"scaling": {"max_cost": "$1/h"}}).node_counts == {"c7i.2xlarge": 1}
    assert plan_with(service={"scaling": {"max_cost": "$0.33/h"}}).node_counts == {"c7i.large": 4}


def test_the_cost_gate_passes_and_says_why(plan_with, capsys):
    coe.write("before.yaml", plan_with(machines=[SMALL]))
    plan_with()

    assert run(["plan", "--against", "before.yaml", "--at-most", "10%"]) == 0
    assert "-3.4%" in capsys.readouterr().err


@pytest.mark.parametrize(("key", "when"), [("losses", {"at_s": 0.1}), ("shortages", {})])
def test_a_failure_of_an_unplanned_type_names_the_planned_ones(plan_with, tmp_path, capsys, key, when):
    plan_with()
    scenario = {"kind": "scenario", "version": 1, "failures": {key: [{"node_type": "c7i.large", **when}]}}
    (tmp_path / "failures.yaml").write_text(yaml.safe_dump(scenario))
    command = ["simulate", "--scenario", "failures.yaml", "--seconds", "2"]

    assert run(command) == 0
    assert "a planned type: c7i.2xlarge" in capsys.readouterr().out

    assert run([*command, "--json"]) == 0
    output = capsys.readouterr()
    assert json.loads(output.out)
    assert "c7i.2xlarge" in output.err
