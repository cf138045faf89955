"""The guide is true: its Python runs, its links lead somewhere, its verbs exist."""

from __future__ import annotations

import doctest
import re
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import typer
import yaml
from sklearn.ensemble import RandomForestClassifier

import coe
from coe.cli.main import app
from coe.project.file import ProjectFile
from docs.descriptions import INTERNAL_VARIABLES, VARIABLES
from docs.reference import reference
from tests.estimator.fixed_timings import fix_timings
from tests.support.starter_case import write_quick_starter

ROOT = Path(__file__).parent.parent
PATTERNS = ("docs/**/*.md", "*.md", "deployments/*/*.md", "cluster_configs/*.md")
PAGES = sorted(page for pattern in PATTERNS for page in ROOT.glob(pattern))


@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, id=page.name, marks=[pytest.mark.slow] if ".fit(X[" in text else [])
        for page in PAGES
        if ">>> " in (text := page.read_text(encoding="utf-8"))
    ],
)
def test_python_lines_give_what_is_printed_below_them(page: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fix_timings(monkeypatch, slow=RandomForestClassifier)
    result = doctest.testfile(str(page), module_relative=False)
    assert result.attempted > 5
    assert result.failed == 0


def headings(page: Path) -> set[str]:
    titles = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), flags=re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=lambda p: str(p.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    for target, anchor in re.findall(r"\]\((?!https?:|mailto:)([^)#\s]*)(#[^)\s]*)?\)", text):
        there = page if not target else (page.parent / target)
        assert there.exists(), f"{page.name} links to {target}"
        if anchor and there.suffix == ".md":
            assert anchor[1:] in headings(there), f"{page.name} links to {target}{anchor}"


@pytest.mark.parametrize(
    "page", [p for p in PAGES if "```yaml\n" in p.read_text(encoding="utf-8")], ids=lambda p: p.name
)
def test_shown_parts_of_coe_yaml_are_valid(page: Path) -> None:
    for text in re.findall(r"```yaml\n(.*?)```", page.read_text(encoding="utf-8"), flags=re.DOTALL):
        shown = yaml.safe_load(text)
        if isinstance(shown, dict) and shown.keys() <= ProjectFile.model_fields.keys():
            keys = {key: value for key, value in shown.items() if value is not None}  # null removes a changed key
            models = {name: f"{name}.onnx" for name in ("first", "second", "third", "large")}
            ProjectFile.model_validate({"models": models, **keys})


def test_commits_of_the_hub_are_shown_in_full() -> None:
    """The hub finds a commit by its full hash alone."""
    texts = [path.read_text(encoding="utf-8") for path in [*PAGES, *(ROOT / "coe").rglob("*.py")]]
    shown = [commit for text in texts for commit in re.findall(r"revision: ([0-9a-f]{7,})\b", text)]
    assert {len(commit) for commit in shown} == {40}


def test_the_python_api_page_has_every_public_name() -> None:
    page = (ROOT / "docs/api/python.md").read_text(encoding="utf-8")
    assert sorted(re.findall(r"^::: coe\.(\w+)$", page, flags=re.MULTILINE)) == sorted(coe.__all__)


def test_every_key_in_the_reference_has_a_description() -> None:
    assert re.findall(r"^\| (`\S+`) \|.*\|\s*\|$", reference(), flags=re.MULTILINE) == []


def test_the_reference_has_every_environment_variable() -> None:
    code = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "coe").rglob("*.py"))
    documented = {name for name in VARIABLES if name.startswith("COE_")}
    assert set(re.findall(r'"(COE_\w+)"', code)) == documented | INTERNAL_VARIABLES


def test_the_reference_is_that_of_the_code() -> None:
    assert (ROOT / "docs" / "reference.md").read_text(encoding="utf-8") == reference(), "run: python -m docs.reference"


@pytest.mark.slow
def test_the_examples_of_the_papers_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import torch

    write_quick_starter(tmp_path)
    monkeypatch.chdir(tmp_path)
    blocks = re.findall(
        r"```python\n(.*?)```", (ROOT / "docs/api/papers.md").read_text(encoding="utf-8"), flags=re.DOTALL
    )
    assert len(blocks) == 3
    rng = np.random.default_rng(0)
    torch.manual_seed(0)
    torch.set_num_threads(1)
    network = torch.nn.Sequential(*(torch.nn.Sequential(torch.nn.Linear(8, 8), torch.nn.ReLU()) for _ in range(3)))
    given = {name: rng.normal(size=(200, 8)).astype(np.float32) for name in ("train_x", "held_out_x", "test_x")}
    exec("\n".join(blocks), {"network": network, **given})
    assert (tmp_path / "frozen.safetensors").exists()


