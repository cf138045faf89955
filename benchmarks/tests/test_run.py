"""`make bench` runs the commands of the benchmarks page, and reports what it skipped and what failed."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import run
from benchmarks.run import FOLDERS, PAGE, ROOT, Command, commands, main

QUOTED = run.read_commands()
MODULES = sorted({command.module for command in QUOTED})
TOOLS = {"run", "build", "replay_provider"}
"""Programs in benchmarks/ that measure nothing themselves."""
WRITE_USAGES = """
import contextlib, runpy, sys

folder, *modules = sys.argv[1:]
for module in modules:
    sys.argv = [module, "--help"]
    with open(f"{folder}/{module}", "w") as file, contextlib.redirect_stdout(file), contextlib.suppress(SystemExit):
        runpy.run_module(module, run_name="__main__", alter_sys=True)
"""
SAMPLE = """
Prose with `python -m ignored`.

```sh
make bench
python -m echo one "two words"   # a comment
python -m fail
python -m echo --data $DATA/present
python -m echo --data $DATA/absent
python -m echo --program $PROGRAM
python -m echo one "two words"   # a comment
```

```python
python -m ignored
```
"""


@pytest.fixture
def page(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A page whose benchmarks print their arguments or fail, in a working directory with one data folder."""
    (tmp_path / "echo.py").write_text("import sys; print('got', sys.argv[1:])")
    (tmp_path / "fail.py").write_text("raise SystemExit(3)")
    (tmp_path / "my data/present").mkdir(parents=True)
    (tmp_path / "page.md").write_text(SAMPLE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("DATA", raising=False)
    monkeypatch.delenv("PROGRAM", raising=False)
    return tmp_path / "page.md"


def test_it_continues_after_a_failure_and_lists_every_outcome(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--data", "my data", "--out", "out"], page) == 1
    output = capsys.readouterr().out
    assert re.findall("got .*", output) == ["got ['one', 'two words']", "got ['--data', 'my data/present']"]
    assert output[output.index("Passed") :].splitlines() == [
        "Passed: 2",
        '  python -m echo one "two words"   # a comment',
        "  python -m echo --data $DATA/present",
        "",
        "Skipped: 2",
        "  python -m echo --data $DATA/absent",
        "      no folder my data/absent; run: make bench-data ONLY=echo DATA='my data'",
        "  python -m echo --program $PROGRAM",
        "      PROGRAM is not set",
        "",
        "Failed: 1",
        "  python -m fail",
        "      exit code 3",
    ]
    assert "two words']" in Path("out/01-echo.txt").read_text()


def test_skipping_for_lack_of_data_is_no_failure(
    page: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROGRAM", "server --port {port}")
    assert main(["--only", "echo"], page) == 0
    output = capsys.readouterr().out
    assert "no folder .cache/data/present; run: make bench-data ONLY=echo\n" in output
    assert "got ['--program', 'server --port {port}']" in output


def test_the_default_data_folder_is_found(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    Path(".cache/data/present").mkdir(parents=True)
    assert main(["--only", "echo"], page) == 0
    assert "got ['--data', '.cache/data/present']" in capsys.readouterr().out


def test_a_comment_gives_a_command_another_name(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page.write_text("```sh\npython -m echo first\npython -m echo second  # ONLY=other\n```")
    main(["--only", "echo"], page)
    main(["--only", "other"], page)
    assert re.findall("got .*", capsys.readouterr().out) == ["got ['first']", "got ['second']"]


def test_a_backslash_continues_a_command() -> None:
    assert commands("```sh\npython -m echo one \\\n  two  # ONLY=long\n```") == [
        Command("python -m echo one two  # ONLY=long")
    ]


def test_listing_runs_nothing(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--list"], page) == 0
    output = capsys.readouterr().out
    assert "Would run: 2" in output
    assert "got" not in output


def test_a_mistyped_data_folder_is_an_error(page: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--data", "nowhere"], page)
    assert "DATA must be a folder, got nowhere" in capsys.readouterr().err


def test_missing_folders_and_packages_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "PACKAGES", {"logs_before_vllm": ("no_such_package",)})
    (tmp_path / "text_teachers").mkdir()
    assert Command("python -m benchmarks.classifiers.logs_before_vllm --data $DATA").missing(
        {"DATA": str(tmp_path)}
    ) == [
        f"no folder {tmp_path / 'text_logs'}; run: make bench-data ONLY=logs_before_vllm DATA={tmp_path}",
        "no_such_package is not installed",
    ]


def test_the_page_quotes_no_benchmark_that_is_not_run() -> None:
    assert PAGE.read_text(encoding="utf-8").count("python -m benchmarks.") == len(run.read_commands(PAGE))


def test_every_benchmark_is_listed() -> None:
    sources = (path for path in (ROOT / "benchmarks").rglob("*.py") if path.parent.name != "tests")
    programs = {path.stem for path in sources if '"__main__"' in path.read_text()}
    assert programs - TOOLS == {command.module.rpartition(".")[2] for command in QUOTED}


def test_benchmark_names_are_unique() -> None:
    assert len({command.name for command in QUOTED}) == len({(command.name, command.module) for command in QUOTED})


def test_every_data_folder_is_known_and_documented() -> None:
    assert {command.name for command in QUOTED if "$DATA" in command.words} <= set(FOLDERS)
    named = {word.split("/")[1] for command in QUOTED for word in command.words if word.startswith("$DATA/")}
    document = ROOT / "benchmarks/README.md"
    text = document.read_text(encoding="utf-8")
    assert [folder for folder in named.union(*FOLDERS.values()) if f"`{folder}`" not in text] == []


@pytest.fixture(scope="module")
def usages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the help of each benchmark. One process writes them all, so that libraries are imported once."""
    folder = tmp_path_factory.mktemp("usages")
    subprocess.run([sys.executable, "-c", WRITE_USAGES, folder, *MODULES], cwd=ROOT, check=True)
    return folder


@pytest.mark.slow
@pytest.mark.parametrize("module", MODULES)
def test_the_quoted_options_exist(module: str, usages: Path) -> None:
    usage = (usages / module).read_text()
    assert usage.startswith("usage:")

    options = {
        word for command in QUOTED if command.module == module for word in command.words if word.startswith("--")
    }
    assert options <= set(re.findall(r"--[\w-]+", usage))
