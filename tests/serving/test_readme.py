"""The README's commands do what it says, as a newcomer types them. `--golden-renew` updates its output."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coe.cli.main import run
from coe.ledger.report.findings.notes import LOCAL_RUN
from coe.serving.cluster import local_cluster
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.cluster.local_cluster import free_port
from docs.examples import is_current, run_page
from docs.front_page import README, shown_outputs
from tests.serving.reader_case import new_reader

ROOT = Path(__file__).parent.parent.parent
SAVING = r"\$[\d,]+ a month saved \(\d+%\)"


def test_readme_and_contributing_name_the_commands_of_ci_and_make_knows_them() -> None:
    text = README.read_text(encoding="utf-8") + (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
    named = set(re.findall(r"`(make [a-z-]+)`", text))
    ci = set(re.findall(r"\bmake [a-z-]+", (ROOT / ".ci" / "run").read_text()))
    assert "make test" in ci
    assert ci <= named
    rules = "".join(path.read_text() for path in (ROOT / "Makefile", *ROOT.glob(".ci/*.mk")))
    targets = set(re.findall(r"^([a-z-]+):", rules, flags=re.MULTILINE))
    assert {command.split()[1] for command in named} <= targets


TYPIST = """
import json, os, sys
from pathlib import Path
import httpx
from coe.cli.main import run
for program, *words in json.load(sys.stdin):
    if program == "cd":
        os.chdir(*words)
    elif program == "replace":
        file, *change = words
        Path(file).write_text(Path(file).read_text().replace(*change))
    elif program == "curl":
        url, option, body = words
        assert option == "--json"
        print(httpx.post(f"http://{url}", content=body).raise_for_status().text)
    elif code := run(words):
        sys.exit(code)
    print("\\0", end="", flush=True)
"""
"""Types commands, one after the other, and prints a zero after each. `cd`, `curl` and `replace` (in a file) are its own."""


@pytest.mark.smoke
@pytest.mark.serving
def test_a_newcomer_goes_from_an_empty_folder_to_a_bill(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    with new_reader() as reader:
        stale = run_page(README, tmp_path, reader.run)

    if pytestconfig.getoption("--golden-renew"):
        for page, content in stale.items():
            page.write_text(content, encoding="utf-8")

    shown = shown_outputs(README)
    *exact, bench, report = reader.printed
    for command in exact:
        assert is_current(shown[command], reader.printed[command]), command

    # A machine that falls behind the load words its report differently, but has the same plan and the same rent.
    bill = " ".join(reader.printed[report].split())
    assert re.search(r"accuracy [\d.]+%; latency p50", reader.printed[bench])
    assert re.search(SAVING, shown["coe check"])[0] in bill
    assert re.search(r"cost +(\$[\d,]+ a month)", reader.printed["coe check"])[1] in bill
    assert LOCAL_RUN in bill


@pytest.mark.serving
def test_the_starter_runs_in_the_background_until_coe_down(tmp_path: Path) -> None:
    """The commands are typed in a process of their own, since this one may be connected to another cluster."""
    port = free_port()
    query = json.dumps({"items": [{"input": [0.1] * 8}]})
    commands = [
        ["coe", "init", "starter"],
        ["cd", "starter"],
        ["replace", "coe.yaml", "\ndata:", f"\nservice: {{port: {port}}}\ndata:"],
        ["replace", "models.py", "20_000", "500"],  # otherwise `coe check` mostly waits for the large model
        ["coe", "check"],
        ["coe", "up", "--local"],
        ["curl", f"localhost:{port}/predict", "--json", query],
        ["coe", "bench", "--load", "50/s", "--seconds", "4"],
        ["coe", "report", "--bench"],
    ]
    again = [["coe", "report"], ["replace", "coe.yaml", "2000/s", "1800/s"], ["coe", "up", "--local"]]
    folder = tmp_path / "starter"

    try:
        done = subprocess.run(
            [sys.executable, "-c", TYPIST],
            cwd=tmp_path,
            input=json.dumps([*commands, *again]),
            capture_output=True,
            text=True,
            timeout=1200,
            check=False,
            env={**os.environ, **SERVE_ENV},  # as on a cluster's machine
        )
        print(done.stdout)
        assert done.returncode == 0, done.stderr
        printed = dict(zip([" ".join(c[:2]) for c in commands], done.stdout.split("\0"), strict=False))
        saving = re.search(SAVING, printed["coe check"])[0]
        assert saving == "$326 a month saved (71%)", "on any machine"
        assert f"At the planned load: about {saving}" in " ".join(printed["coe report"].split())
        assert "is ready. Dashboard: http://127.0.0.1:" in printed["coe up"]
        assert '"answer":"inside"' in printed[f"curl localhost:{port}/predict"]
        assert re.search(r"accuracy [\d.]+%; latency p50", printed["coe bench"])
        assert re.search(r"^  nodes +a month +for$", printed["coe report"], flags=re.MULTILINE)
        assert LOCAL_RUN in " ".join(done.stdout.split())
        assert not re.search("starting next to|restarting", done.stderr), "another load restarts nothing"
        state = local_cluster.current(folder / ".coe")
        assert state is not None
        started = local_cluster.processes(state)
        assert len(started) > 10, "of Ray, of Serve, and the models"
    finally:
        assert run(["down", str(folder)]) == 0
    assert not set(started) & {process.pid for process in local_cluster._all_processes()}
    assert not Path(state.temp_dir).exists()
    assert local_cluster.current(folder / ".coe") is None
    assert local_cluster.down(folder / ".coe") == 0, "idempotent"
