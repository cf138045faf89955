"""Parse text, YAML and JSON files, with line numbers and with limits on what a hostile file can cost."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import yaml

from coe.errors import ODD_SPACES, InvalidInput, Problem, Remedy, similar_names
from coe.io.storage.compression import decompressed

KeyPath = tuple[str | int, ...]
LineNumbers = dict[KeyPath, int]

MAX_DEPTH = 50
"""The maximum nesting depth of a YAML file."""
MIN_EXPANSION_LIMIT = 100_000
"""Anchors may expand a YAML file to ten times its length, or to this many characters if that is more."""
FAST_LOADER_MIN_CHARS = 20_000
"""Longer files are parsed with libyaml. People write shorter ones, and need PyYAML's better messages."""
SEE_EXAMPLE = "run `coe init` in another folder for an example"


def read_text(path: Path) -> str:
    """Read a plain or compressed text file in UTF-8, UTF-16 or UTF-32.

    Raises:
        InvalidInput: If the file is missing or is not text. The error suggests a similar file name.
    """
    try:
        data = decompressed(path.read_bytes())
        return data.decode(json.detect_encoding(data))
    except FileNotFoundError:
        similar = similar_names(path.name, _sibling_names(path))
        remedy = Remedy("did you mean ", path.with_name(similar[0]), "?") if similar else "check the path"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=remedy)) from None
    except UnicodeDecodeError as error:
        raise InvalidInput(Problem(str(path), "cannot be read as text", str(error), "save it as UTF-8")) from None
    except OSError as error:
        raise InvalidInput(Problem(str(path), "cannot be read as text", str(error))) from None


def parse_mapping(path: Path) -> tuple[dict[str, Any], LineNumbers]:
    """Parse a `.json` file as JSON, and any other file as YAML.

    Returns:
        The top-level mapping, and the line number of every key path. JSON files have no line numbers.

    Raises:
        InvalidInput: If the file is malformed, repeats a key, or does not hold a mapping.
    """
    text = read_text(path)
    if path.suffix == ".json":
        return _parse_json(path, text), {}

    try:
        data, line_numbers = _parse_yaml(path, text)
    except yaml.YAMLError as error:
        raise InvalidInput([_syntax_problem(path, error), *_odd_space_problems(path, text)]) from None
    except (RecursionError, ValueError) as error:  # a recursive anchor, or a number with thousands of digits
        raise InvalidInput(Problem(str(path), "is not a valid coe file", str(error), SEE_EXAMPLE)) from None

    if not isinstance(data, dict):
        content = "an empty file" if data is None else f"a {type(data).__name__}"
        problem = Problem(str(path), "must be a YAML mapping of keys to values", content, SEE_EXAMPLE)
        raise InvalidInput([problem, *_odd_space_problems(path, text)])
    return data, line_numbers


def parse_value(text: str) -> Any:
    """Parse a value as it would be written in a YAML file, or raise `InvalidInput`."""
    try:
        return _parse_yaml(Path(), text)[0]
    except yaml.YAMLError, RecursionError, ValueError:
        remedy = "write it as in coe.yaml, such as [T4, L4], and quote the whole argument"
        raise InvalidInput(Problem("", "is not valid YAML", remedy=remedy)) from None


def dotted(key_path: KeyPath) -> str:
    """Format a key path as in ``tiers[0].quorum``."""
    text = ""
    for part in key_path:
        if isinstance(part, int):
            text += f"[{part}]"
        elif text:
            text += f".{part}"
        else:
            text = str(part)
    return text


def flow_yaml(value: object) -> str:
    """Format a value on one line, with the quotes that it needs between braces, for pasting into a YAML file."""
    text = yaml.dump([value], Dumper=_Dumper, default_flow_style=True, sort_keys=False, allow_unicode=True, width=10**9)
    return text.strip()[1:-1]


def _sibling_names(path: Path) -> list[str]:
    try:
        return [sibling.name for sibling in path.parent.iterdir()]
    except OSError:
        return []


class _Loader(yaml.SafeLoader):
    """A `SafeLoader` that limits nesting, reads 1e-3 as a number and leaves dates as text."""

    depth = 0

    def compose_node(self, parent: Any, index: Any) -> Any:
        # Without a limit, PyYAML takes seconds to fail at a thousand levels.
        self.depth += 1
        if max(self.depth, self.flow_level) > MAX_DEPTH:
            raise yaml.MarkedYAMLError(problem=f"more than {MAX_DEPTH} levels deep", problem_mark=self.get_mark())

        node = super().compose_node(parent, index)
        self.depth -= 1
        return node


_Loader.yaml_implicit_resolvers = {
    first_char: [(tag, pattern) for tag, pattern in resolvers if tag != "tag:yaml.org,2002:timestamp"]
    for first_char, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(r"^[-+]?[0-9][0-9_]*(\.[0-9_]*)?[eE][-+]?[0-9]+$"),
    list("-+0123456789"),
)


class _Dumper(yaml.SafeDumper):
    """A `SafeDumper` that quotes every text that `_Loader` would read as another type."""

    yaml_implicit_resolvers = _Loader.yaml_implicit_resolvers