def test_every_page_of_the_guide_is_in_its_index() -> None:
    index = (ROOT / "docs" / "README.md").read_text(encoding="utf-8")
    pages = [str(page.relative_to(ROOT / "docs")) for page in (ROOT / "docs").rglob("*.md")]
    missing = [page for page in pages if page != "README.md" and f"({page})" not in index]
    assert not missing


# --- Commands ---------------------------------------------------------------------------------------------------------

HISTORY = ROOT / "CHANGELOG.md"
"""Names commands that are gone."""
COMMANDS = sorted(set(PAGES) - {HISTORY})


def command_lines(text: str) -> Iterator[list[str]]:
    """The words of every command: lines of blocks, continued ones joined, and what stands between backticks in the text."""
    fenced = re.findall(r"^```(\w*)\n(.*?)^```", text, flags=re.MULTILINE | re.DOTALL)
    blocks = [block for language, block in fenced if language in ("", "sh", "bash")]
    lines = [line for block in blocks for line in re.sub(r"\\\n\s*", " ", block).splitlines()]
    sessions = "".join(block for language, block in fenced if language == "console")
    lines += re.findall(r"^\$ (.*)", re.sub(r"\\\n\s*", " ", sessions), flags=re.MULTILINE)
    prose = re.sub(r"^```.*?^```", "", text, flags=re.MULTILINE | re.DOTALL)
    for line in [*lines, *re.findall(r"`([^`\n]+)`", prose)]:
        for part in re.split(r"&&|\|\||[;|]|\$\(", line):
            words = part.split("#")[0].replace('"', " ").replace("'", " ").split()
            while words and re.fullmatch(r"[A-Z_]+=\S*", words[0]):
                words.pop(0)
            if words:
                yield words


@pytest.mark.parametrize("page", COMMANDS, ids=lambda p: str(p.relative_to(ROOT)))
def test_verbs_options_and_modules_of_shown_commands_exist(page: Path) -> None:
    wrong = []
    for words in command_lines(page.read_text(encoding="utf-8")):
        if words[0] == "coe" and len(words) > 1 and not words[1].endswith(":"):  # but for what a command prints
            wrong += [f"{' '.join(words)}: {what}" for what in unknown(words[1:])]
        if words[:2] == ["python", "-m"] and words[2].split(".")[0] in ("benchmarks", "deployments", "coe"):
            place = ROOT / words[2].replace(".", "/")
            if not (place.with_suffix(".py").exists() or (place / "__main__.py").exists()):
                wrong.append(f"{words[2]}: no such module")
    assert not wrong


@lru_cache
def program() -> Any:
    """The command line as click sees it."""
    return typer.main.get_command(app)


def unknown(words: list[str]) -> list[str]:
    """The words of a command that `coe` does not know."""
    command = program()
    names = list(words)
    while hasattr(command, "get_command") and names and not names[0].startswith("-"):
        name = names.pop(0)
        if re.fullmatch(r"[A-Z_.{}…]+", name):
            return []  # a verb of the reader's choice
        for one in name.split("|"):
            if command.get_command(None, one) is None:
                return [f"no verb {one}"]
        command = command.get_command(None, name.split("|")[0])
    known = {option for p in command.params for option in (*p.opts, *p.secondary_opts)} | {"--help", "-h"}
    given = [re.split(r"[=,.)\]]", w)[0] for w in names if re.match(r"--?[a-zA-Z]", w)]
    return [f"no option {option}" for option in given if option not in known]


def test_the_check_of_commands_finds_what_is_wrong() -> None:
    lines = [
        "```sh",
        "coe simulate --lod 1 \\",
        "  --seconds 5",
        "coe plann",
        "coe import prices --regon x",
        "```",
        "see `coe plan --aginst old.yaml`",
    ]
    found = [
        what for words in command_lines("\n".join(lines) + "\n") for what in unknown(words[1:]) if words[0] == "coe"
    ]
    assert found == ["no option --lod", "no verb plann", "no option --regon", "no option --aginst"]


def test_pictures_have_plain_colors_for_viewers_without_css_variables():
    pictures = list((Path(__file__).parents[1] / "docs").rglob("*.svg"))

    assert pictures
    assert [path.name for path in pictures if '="var(' in path.read_text(encoding="utf-8")] == []
