"""Writes reference.md from the code: every verb, every key of coe.yaml, every public name.

python -m docs.reference
"""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import click
import typer
from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

import coe
from coe.cli.main import VERBS, app
from coe.gateway.config import LanguageModel
from coe.gateway.routes.route import Route
from coe.members import shorthand
from coe.project.file import ProjectFile
from coe.types.servers import ServedModel

PAGE = Path(__file__).with_name("reference.md")
WRITTEN_AS = {"expensive": "else", "confirm": "watch_only"}
"""Field of a route -> its key in coe.yaml."""
NOT_WRITTEN = {"kind", "version", "name", "models", "server"}
"""Fields that nobody writes where a part of another file stands in coe.yaml."""


def reference() -> str:
    """The whole page."""
    parts = [
        "# Reference\n\nWritten from the code by `python -m docs.reference`.\n\n## Verbs\n",
        *map(_verb, VERBS),
        "Exit codes: 0 ok · 1 runtime error · 2 usage or invalid file · 3 no plan keeps the promises · 4 a promise was missed · "
        "5 the labels do not support the accuracy claim · 130 interrupted.\n",
        "## Keys of coe.yaml\n",
        *_keys(ProjectFile, ""),
        "### models\n\n```yaml\n" + _indented(shorthand.__doc__ or "") + "```\n",
        _table(
            ("kind", "keys beside the model"),
            ((kind, ", ".join(f"`{key}`" for key in (*keys, "options"))) for kind, keys in shorthand.OPTIONS.items()),
        ),
        "### models of a project with routes\n",
        _fields(LanguageModel),
        "### servers of your own\n",
        _fields(ServedModel),
        "### routes.NAME\n",
        _fields(Route),
        "## Python\n\n`import coe`, then:\n",
        _table(("name", ""), ((f"`coe.{name}`", _first(getattr(coe, name).__doc__)) for name in coe.__all__)),
    ]
    return "\n".join(parts)


# --- Verbs --------------------------------------------------------------------------------------------------------------


def _command(name: str) -> Any:
    group = typer.main.get_command(app)
    return group.get_command(None, name)  # type: ignore[attr-defined]  # a group


def _subcommands(command: Any) -> Iterator[tuple[str, Any]]:
    yield from command.commands.items()


def _verb(name: str) -> str:
    command = _command(name)
    title = f"### coe {name}\n"
    if hasattr(command, "commands"):
        rows = ((f"`coe {name} {sub}`", _first(found.help)) for sub, found in _subcommands(command))
        return f"{title}\n{_first(command.help or VERBS[name][1])}\n\n{_table(('', ''), rows)}"
    told, _, example = inspect.cleandoc(command.help or "").partition("\b\nExample:\n")
    options = [
        (f"`{'`, `'.join(p.opts)}`", _one_line(p.help or ""))
        for p in command.params
        if isinstance(p, click.Option) or getattr(p, "param_type_name", "") == "option"
        if p.name not in ("help", "quiet", "no_color")
    ]
    shown = f"```sh\n{textwrap.dedent(example).strip()}\n```\n"
    return f"{title}\n{_one_line(told)}\n\n{shown}" + (f"\n{_table(('option', ''), options)}" if options else "")


# --- Keys ---------------------------------------------------------------------------------------------------------------


def _keys(model: type[BaseModel], path: str) -> Iterator[str]:
    """A table for the model, then one for each part of it that has keys of its own."""
    if path:
        yield f"### {path}\n\n{_one_line(inspect.getdoc(model) or '')}\n"
    yield _fields(model)
    for name, field in model.model_fields.items():
        for inner in _models(field.annotation):
            yield from _keys(inner, f"{path}.{name}".lstrip("."))


def _fields(model: type[BaseModel]) -> str:
    told = _attribute_docstrings(model)
    rows = [
        (f"`{WRITTEN_AS.get(name, name)}`", _default(field), _choices(field) + _one_line(told.get(name, "")))
        for name, field in model.model_fields.items()
        if name not in NOT_WRITTEN or model is ProjectFile
    ]
    return _table(("key", "default", ""), rows)


def _models(annotation: Any) -> list[type[BaseModel]]:
    """The nouns in a type, such as `Scaling` in `Scaling | None`."""
    if inspect.isclass(annotation) and issubclass(annotation, BaseModel):
        return [annotation]
    return [model for part in get_args(annotation) for model in _models(part)]


def _default(field: FieldInfo) -> str:
    if field.is_required():
        return "needed"
    value = field.default if field.default is not PydanticUndefined else None
    if value is None or value == () or isinstance(value, BaseModel):
        return "–"
    value = value[0] if isinstance(value, tuple) else value
    return f"`{str(value).lower() if isinstance(value, bool) else value}`"


def _choices(field: FieldInfo) -> str:
    parts = [field.annotation, *get_args(field.annotation)]
    words = [str(word) for part in parts if get_origin(part) is Literal for word in get_args(part)]
    return f"{' or '.join(f'`{word}`' for word in words)}. " if words else ""


def _attribute_docstrings(model: type[BaseModel]) -> dict[str, str]:
    """Field -> the text below it in the source."""
    found: dict[str, str] = {}
    for cls in reversed(model.__mro__[: model.__mro__.index(BaseModel)]):
        (body,) = (
            n.body for n in ast.parse(textwrap.dedent(inspect.getsource(cls))).body if isinstance(n, ast.ClassDef)
        )
        for field, text in pairwise(body):
            if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr) and isinstance(text.value, ast.Constant):
                found[ast.unparse(field.target)] = str(text.value.value)
    return found


# --- Words --------------------------------------------------------------------------------------------------------------


def _one_line(text: str) -> str:
    return re.sub(r"``(.+?)``", r"`\1`", " ".join(text.split())).replace("|", "\\|")


def _first(text: str | None) -> str:
    """The first sentence."""
    return re.split(r"(?<=[.!?])\s", _one_line(text or ""), maxsplit=1)[0]


def _indented(text: str) -> str:
    """The indented lines of a docstring, which are its example."""
    lines = [line[4:] for line in text.splitlines() if line.startswith("    ")]
    return "\n".join(lines) + "\n"


def _table(head: tuple[str, ...], rows: Any) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (head, ("---",) * len(head), *rows)]
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    PAGE.write_text(reference(), encoding="utf-8")
    print(f"wrote {PAGE}")
