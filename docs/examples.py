"""Run the examples of the guide, and write their output into its pages.

    python -m docs.examples [--check] [PAGE ...]

Each page runs from top to bottom in an empty folder. The pages of `docs/manual` continue each other, so they run
together, under the name of that folder. These parts of a page take effect:

- A `console` block. Its lines that start with `$ ` are commands, and the lines below a command are its standard
  output, followed by its error message if it fails. A command that must fail ends with `# exits with code N`.
  A line `...` stands for omitted lines. To add an excerpt, write a few words of its first and of its last line.
- A block whose first line is `# NAME.EXT` is written to that file. With `# NAME.yaml (changed keys)`, it replaces
  top-level keys of the file, and `null` removes a key.
- An image in `plots/` is copied from the file of that name that an earlier command wrote.
- `<!-- example: starter -->` enters a fresh copy of the project of a plain `coe init`, as `coe check` leaves it.
- `<!-- example: run COMMAND -->` runs a command without showing it.
- `<!-- example: skip -->` leaves out the next block.
- `<!-- example: live -->` leaves the next block to a run on Ray, which ignores `starter`. To renew these blocks:
  `pytest --golden-renew tests/serving/test_manual.py tests/serving/test_readme.py`.
- `<!-- example: varies -->` compares only the words of the next block, since its figures depend on timings.

The cells of a notebook run in the same way, and show what they print.

Dates and line breaks are never compared. Show no line whose words depend on the speed of the machine. The manual must
show every warning of its commands.
"""

from __future__ import annotations

import argparse
import contextlib
import difflib
import io
import json
import linecache
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import yaml

from coe.cli import main as cli
from coe.cli.console import for_terminal

DOCS = Path(__file__).resolve().parent
MANUAL = DOCS / "manual"
COLUMNS = 100
OMITTED = "..."

_PART = re.compile(
    r"^<!-- example: (?P<directive>\w+)\s(?P<argument>.*?)-->$"
    r"|^```(?P<language>\w*)\n(?P<block>.*?)^```$"
    r"|\]\((?P<plot>plots/[\w.-]+)\)",
    flags=re.MULTILINE | re.DOTALL,
)
_FILE_NAME = re.compile(r"# (?P<name>[\w./-]+\.\w+)(?P<is_partial> \(changed keys\))?\n")
_COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n", flags=re.MULTILINE)
_WARNINGS = re.compile(r"^Warnings\n(?:  .*\n?)+", flags=re.MULTILINE)
_DATE = re.compile(r"\d{4}-\d\d-\d\d")
_FIGURE = re.compile(r"\d+(?:[.,:]\d+)*(?:e[-+]\d+)?(?: (?:µs|ms|s|min|h)\b)?")


class ExampleError(Exception):
    """A command ended with another exit code than its page states, or the manual omits its warnings."""


# --- Output -----------------------------------------------------------------------------------------------------------


def _mask(text: str, *, varies: bool) -> str:
    text = _DATE.sub("DATE", text)
    return _FIGURE.sub("N", text) if varies else text


def _excerpts(shown: str) -> list[list[str]]:
    """Split the shown output at its `...` lines. The first or last excerpt is empty if that end is omitted."""
    parts = re.split(rf"^{re.escape(OMITTED)}$", shown, flags=re.MULTILINE)
    return [[line for line in part.splitlines() if line.strip()] for part in parts]


def is_current(shown: str, printed: str, *, varies: bool = False) -> bool:
    """Return whether the shown output consists of whole lines of the printed output, in their order."""
    patterns = []
    for excerpt in _excerpts(_mask(shown, varies=varies)):
        words = " ".join(excerpt).split()
        patterns.append(r"^\s*" + r"\s+".join(map(re.escape, words)) + r"\s*$" if words else "")

    printed = _mask(printed, varies=varies).strip()
    return re.fullmatch(".*".join(patterns), printed, flags=re.MULTILINE | re.DOTALL) is not None