class _FastLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]  # CSafeLoader needs libyaml
    """A loader with the scalars of `_Loader` that is ten times as fast, but does not limit nesting."""

    yaml_implicit_resolvers = _Loader.yaml_implicit_resolvers


def _parse_yaml(path: Path, text: str) -> tuple[Any, LineNumbers]:
    use_fast_loader = len(text) > FAST_LOADER_MIN_CHARS and _is_shallow(text)
    loader = _FastLoader(text) if use_fast_loader else _Loader(text)

    try:
        root = loader.get_single_node()
        if root is None:
            return None, {}

        if _expanded_size(root, {}) > max(10 * len(text), MIN_EXPANSION_LIMIT):
            rule = "has anchors (&, *) that expand to more data than allowed"
            raise InvalidInput(Problem(str(path), rule, remedy="write the values out without anchors"))

        line_numbers: LineNumbers = {}
        _record_line_numbers(path, root, (), line_numbers)
        return loader.construct_document(root), line_numbers
    finally:
        loader.dispose()


def _is_shallow(text: str) -> bool:
    """Return whether the text is valid YAML with at most `MAX_DEPTH` levels."""
    depth = 0
    try:
        for event in yaml.parse(text, Loader=_FastLoader):
            if isinstance(event, yaml.CollectionStartEvent):
                depth += 1
            elif isinstance(event, yaml.CollectionEndEvent):
                depth -= 1

            if depth > MAX_DEPTH:
                return False
    except yaml.YAMLError:
        return False
    return True


def _expanded_size(node: yaml.Node, sizes: dict[int, int]) -> int:
    """Return the number of characters in a node after expanding its anchors, memoized by node ID in `sizes`."""
    if id(node) in sizes:
        return sizes[id(node)]

    if isinstance(node, yaml.MappingNode):
        size = sum(_expanded_size(key, sizes) + _expanded_size(value, sizes) for key, value in node.value)
    elif isinstance(node, yaml.SequenceNode):
        size = sum(_expanded_size(value, sizes) for value in node.value)
    else:
        size = len(node.value)

    sizes[id(node)] = size + 1
    return size + 1


def _record_line_numbers(path: Path, node: yaml.Node, key_path: KeyPath, line_numbers: LineNumbers) -> None:
    """Add a node and its descendants to `line_numbers`, and reject duplicate keys."""
    line_numbers[key_path] = node.start_mark.line + 1

    if isinstance(node, yaml.SequenceNode):
        for index, value in enumerate(node.value):
            _record_line_numbers(path, value, (*key_path, index), line_numbers)

    elif isinstance(node, yaml.MappingNode):
        names: set[str] = set()
        for key, value in node.value:
            name = str(key.value)
            child_path = (*key_path, name)
            key_line = key.start_mark.line + 1
            is_project_name = path.name == "coe.yaml" and child_path == ("name",)
            if name in names and not is_project_name:  # scripts append their own name to the file of `coe init`
                where = f"{path}:{key_line}: {dotted(child_path)}"
                raise InvalidInput(Problem(where, "appears twice", remedy="keep one of them"))
            names.add(name)

            _record_line_numbers(path, value, child_path, line_numbers)
            line_numbers[child_path] = key_line  # a block value starts on the line after its key


def _syntax_problem(path: Path, error: yaml.YAMLError) -> Problem:
    mark = getattr(error, "problem_mark", None)
    where = f"{path}:{mark.line + 1}" if mark else str(path)

    cause = str(getattr(error, "problem", None) or error).split("\n")[0]
    remedy = "indent with spaces" if "\\t" in cause else "check that the file is complete"
    return Problem(where, "is not valid YAML", cause, remedy)


def _odd_space_problems(path: Path, text: str) -> list[Problem]:
    """Name the first character that looks like a space, but neither indents nor separates anything in YAML."""
    for number, line in enumerate(text.split("\n"), start=1):
        for column, character in enumerate(line.partition("#")[0], start=1):
            if character in ODD_SPACES:
                rule = f"has a {ODD_SPACES[character]} (U+{ord(character):04X}) in column {column}"
                return [Problem(f"{path}:{number}", rule, remedy="use only ordinary spaces in the file")]
    return []


def _parse_json(path: Path, text: str) -> dict[str, Any]:
    def without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        # The json module would silently keep the last of two equal keys.
        mapping = dict(pairs)
        if len(mapping) == len(pairs):
            return mapping

        names = [name for name, _ in pairs]
        duplicate = next(name for name in names if names.count(name) > 1)
        raise InvalidInput(Problem(f"{path}: {duplicate}", "appears twice in one object", remedy="keep one of them"))

    try:
        data = json.loads(text, object_pairs_hook=without_duplicates)
    except json.JSONDecodeError as error:
        where = f"{path}:{error.lineno}"
        raise InvalidInput(Problem(where, "is not valid JSON", error.msg, "check that the file is complete")) from None
    except (RecursionError, ValueError) as error:
        raise InvalidInput(Problem(str(path), "is not a valid coe file", str(error), SEE_EXAMPLE)) from None

    if not isinstance(data, dict):
        raise InvalidInput(Problem(str(path), "must be a JSON object with `kind` and `version`", type(data).__name__))
    return data
