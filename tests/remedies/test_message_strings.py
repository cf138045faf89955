"""The commands and packages that the strings in coe/ name must exist."""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

import typer

from coe.cli import main

ROOT = Path(__file__).parents[2]
VALUE = "VALUE"
"""Stands for the expressions of an f-string."""

_COMMAND = re.compile(r"(?:`|: |\b[Rr]un |&& |, or )coe (?!on )((?:[a-z-]+)(?: (?!coe |&&)[^\s`;]+)*)")
_OPTION = re.compile(r"(?:\b(?:add|pass|with|or|leave out|raise) )(--[a-z][a-z0-9-]*)")
_INSTALL = re.compile(r"pip install ((?:(?:-U|'[^']+'|\"[^\"]+\"|[\w=.\[\],-]+)(?: |$|(?=[`\n])))+)")

OTHER_PROGRAMS = {
    "--api-key",
    "--build-arg",
    "--chat-template",
    "--concurrency-range",
    "--enable-auto-tool-choice",
    "--host",
    "--labels",
    "--max-concurrency",
    "--max-model-len",
    "--platform",
    "--runtime-env-json",
    "--secret",
    "--task",
    "--tensor-parallel-size",
}
"""Options of vLLM, Ray, Docker, Optimum and perf_analyzer that messages propose."""
OTHER_PACKAGES = {"boto3", "google-api-python-client", "huggingface-hub"}
"""Dependencies of Ray's cluster launcher and of transformers."""


@cache
def strings():
    """Return (place, text) for the strings in coe/, docstrings included."""
    found = []
    for path in sorted((ROOT / "coe").rglob("*.py")):
        source = path.read_text()
        if re.search(r"Command\(|coe [a-z]| --[a-z]|pip install", source):
            found += [(f"{path.relative_to(ROOT)}:{line}", text) for line, text in _strings_in(ast.parse(source))]
    return found


def _strings_in(node):
    if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Command":
        words = [word.value if isinstance(word, ast.Constant) else VALUE for word in node.args]
        yield node.lineno, f"`coe {' '.join(words)}`"

    if isinstance(node, ast.JoinedStr):
        yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else VALUE for part in node.values)
        children = [part for part in node.values if not isinstance(part, ast.Constant)]
    else:
        children = ast.iter_child_nodes(node)

    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.lineno, node.value
    for child in children:
        yield from _strings_in(child)


@cache
def options_by_command():
    """Return the options of every command, such as `import prices`."""
    current = typer.main.get_command(main.app)
    pending = [(verb, current.get_command(None, verb)) for verb in main.VERBS]

    options = {}
    while pending:
        name, command = pending.pop()
        options.setdefault(name, {"--help"}).update(option for parameter in command.params for option in parameter.opts)
        pending += [(f"{name} {word}", child) for word, child in getattr(command, "commands", {}).items()]
    return options


def mistakes_in(command):
    """Return the verb or the options of a command line that do not exist."""
    words = [word.rstrip(".,:)") for word in re.split(r"[.,] |\n", command)[0].split()]
    options = options_by_command()
    is_group = any(name.startswith(f"{words[0]} ") for name in options) and words[1:2] not in ([], [""], [VALUE])
    name = " ".join(words[:2]) if is_group else words[0]
    if name not in options:
        return [name]
    return [word for word in words if word.startswith("--") and word not in options[name]]


def test_a_wrong_command_is_recognized():
    assert mistakes_in("plan --write cluster") == []
    assert mistakes_in("plan --wirte cluster") == ["--wirte"]
    assert mistakes_in("import price --date VALUE") == ["import price"]


def test_proposed_commands_and_their_options_exist():
    commands = [(place, command) for place, text in strings() for command in _COMMAND.findall(text)]
    wrong = [(place, command) for place, command in commands if mistakes_in(command)]

    assert len(commands) > 100
    assert not wrong


def test_proposed_options_exist():
    existing = OTHER_PROGRAMS.union(*options_by_command().values())
    options = [(place, option) for place, text in strings() for option in _OPTION.findall(text)]

    assert len(options) > 30
    assert not [(place, option) for place, option in options if option not in existing]


def package_name(requirement):
    return re.match(r"[\w.-]+", requirement.strip("'\""))[0].replace("_", "-").lower()


def test_proposed_packages_are_dependencies_and_never_coe_itself():
    """The name `coe` on PyPI belongs to another project, so not even `coe[extra]` may be proposed."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [requirement for extra in project["optional-dependencies"].values() for requirement in extra]
    allowed = {*map(package_name, [*project["dependencies"], *extras]), *OTHER_PACKAGES, VALUE.lower()} - {"coe"}

    proposed = []
    for place, text in strings():
        for arguments in _INSTALL.findall(text):
            words = re.split(r"(?:^| )(?:here|-r|--)", arguments)[0].split()
            proposed += [(place, package_name(word)) for word in words if word != "-U"]

    assert len(proposed) > 30
    assert not [(place, name) for place, name in proposed if name not in allowed and "value" not in name]
