"""The command line from outside: help, streams, exit codes, and every verb that needs no cluster on one small project."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import coe
from coe.cli.main import VERBS, run

ROUTES = str(Path(__file__).parents[2] / "deployments/language-models")


@pytest.mark.parametrize("verb", VERBS)
def test_every_verb_shows_an_example(verb: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([verb, "--help"]) == 0
    text = capsys.readouterr().out
    assert "Example:" in text
    assert f"coe {verb}" in text


def test_usage_errors_exit_with_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["import", "prices", "--quota", "many"]) == 2
    assert run(["fly"]) == 2
    assert "No such command" in capsys.readouterr().err


def test_the_version_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--version"]) == 0
    assert capsys.readouterr().out.strip() == coe.__version__


@pytest.mark.parametrize(
    ("error", "code", "message"),
    [
        (KeyError("oops"), 1, "bug in coe, not a problem with your files"),
        (KeyboardInterrupt(), 130, "interrupted\n"),
        (OSError(28, "No space left on device", "plan.yaml"), 1, "error: plan.yaml: No space left on device\n"),
    ],
    ids=["a fault of ours", "Ctrl-C", "a full disk"],
)
def test_exit_codes_tell_our_faults_from_others(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    error: BaseException,
    code: int,
    message: str,
) -> None:
    def fails(*_: object) -> None:
        raise error

    monkeypatch.setattr("coe.project.folder.read_project", fails)
    assert run(["check"]) == code
    assert message in capsys.readouterr().err


def test_output_that_nobody_reads_on_is_no_error(tmp_path: Path) -> None:
    script = "import sys; from coe.cli.main import run; sys.exit(run(['--version']))"
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [sys.executable, "-c", script], stdout=writer, stderr=subprocess.PIPE, text=True, cwd=tmp_path, check=False
    )
    os.close(writer)
    assert (done.returncode, done.stderr) == (1, "")


@pytest.mark.slow
def test_the_installed_program_speaks_on_the_right_streams(tmp_path: Path) -> None:
    program = Path(sys.executable).parent / "coe"
    done = subprocess.run([program, "check"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == "error: coe.yaml: does not exist; create one in this folder: coe init\n"


@pytest.mark.slow
def test_routes_are_described_on_a_terminal_too() -> None:
    """There every line is written at once, and not at the end."""
    command = [Path(sys.executable).parent / "coe", "check", ROUTES]
    at_once = {**os.environ, "PYTHONUNBUFFERED": "1"}
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=at_once)
    assert done.stdout.startswith("gpt-5.5: mini and flash first, then large")


@pytest.mark.slow
def test_a_terminal_without_our_characters_gets_others() -> None:
    plain = {**os.environ, "PYTHONIOENCODING": "ascii"}
    command = [Path(sys.executable).parent / "coe", "doctor"]
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=plain)
    assert re.search(r"machine   \d+ \? ", done.stdout)


def test_common_flags_are_taken_before_and_after_the_verb(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["init", str(tmp_path / "a"), "--quiet"]) == 0
    assert run(["-q", "init", str(tmp_path / "b"), "--no-color"]) == 0
    assert capsys.readouterr().err == ""
    assert run(["init", str(tmp_path / "c")]) == 0
    assert "wrote" in capsys.readouterr().err, "a flag holds for one run"


def test_an_impossible_output_is_refused_before_the_work(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["check", "--svg", str(tmp_path / "no" / "x.svg")]) == 2
    assert "does not exist; create it first" in capsys.readouterr().err
    assert run(["plan", "--svg", str(tmp_path)]) == 2
    assert "is a folder; specify a file in it" in capsys.readouterr().err


def test_a_cluster_that_is_not_there_is_noticed_at_once(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))  # bound, but nobody listens
        assert run(["doctor", "--address", f"127.0.0.1:{taken.getsockname()[1]}"]) == 1
    assert "cannot connect to a Ray cluster at 127.0.0.1:" in capsys.readouterr().err


# --- One small project ------------------------------------------------------------------------------------------------


def test_the_front_and_the_plan_are_drawn(starter: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for verb in ("check", "plan"):
        assert run([verb, str(starter), "--svg", str(tmp_path / f"{verb}.svg")]) == 0
        assert "a month saved" in capsys.readouterr().out
        assert "<svg" in (tmp_path / f"{verb}.svg").read_text()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["plan", "--at-most", "10%"], "--at-most: needs an earlier plan to compare with; add --against PLAN"),
        (["plan", "--against", "old.yaml", "--json"], "--json and --against: cannot be combined"),
        (["plan", "load=9/s", "--write", "cluster"], "--what-if and --write: cannot be combined"),
        (["report", "--all", "--html", "report.html"], "--all and --html: cannot be combined"),
        (["report", "--html", "report.html", "--json"], "--html and --json: cannot be combined"),
        (["check", __file__, "--json"], "--json: applies to a project, not to a request log"),
        (["check", "--requests-per-month", "9"], "--requests-per-month: applies to a request log, not to a project"),
        (["report", ROUTES, "--bench"], "--bench: applies to classifiers, not to an LLM gateway"),
        (["report", ROUTES, "--all"], "--all: applies to classifiers"),
        (["check", "request.jsonl"], "request.jsonl: does not exist; name"),
    ],
)
def test_options_that_would_be_left_out_are_refused(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """A gate in a pipeline must not pass because an option had no effect."""
    assert run(arguments) == 2
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (
            ["plan", "--against", "old.yaml", "--at-most", "10"],
            "--at-most: must be a percentage such as 0% or 10%, got 10",
        ),
        (["plan", "--what-if", "load"], "what if: must be KEY=VALUE, got load; write load=400/s"),
        (["simulate", "--load", "abc"], "--load: must be a rate such as 150/s, 40/min or 2M/day, got abc"),
        (["bench", "--load", "400"], "--load: must be a rate such as 150/s, 40/min or 2M/day, got 400"),
    ],
)
def test_values_that_cannot_be_read_are_refused_before_the_work(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(arguments) == 2
    assert message in capsys.readouterr().err


def test_a_dearer_plan_exits_with_4(starter: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    plan = shutil.copy(starter / ".coe/plan.yaml", tmp_path / "old.yaml")
    assert run(["plan", str(starter), "--against", str(plan), "--at-most", "0%"]) == 0
    assert "the same cost per query" in capsys.readouterr().out
    old = coe.read(plan)
    assert isinstance(old, coe.Plan)
    cost = old.cost.model_copy(update={"usd_per_1k_allocation": old.cost.usd_per_1k_allocation / 2})
    coe.write(plan, old.model_copy(update={"cost": cost}))
    assert run(["plan", str(starter), "--against", str(plan), "--at-most", "10%"]) == 4
    assert "more than the allowed 10%" in capsys.readouterr().err
    assert run(["plan", str(starter), "--against", str(plan), "--at-most", "150%"]) == 0


def test_the_plan_is_simulated_under_a_load_a_trace_or_a_scenario(
    starter: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    trace, scenario = tmp_path / "trace.csv", tmp_path / "scenario.yaml"
    trace.write_text("t_s\n" + "".join(f"{i / 50}\n" for i in range(500)))
    scenario.write_text("kind: scenario\nversion: 1\nnode_start_s: 2.0\n")
    simulate = ["simulate", str(starter), "--seconds", "3"]
    assert run([*simulate, "--load", "300/s"]) == 0
    assert "meets its latency SLO" in capsys.readouterr().out
    assert run([*simulate, "--trace", str(trace), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)[0]["queries"] == 150
    assert run([*simulate, "--load", "50/s", "--scenario", str(scenario)]) == 0
    assert run([*simulate, "--load", "50/s", "--trace", str(trace)]) == 2
    capsys.readouterr()
    assert run([*simulate, "--load", "200000/s", "--seconds", "1"]) == 4
    assert "the plan MISSES its latency SLO" in capsys.readouterr().err
