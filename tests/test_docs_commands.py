"""Every `coe` command in the documentation is accepted by the real parser, including those that cannot run here."""

from __future__ import annotations

import json
import re
import shlex
from itertools import takewhile
from pathlib import Path

import pytest
import typer

from coe.cli import main

ROOT = Path(__file__).parent.parent
PAGES = sorted(
    {*ROOT.glob("*.md"), *ROOT.glob("docs/*.ipynb")}.union(
        *(ROOT.glob(f"{folder}/**/*.md") for folder in ("benchmarks", "cluster_configs", "coe", "deployments", "docs"))
    )
)

_BLOCK = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
_SPAN = re.compile(r"`([^`\n]+)`")
_START = re.compile(r"""(?:^|(?<=[\s'"`(!])|(?<=bin/))coe +(?=[a-z-])""")
_PLACEHOLDER = re.compile(r"[A-Z_]+|\$.*|\.\.\.|…")


def read_page(page: Path) -> str:
    """Return a page or a notebook as Markdown."""
    text = page.read_text(encoding="utf-8")
    if page.suffix != ".ipynb":
        return text

    cells = [(cell["cell_type"], "".join(cell["source"])) for cell in json.loads(text)["cells"]]
    return "\n".join(source if kind == "markdown" else f"```python\n{source}\n```" for kind, source in cells)


def commands_in(text: str):
    """Yield the arguments of each command, and whether it is a whole command line rather than a mention."""
    for language, block in _BLOCK.findall(text):
        for line in _SPAN.sub("", block.replace("\\\n", " ")).splitlines():
            is_typed = language in ("sh", "bash", "shell") or line.lstrip().startswith(("$ ", "!"))
            yield from ((words, is_typed) for words in _commands_in_line(line, is_code=is_typed))

    for span in _SPAN.findall(re.sub(r"```+", "", text)):
        yield from ((words, False) for words in _commands_in_line(span.replace("\\|", "|"), is_code=True))


def _commands_in_line(line: str, *, is_code: bool):
    """Yield the commands in a line. In output and in comments, `coe` starts one only before the name of a command."""
    for start in _START.finditer(line):
        before = line[: start.start()]
        rest = line[start.end() :]
        if before.endswith(("from ", "import ")):
            continue
        if not is_code or "# " in before:
            rest = re.split(r"[.,:](?: |$)| {2}", rest)[0]
            if rest.split()[0] not in main.VERBS:
                continue

        for quote in "'\"":  # as in: ray exec FILE 'coe plan'
            if before.count(quote) % 2:
                rest = rest.partition(quote)[0]

        words = shlex.shlex(rest.replace(" 2>", " >"), posix=True, punctuation_chars=True)
        words.whitespace_split = True
        yield list(takewhile(lambda word: set(word) - set("();<>|&"), words))


def usage_error(words: list[str], is_whole: bool) -> str | None:
    """Return the parser's objection to a command. A mention may omit values and required arguments."""
    command = typer.main.get_command(main.app)
    try:
        _parse(command, [word for word in words if not word.startswith("[")], is_whole)
    except Exception as error:  # Typer does not export the base class of its usage errors
        message = error.format_message()
        return None if not is_whole and "requires an argument" in message else message
    return None


def _parse(command, words: list[str], is_whole: bool) -> None:
    """Parse arguments without running the command."""
    context = typer.Context(command, **command.context_settings)
    values, rest, _ = command.make_parser(context).parse_args(words)

    for parameter in command.params:
        value = values.get(parameter.name)
        if is_whole and parameter.required and "help" not in values and not isinstance(value, (str, list, tuple)):
            raise typer.BadParameter(f"{parameter.name} is missing")
        if isinstance(value, str) and not _PLACEHOLDER.fullmatch(value):
            parameter.process_value(context, value)

    if rest and not _PLACEHOLDER.fullmatch(rest[0]):
        subcommand = command.get_command(context, rest[0]) if hasattr(command, "get_command") else None
        if subcommand is None:
            raise typer.BadParameter(f"unexpected {rest[0]}")
        _parse(subcommand, rest[1:], is_whole)


def mistakes_in(text: str) -> list[str]:
    errors = ((words, usage_error(words, is_whole)) for words, is_whole in commands_in(text))
    return [f"coe {' '.join(words)}: {error}" for words, error in errors if error]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_command_of_a_page_parses(page):
    mistakes = mistakes_in(read_page(page))

    assert not mistakes, "\n".join(mistakes)


def test_commands_are_found():
    assert sum(len(list(commands_in(read_page(page)))) for page in PAGES) > 500


@pytest.mark.parametrize(
    "text",
    [
        "```sh\nray exec aws.yaml \\\n  'cd shop && python -m coe plan --measure auto --yess'\n```",
        "```text\n0 3 * * *  coe check --json | jq -e .a && coe up --adress auto\n```",
        "```console\n$ coe -q chekc\n```",
        "```sh\ncoe plan --write\n```",
        "```sh\ncoe token revoke\n```",
        "```sh\ncoe init one two\n```",
        "Run `coe import price`.",
        "Run `coe gateway --port many`.",
    ],
)
def test_a_mistake_is_found(text):
    assert len(mistakes_in(text)) == 1
