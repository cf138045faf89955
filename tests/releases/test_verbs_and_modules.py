"""Programs and command lines written for release 0.1.0."""

from __future__ import annotations

import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import numpy as np
import pytest

import coe
from coe.cli.main import run
from coe.releases import goes_by_files
from coe.releases.modules import MODULES, RENAMED

STORED = Path(__file__).parents[1] / "stored" / "0.1.0"


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy of the stored project, as the working directory."""
    shutil.copytree(STORED, tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")


@pytest.mark.slow
def test_a_program_of_0_1_0_finds_its_modules() -> None:
    code = (
        "from coe.table import Outputs, PredictionTable\n"
        "from coe.cascade.scored import Scored\n"
        "from coe.profiler.predict import load_data, predict\n"
        "from coe.placement.judge import check\n"
        "import coe.runners.base, coe.prices.accelerators as cards\n"
        "from coe.types.tables import Outputs as today\n"
        "assert Outputs is today and cards.find and coe.runners.base.make_runner\n"
        "try: import coe.no_such_module\n"
        "except ModuleNotFoundError: print('ok')\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert done.stdout == "ok\n", done.stderr


@pytest.mark.slow
def test_every_alias_leads_to_a_module_and_a_name() -> None:
    for old in MODULES:
        import_module(old)
    for old in RENAMED:
        module, _, name = old.rpartition(".")
        assert callable(getattr(import_module(module), name))


@pytest.mark.slow
@pytest.mark.usefixtures("project")
def test_the_steps_of_its_readme_run(capsys: pytest.CaptureFixture[str]) -> None:
    inputs = "--predictions new.npz --profiles profiles.yaml --prices fleet.yaml --workload workload.yaml"
    for line in (
        "predict pool.yaml --data data.npz -o new.npz",
        "search new.npz --profiles profiles.yaml --prices fleet.yaml --workload workload.yaml -o f.json --cascade c.yaml",
        "calibrate c.yaml --predictions new.npz --workload workload.yaml -o certified.yaml",
        "calibrate front.json --predictions new.npz --workload workload.yaml -o from-front.yaml",
        f"plan certified.yaml --pool pool.yaml {inputs} -o new.yaml",
        "explain plan.yaml",
        "diff plan.yaml new.yaml --fail-if-cost-increases 10%",
        "simulate new.yaml --predictions new.npz --profiles profiles.yaml --duration 20 --ledger simulated.jsonl",
        "build plan.yaml --predictions predictions.npz --ledger ledger -o new-serve.yaml",
        "report --plan plan.yaml --ledger ledger --bench bench.json --predictions predictions.npz",
        "report --plan new.yaml --ledger simulated.jsonl --format json -o report.json",
        "validate pool.yaml cascade.yaml workload.yaml fleet.yaml predictions.npz",
        "prices fleet.yaml",
    ):
        assert run(line.split()) == 0, f"coe {line}: {capsys.readouterr().err}"
    assert np.array_equal(coe.read("new.npz").answers, coe.read("predictions.npz").answers)
    assert coe.read("certified.yaml").certificate.reference == "careful"
    assert "plan.yaml: ok" not in capsys.readouterr().out


def test_the_gears_command_names_its_replacement(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["gears", "plan.yaml"]) == 2
    assert "scaling" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "is_old"),
    [
        ("plan c.yaml --pool pool.yaml", True),
        ("plan my-project --what-if load=3/s", False),
        ("bench http://127.0.0.1:8000 --data=data.npz", True),
        ("bench --load 3/s", False),
        ("report --plan plan.yaml --ledger ledger", True),
        ("report --all", False),
        ("--quiet predict pool.yaml", True),
        ("", False),
    ],
)
def test_only_command_lines_of_then_go_to_the_old_verbs(line: str, is_old: bool) -> None:
    assert goes_by_files(line.split()) == is_old
