"""Copy a remedy from the text that a user sees, and apply it as that user would.

    arguments = apply_remedy(stderr, folder, ["check", str(folder)])
    assert run(arguments) == 0

Only the text and the user's `coe.yaml` are used, not coe's error objects. Nothing is repaired: YAML is not quoted, a
placeholder is not filled in, and a short form such as `data: rows.csv` is not expanded to take another key.
"""

from __future__ import annotations

import difflib
import re
import shlex
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import yaml

from coe.project.file import FILE, ProjectFile

_VERB = r"\b(?:[Ww]rite|[Aa]dd|[Ss]et|[Rr]un|[Uu]se|pass|as in|such as|or|with)"
_START = re.compile(rf"(?:(?P<verb>{_VERB}) |: |&& |(?<=}}), )(?=`|\{{|coe [a-z]|--[a-z]|[\w.-]+: [^`\s])")
_SPELLING = re.compile(r"did you mean '?(.+?)'?(?: or .*)?\?")
_END = re.compile(r"[,;] |\. |\.?$|  | \(| (?:instead|and|or|to|in|on|first|if|there|here) ?\b| && ")
_KEY = re.compile(r"[\w./'\"-]+: \S")
_LOCATION = re.compile(rf"(?:{FILE}(?::\d+)?: |(?=routes: ))((?:routes: |machines: (?=here))?\S+?): ")
_MODEL = re.compile(r"(?:model|member) '([^']+)'")


class BrokenRemedy(AssertionError):
    """A message has no remedy, or one that cannot be copied."""


@dataclass(frozen=True)
class Remedy:
    """Something that a message proposes to copy."""

    kind: Literal["yaml", "command", "options", "spelling"]
    text: str
    line: str
    """The line of the message, which names the place."""
    clause: str
    """The part of the line between the semicolons around the text."""


def find_remedies(message):
    """Return the remedies in a command's output, in the order in which they are printed."""
    return [remedy for line in message.splitlines() for remedy in _remedies_in(line)]


def apply_remedy(message, folder, arguments, choice=0):
    """Apply one remedy of a message to a project.

    Args:
        message: The text that the user sees.
        folder: The project folder. Its `coe.yaml` is rewritten if the remedy is YAML or a spelling.
        arguments: The arguments of the `coe` command that printed the message.
        choice: The index of the remedy, or a part of its text.

    Returns:
        The arguments to run next: those of the proposed command, or the same ones with any proposed options.

    Raises:
        BrokenRemedy: There is no such remedy, or it cannot be applied as printed.
    """
    remedies = find_remedies(message)
    chosen = [remedy for index, remedy in enumerate(remedies) if choice == index or _contains(remedy, choice)]
    if not chosen:
        raise BrokenRemedy(f"no remedy {choice!r} in: {message}")

    remedy = chosen[0]
    if remedy.kind == "command":
        return shlex.split(remedy.text)[1:]
    if remedy.kind == "options":
        replaced = re.findall(r"--[\w-]+", remedy.clause.partition(" instead of ")[2])
        arguments = [word for word in arguments if word not in replaced]
        return [*arguments, *shlex.split(remedy.text)]  # the last value of a repeated option counts

    path = Path(folder) / FILE
    if remedy.kind == "spelling":
        path.write_text(_correct_spelling(path.read_text(), remedy))
    else:
        document = yaml.safe_load(path.read_text())
        _paste(document, remedy)
        if companion := re.search(rf"`{re.escape(remedy.text)}` and `([^`]+)`", remedy.line):
            _paste(document, replace(remedy, text=companion[1]))
        path.write_text(yaml.safe_dump(document, sort_keys=False, allow_unicode=True))
    return list(arguments)


def _contains(remedy, choice):
    return isinstance(choice, str) and choice in remedy.text


# --- Reading the message ---


def _remedies_in(line):
    if spelling := _SPELLING.search(line):
        yield Remedy("spelling", spelling[1], line, line)

    position = 0
    while start := _START.search(line, position):
        rest = line[start.end() :]
        text = rest[1:].partition("`")[0] if rest.startswith("`") else _unquoted_text(rest)
        kind = _kind_of(text, is_marked=bool(start["verb"]) or rest.startswith("`"))

        position = start.end()
        if kind is not None and not line[:position].endswith(("run with ", "combined with ")):
            clause = line[:position].rpartition("; ")[2] + rest.partition("; ")[0]
            yield Remedy(kind, text, line, clause)
            position += len(text)


def _unquoted_text(rest):
    """Return the text up to the bracket that closes it, or to the end of its phrase."""
    depth = 0
    quote = ""
    for index, char in enumerate(rest):
        if quote:
            quote = "" if char == quote else quote
        elif char in "'\"" and rest[index - 1] in " [{":
            quote = char
        elif char in "[{":
            depth += 1
        elif char in "]}":
            depth -= 1
            if depth == 0:
                return rest[: index + 1]
        elif depth == 0 and _END.match(rest, index):
            return rest[:index]
    return rest


