"""The quickstart's commands do what it says, as a newcomer types them."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from coe.cli.main import run
from coe.cluster.labels import SERVE_ENV
from coe.deploy import local_cluster
from coe.deploy.local_cluster import free_port
from coe.project.classifiers.bills import ESTIMATED
from docs.examples import is_current

ROOT = Path(__file__).parent.parent.parent
README = (ROOT / "README.md").read_text(encoding="utf-8")
QUICKSTART = (ROOT / "docs" / "quickstart.md").read_text(encoding="utf-8")


def test_readme_and_contributing_name_the_commands_of_ci_and_make_knows_them() -> None:
    text = README + (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8")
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
def test_a_newcomer_goes_from_an_empty_folder_to_a_bill(tmp_path: Path) -> None:
    """Every line of the quickstart; before the last one, `coe down`, an edit and `coe up` again. They are typed in a process
    of its own, since this one may be connected to another cluster."""
    assert re.findall(r"```sh\n(.*?)```", QUICKSTART, flags=re.DOTALL) == ["pip install .\n"]
    shown = dict(re.findall(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", QUICKSTART, flags=re.MULTILINE))
    lines = [shlex.split(line) for line in shown]
    assert {words[0] for words in lines} == {"coe", "cd", "curl"}
    port = free_port()  # 8000 may be taken
    *commands, last = [[word.replace("localhost:8000", f"localhost:{port}") for word in words] for words in lines]
    assert last == ["coe", "down"]
    other_port = ["replace", "coe.yaml", "\ndata:", f"\nservice: {{port: {port}}}\ndata:"]
    cd = next(at for at, words in enumerate(commands) if words[0] == "cd")
    less_work = [
        "replace",
        "models.py",
        "20_000",
        "5_000",
    ]  # of the large model: `coe check` waits for it most of the time
    commands[cd + 1 : cd + 1] = [other_port, less_work]
    again = [["coe", "report"], ["replace", "coe.yaml", "2000/s", "1800/s"], ["coe", "up", "--local"]]
    folder = tmp_path / commands[cd][1]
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
        assert is_current(shown["coe check"], printed["coe check"]), "on any machine"
        assert is_current(shown["coe up --local"], printed["coe up"], varies=True)
        saving = re.search(r"\$\d+ a month saved \(\d+%\)", shown["coe check"])[0]
        assert saving in shown["coe report --bench"]
        assert f"At the planned load: about {saving}" in " ".join(printed["coe report"].split())
        assert "is ready. Dashboard: http://127.0.0.1:" in printed["coe up"]
        assert '"answer":"inside"' in printed[f"curl localhost:{port}/predict"]
        assert re.search(r"accuracy [\d.]+%; latency p50", printed["coe bench"])
        assert re.search(r"^  nodes +a month +for$", printed["coe report"], flags=re.MULTILINE)
        assert ESTIMATED in " ".join(done.stdout.split())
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