def omits_warnings(shown: str, printed: str) -> bool:
    """Return whether the shown output lacks any words of the printed warnings."""

    def words(text: str) -> str:
        return _mask(" ".join(text.split()), varies=True)

    return any(words(warnings) not in words(shown) for warnings in _WARNINGS.findall(printed))


def _closest_line(shown_line: str, lines: list[str], start: int) -> int:
    """Return the index of the line, from `start` on, that has the most words of a shown line."""
    words = _mask(shown_line, varies=True).split()

    def similarity(index: int) -> tuple[int, bool]:
        matcher = difflib.SequenceMatcher(None, words, _mask(lines[index], varies=True).split())
        common_words = sum(block.size for block in matcher.get_matching_blocks())
        return common_words, shown_line.strip() in lines[index]

    return max(range(start, len(lines)), key=similarity, default=len(lines))


def update_output(shown: str, printed: str) -> str:
    """Return the printed output as a terminal shows it, without the parts that the shown output omits."""
    lines = printed.strip("\n").splitlines()
    excerpts = _excerpts(shown)

    selected: list[str] = []
    end = 0
    for number, excerpt in enumerate(excerpts):
        if not excerpt and len(excerpts) > 1:
            continue
        start = 0 if number == 0 else _closest_line(excerpt[0], lines, end)
        if start > end:
            selected.append(OMITTED)
        end = len(lines) if number == len(excerpts) - 1 else _closest_line(excerpt[-1], lines, start) + 1
        selected += lines[start:end]
    if end < len(lines) or shown.endswith(f"{OMITTED}\n"):
        selected.append(OMITTED)

    return "".join(for_terminal(line.rstrip(), COLUMNS, bold=False) + "\n" for line in selected)


# --- Commands and files -----------------------------------------------------------------------------------------------