def _kind_of(text, *, is_marked):
    """Classify a text. Without a verb or backticks, only brackets distinguish YAML from `place: rule`."""
    if text.startswith("coe "):
        return "command" if is_marked or not text.endswith(("folder", "log", "pyarrow")) else None
    if text.startswith("--"):
        return "options" if is_marked or ": " not in text else None
    if text.startswith("{") or re.match(r"\S+: [\[{]", text) or (is_marked and _KEY.match(text)):
        return "yaml"
    return None


def _location(document, line):
    """Return the keys that lead to the place that a message is about. The last ones may be missing from the file."""
    location = _LOCATION.search(line)
    if location is None:
        model = _MODEL.search(line)
        return ["models", model[1]] if model else []

    keys = []
    node = document
    rest = location[1]
    while rest := rest.lstrip(".: "):
        if index := re.match(r"\[(\d+)\]", rest):
            rest = rest[index.end() :]
            if isinstance(node, list):  # a single entry needs no list
                keys.append(int(index[1]))
                node = node[keys[-1]]
            continue

        # Names such as gpt-5.5 contain dots.
        names = [key for key in node if re.match(rf"{re.escape(str(key))}(\W|$)", rest)] if type(node) is dict else []
        key = max(names, key=lambda name: len(str(name)), default=re.match(r"[^.\[:]+", rest)[0])
        keys.append(key)
        node = node.get(key) if isinstance(node, dict) else None
        rest = rest[len(str(key)) :]
    return keys


# --- Editing coe.yaml ---


def _correct_spelling(text, remedy):
    """Replace the word of `coe.yaml` that the message mentions and that is most like the suggestion."""
    complaint = remedy.line.partition("did you mean")[0]
    words = [word for word in re.findall(r"[\w/.-]+", text) if word in complaint and word != remedy.text]
    words = [word for word in words if f"'{word}'" in complaint] or words
    wrong = difflib.get_close_matches(remedy.text, words, n=1, cutoff=0)
    if not wrong:
        raise BrokenRemedy(f"{FILE} has nothing to correct: {remedy.line}")
    return re.sub(rf"(?<![\w/.-]){re.escape(wrong[0])}(?![\w/.-])", remedy.text, text)


def _paste(document, remedy):
    try:
        proposal = yaml.safe_load(f"{{{remedy.text}}}" if re.match(r"\w+: \w\S*, \w+: ", remedy.text) else remedy.text)
    except yaml.YAMLError as error:
        raise BrokenRemedy(f"{remedy.text!r} is not YAML: {error}") from None

    location = _location(document, remedy.line)
    named = _named_place(remedy, location)
    if remedy.text.startswith("{"):
        _paste_value(document, named or location, proposal, remedy)
        return

    place = named or _place_of_key(document, location, next(iter(proposal)))
    target = _node(document, place)
    if not isinstance(target, dict):
        raise BrokenRemedy(f"{remedy.text!r} cannot be added to {'.'.join(map(str, place))}: {target!r}")

    for replaced in re.findall(r"`(\w+)`", remedy.clause.partition(" instead of ")[2]):
        target.pop(replaced, None)
    _merge(target, proposal, is_complete=place == ["models"])


def _named_place(remedy, location):
    """Return the keys of the place that the remedy's own words name, if any."""
    words = remedy.clause.replace(remedy.text, "")
    if place := re.search(r"\b(?:under|to|in(?! `machines)) `?(promise(?:\.load)?|placement|machines)\b", words):
        return place[1].split(".")
    is_whole_line = location[:1] == ["models"] and remedy.text.startswith(f"{location[1]}: ")
    if re.search(r"(its|'s) entry", words) and not is_whole_line:
        return location[:2]
    return []


def _place_of_key(document, location, key):
    """Return the keys of the mapping in which a user would write this key."""
    if key in location:
        return location[: location.index(key)]
    if key in ProjectFile.model_fields:
        return []

    for section in ("models", "promise", "data"):
        if isinstance(document.get(section), dict) and key in document[section] and location[:1] in ([], [section]):
            return [section]

    is_entry = location[:1] == ["models"] and len(location) == 2
    return location if is_entry or isinstance(_node(document, location), dict) else location[:-1]


def _paste_value(document, location, value, remedy):
    """Write a mapping in braces: as a new list entry, or in place of the entry that the message is about."""
    key = next(iter(value))
    if location[:1] == ["models"]:
        location = location[:2]
    elif key in location:
        location = location[: location.index(key)]
    if not location:
        raise BrokenRemedy(f"the message does not say where {remedy.text!r} belongs: {remedy.line}")

    old = _node(document, location)
    if isinstance(old, list) and remedy.clause.startswith("add "):
        old.append(value)
    else:
        _node(document, location[:-1])[location[-1]] = value


def _merge(target, proposal, *, is_complete=False):
    """Merge mappings. A model's line, or a value that names its file, is complete and replaces the old one."""
    for key, value in proposal.items():
        can_merge = isinstance(value, dict) and isinstance(target.get(key), dict)
        if can_merge and not is_complete and "file" not in value:
            _merge(target[key], value)
        else:
            target[key] = value


def _node(document, keys):
    node = document
    for key in keys:
        if not isinstance(node, dict | list):
            return None
        node = node[key] if isinstance(node, list) else node.get(key)
    return node