def run_command(command: str) -> str:
    """Run a command in the current folder, and return its output. Plain `coe` commands run in this process."""
    stated_code = re.search(r"# exits with code (\d+)$", command)
    expected_code = int(stated_code[1]) if stated_code else 0
    words = shlex.split(command.replace("\\\n", " "), comments=True)
    needs_shell = any(word in ("|", ">", ">>", "<", "&&") or word.startswith("2>") for word in words)

    if words[0] == "cd" and not needs_shell:
        os.chdir(words[1])
        return ""

    if words[0] == "coe" and not needs_shell:
        with contextlib.redirect_stdout(io.StringIO()) as stdout, contextlib.redirect_stderr(io.StringIO()) as stderr:
            code = cli.run(words[1:])
        output = stdout.getvalue()
        messages = stderr.getvalue()
    else:
        functions = "".join(
            f'{name}() {{ {shlex.quote(sys.executable)} {options} "$@"; }}\n'
            for name, options in (("python", ""), ("coe", "-m coe"))
        )
        arguments = ["bash", "-c", functions + command]
        process = subprocess.run(arguments, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        code = process.returncode
        output = process.stdout
        messages = process.stderr

    if code != expected_code:
        raise ExampleError(f"`{command}` exited with code {code}, not {expected_code}:\n{output}{messages}")

    error = re.search(r"^error: .*", messages, flags=re.MULTILINE | re.DOTALL)
    return output + (error[0] if code and error else "")


def _run_console_block(block: str, run: Callable[[str], str], *, varies: bool, needs_warnings: bool) -> str:
    """Run the commands of a block, and return the block with their current output."""
    updated, *parts = _COMMAND.split(block)
    commands = parts[::2]
    outputs = [(shown, run(command)) for command, shown in zip(commands, parts[1::2], strict=True)]

    if all(is_current(shown, printed, varies=varies) for shown, printed in outputs):
        updated = block
    else:
        # All outputs are replaced together, so that varying figures come from one run.
        for command, (shown, printed) in zip(commands, outputs, strict=True):
            updated += f"$ {command}\n{update_output(shown, printed)}"

    for command, (_, printed) in zip(commands, outputs, strict=True):
        if needs_warnings and omits_warnings(updated, printed):
            raise ExampleError(f"the page must show the warnings of `{command}`:\n{printed}")
    return updated


def _write_file(block: str) -> None:
    """Write a block to the file that its first line names, if it names one."""
    header = _FILE_NAME.match(block)
    if header is None:
        return

    path = Path(header["name"])
    text = block[header.end() :]
    if header["is_partial"]:
        keys = yaml.safe_load(path.read_text(encoding="utf-8")) | yaml.safe_load(text)
        text = yaml.safe_dump({key: value for key, value in keys.items() if value is not None}, sort_keys=False)

    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def _enter_starter(workspace: Path) -> None:
    """Enter a copy of the checked starter project. All pages share one run of its models."""
    starter = workspace / "starter"
    if not (starter / ".coe" / "plan.yaml").exists():
        shutil.rmtree(starter, ignore_errors=True)
        run_command(shlex.join(["coe", "init", str(starter)]))
        run_command(shlex.join(["coe", "check", str(starter)]))

    os.chdir(shutil.copytree(starter, Path(tempfile.mkdtemp(dir=workspace)) / "try-it"))


# --- Pages ------------------------------------------------------------------------------------------------------------


def has_examples(page: Path) -> bool:
    """Return whether a page has a `console` block with a command."""
    return "```console\n$ " in page.read_text(encoding="utf-8")


def run_page(page: Path, workspace: Path, run_live: Callable[[str], str] | None = None) -> dict[Path, str]:
    """Run the examples of a page in a new folder under `workspace`. The arguments are those of `run_manual`.

    Returns:
        The current content of each stale file, which is the page or one of its plots.
    """
    with contextlib.chdir(tempfile.mkdtemp(dir=workspace)):
        return _run_page_here(page, workspace, run_live)


def manual_pages() -> list[Path]:
    """Return the pages of the manual, in the order of the numbers in their titles."""
    return sorted(MANUAL.glob("*.md"), key=lambda page: page.read_text(encoding="utf-8"))


def run_manual(workspace: Path, run_live: Callable[[str], str] | None = None) -> Iterator[tuple[Path, str]]:
    """Run the pages of the manual in one new folder, and yield each stale file with its current content.

    Args:
        workspace: The parent of that folder.
        run_live: Runs a command and returns its output. Without it, the `live` blocks are left out.
    """
    with contextlib.chdir(tempfile.mkdtemp(dir=workspace)):
        for page in manual_pages():
            yield from _run_page_here(page, workspace, run_live).items()


def _run_page_here(page: Path, workspace: Path, run_live: Callable[[str], str] | None = None) -> dict[Path, str]:
    run = run_live or run_command
    text = page.read_text(encoding="utf-8")
    stale: dict[Path, str] = {}
    next_block_options: set[str] = set()

    def run_part(part: re.Match[str]) -> str:
        if part["directive"] == "starter":
            if run_live is None:
                _enter_starter(workspace)
        elif part["directive"] == "run":
            run(part["argument"].strip())
        elif part["directive"] in ("skip", "live", "varies"):
            next_block_options.add(part["directive"])
        elif part["directive"]:
            raise ExampleError(f"unknown directive: {part[0]}")
        elif part["plot"]:
            stale.update(_stale_plot(page.parent / part["plot"]))
        else:
            options = set(next_block_options)
            next_block_options.clear()
            if "skip" in options or ("live" in options and run_live is None):
                return part[0]
            if part["language"] == "console":
                varies = "varies" in options
                block = _run_console_block(part["block"], run, varies=varies, needs_warnings=page.parent == MANUAL)
                return f"```console\n{block}```"
            _write_file(part["block"])
        return part[0]

    updated = _PART.sub(run_part, text)
    if updated != text:
        stale[page] = updated
    return stale


def _stale_plot(path: Path) -> dict[Path, str]:
    drawn = Path(path.name).read_text(encoding="utf-8")
    stored = path.read_text(encoding="utf-8") if path.exists() else ""
    return {} if _mask(drawn, varies=False) == _mask(stored, varies=False) else {path: drawn}


def _run_cell(source: str, variables: dict[str, object]) -> None:
    """Run a cell, and keep its source where Jupyter does, so that its functions can be saved."""
    name = f"<cell {hash(source)}>"
    linecache.cache[name] = (len(source), None, source.splitlines(keepends=True), name)
    exec(compile(source, name, "exec", dont_inherit=True), variables)


def run_notebook(notebook: Path, workspace: Path) -> dict[Path, str]:
    """Run the cells of a notebook in a new folder under `workspace`, and return its current content if it is stale."""
    text = notebook.read_text(encoding="utf-8")
    document = json.loads(text)

    variables: dict[str, object] = {}
    with contextlib.chdir(tempfile.mkdtemp(dir=workspace)):
        for cell in document["cells"]:
            if cell["cell_type"] != "code":
                continue
            with contextlib.redirect_stdout(io.StringIO()) as stdout:
                _run_cell("".join(cell["source"]), variables)
            lines = stdout.getvalue().splitlines(keepends=True)
            cell["outputs"] = [{"name": "stdout", "output_type": "stream", "text": lines}] if lines else []

    updated = json.dumps(document, indent=1, ensure_ascii=False) + "\n"
    return {} if _mask(updated, varies=False) == _mask(text, varies=False) else {notebook: updated}


def isolate(workspace: Path) -> None:
    """Hide this user's settings, prices, key, caches and clusters from the examples that this process runs."""
    folder = str(workspace)
    python_path = os.pathsep.join(filter(None, [str(DOCS.parent), os.environ.get("PYTHONPATH")]))
    os.environ.update(XDG_CONFIG_HOME=folder, XDG_DATA_HOME=folder, XDG_CACHE_HOME=folder, PYTHONPATH=python_path)
    os.environ.update(HF_HOME=folder, HF_HUB_CACHE=folder, HF_HUB_OFFLINE="1")
    os.environ.update(HOME=folder, RAY_TMPDIR=folder, RAY_ADDRESS="", OPENAI_API_KEY="sk-example")
    os.environ.update(COE_AGREE="1", NO_COLOR="1", OMP_NUM_THREADS="1")
    sys.stdin = io.StringIO()  # no command may wait for an answer


def difference(path: Path, content: str) -> str:
    """Return a diff from a file to its current content."""
    stored = path.read_text(encoding="utf-8") if path.exists() else ""
    lines = difflib.unified_diff(stored.splitlines(), content.splitlines(), path.name, "current", lineterm="", n=1)
    return "\n".join(line[:200] for line in lines)


def example_pages() -> list[Path]:
    """Return the pages that have examples, the manual and the notebook."""
    pages = [page for page in sorted(DOCS.rglob("*.md")) if page.parent != MANUAL and has_examples(page)]
    return [*pages, MANUAL, DOCS / "api" / "notebook.ipynb"]


def stale_files(page: Path, workspace: Path) -> dict[Path, str]:
    """Run a page, the manual or a notebook, and return the current content of each stale file."""
    if MANUAL in (page, page.parent):
        return dict(run_manual(workspace))
    return run_notebook(page, workspace) if page.suffix == ".ipynb" else run_page(page, workspace)


def main() -> int:
    """Update or check the pages, and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pages", nargs="*", type=Path, help="default: all pages with examples")
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is stale")
    arguments = parser.parse_args()
    pages = [page.resolve() for page in arguments.pages] or example_pages()

    has_failed = False
    with tempfile.TemporaryDirectory(prefix="coe-examples-") as folder:
        workspace = Path(folder)
        isolate(workspace)

        for page in pages:
            started_s = time.monotonic()
            try:
                stale = stale_files(page, workspace)
            except ExampleError as error:
                print(f"{page.name}: {error}", flush=True)
                has_failed = True
                continue

            for path, content in stale.items():
                print(difference(path, content))
                if arguments.check:
                    has_failed = True
                else:
                    path.parent.mkdir(exist_ok=True)
                    path.write_text(content, encoding="utf-8")

            state = "current" if not stale else "stale" if arguments.check else "updated"
            print(f"{page.name}: {state} ({time.monotonic() - started_s:.0f} s)", flush=True)

    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
