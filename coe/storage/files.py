"""Our files on disk: strict reading with every mistake reported at once, and atomic writing.

A YAML or JSON file of ours starts with `kind` and `version`. Reading gives a frozen noun of `coe.types` or an
`InvalidInput` that names file, line, key path, rule, value found and remedy. Writing goes to a temporary file beside
the target which then replaces it, so that no reader ever sees half a file. A `.json` file is JSON, any other YAML.
"""

from __future__ import annotations

import codecs
import contextlib
import difflib
import json
import os
import pkgutil
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import IO, Any, TypeVar, get_args

import numpy as np
import yaml
from pydantic import ValidationError
from pydantic_core import ErrorDetails

from coe.errors import InvalidInput, Problem, Unavailable, WrongKind, check_version
from coe.releases.files import present_form
from coe.storage.compression import decompressed
from coe.storage.permissions import take_over
from coe.types import (
    Access,
    Audits,
    BearerTokens,
    Cascade,
    Costs,
    Fleet,
    Front,
    FrozenModel,
    LedgerLimits,
    Looks,
    Plan,
    Pool,
    Prices,
    Profiles,
    Scaling,
    Scenario,
    Tracing,
    Workload,
)
from coe.types.base import NAME
from coe.types.records import Bench
from coe.types.tables import PredictionTable

N = TypeVar("N", bound=FrozenModel)
KEY = "[key]"
"""Ends the place of a mapping's key in pydantic's errors."""
NAMES = "may contain only ASCII letters, digits and _ . + - /, and must begin with a letter or digit"

KINDS: dict[str, type[FrozenModel]] = {
    "pool": Pool,
    "cascade": Cascade,
    "profiles": Profiles,
    "prices": Prices,
    "fleet": Fleet,
    "workload": Workload,
    "plan": Plan,
    "scenario": Scenario,
    "scaling": Scaling,
    "front": Front,
    "looks": Looks,
    "costs": Costs,
    "bench": Bench,
    "access": Access,
    "audits": Audits,
    "tokens": BearerTokens,
    "ledger_limits": LedgerLimits,
    "tracing": Tracing,
}
"""Kinds of YAML files: values of their key `kind`."""
LAZY_KINDS = {
    "server_speeds": "coe.types.servers:ServerSpeeds",
    "server_plan": "coe.types.servers:ServerPlan",
    "server_forecast": "coe.servers.planning.forecast:Forecast",
    "timings": "coe.cost.estimate:CoreTimes",
    "report": "coe.report.types:Report",
    "live": "coe.report.live_types:LiveView",
    "service": "coe.project.running:RunningService",
    "cluster": "coe.deploy.local_cluster:ClusterState",
    "job": "coe.types.jobs:Job",
    "student": "coe.students.training:StudentRecord",
}
"""Further kinds, whose classes are imported only when `read_any` meets such a file."""

PREDICTIONS_KIND = "coe-predictions"
_OPTIONAL_ARRAYS = ("probs", "top", "tokens", "content", "groups")
DEEPEST = 50
"""The most levels of nesting in a YAML file."""
MIN_REPEATED = 100_000
"""The most characters that anchors may expand a short YAML file to."""
_REMEDY_SHOWN = "run `coe init` in another folder for an example"


# --- Reading ----------------------------------------------------------------------------------------------------------


def yaml_mapping(path: str | Path) -> dict[str, Any]:
    """A YAML mapping of any kind, such as a config of Ray's. Raises `InvalidInput` for anything else."""
    return _load(Path(path))[0]


def read(path: str | Path, noun: type[N]) -> N:
    """Read a file of one kind.

    Raises `InvalidInput` with every mistake found, or `WrongKind` for a readable file of another kind.
    """
    data, lines = _load(Path(path))
    expected = _kind_of(noun)
    found = data.get("kind")
    if found != expected:
        raise WrongKind(_wrong_kind(path, found, expected))
    return _validated(Path(path), data, lines, noun)


def validated(where: str, data: Mapping[str, Any], noun: type[N]) -> N:
    """A noun from values that were read elsewhere. where: their place in messages."""
    return _validated(Path(where), dict(data), {}, noun)


def read_plain(path: str | Path, noun: type[N]) -> N:
    """Read a file without a `kind`, whose name gives it, such as `coe.yaml`."""
    data, lines = _load(Path(path))
    return _validated(Path(path), data, lines, noun)


def read_any(path: str | Path) -> FrozenModel | PredictionTable:
    """Read any coe file and return the object that it describes.

    Args:
        path: A YAML or JSON file with a `kind` key, or an `.npz` prediction table.

    Returns:
        An instance of the class that `kind` names, such as `Plan`, or a `PredictionTable`.

    Raises:
        InvalidInput: The file is missing, malformed or of an unknown kind.

    >>> coe.write("costs.yaml", coe.Costs(source="my bill", per_call={"small": 0.0001, "large": 0.004}))
    >>> coe.read("costs.yaml").per_call["large"]
    0.004
    """
    if Path(path).suffix == ".npz":
        return read_predictions(path)
    data, lines = _load(Path(path))
    kind = data.get("kind")
    if not isinstance(kind, str) or kind not in KINDS | LAZY_KINDS:
        raise WrongKind(_wrong_kind(path, kind, " or ".join(KINDS | LAZY_KINDS)))
    noun: type[FrozenModel] = KINDS.get(kind) or pkgutil.resolve_name(LAZY_KINDS[kind])
    return _validated(Path(path), data, lines, noun)


def read_prices(path: str | Path) -> Prices:
    """The offers of a price list, or of a fleet (whose node counts are the quotas)."""
    data, lines = _load(Path(path))
    if data.get("kind") == "fleet":
        return _validated(Path(path), data, lines, Fleet).prices
    if data.get("kind") != "prices":
        raise WrongKind(_wrong_kind(path, data.get("kind"), "prices or fleet"))
    return _validated(Path(path), data, lines, Prices)


def read_text(path: Path) -> str:
    """A text file in UTF-8, or in UTF-16 that says so, plain or compressed.

    Raises `InvalidInput` for a missing file, with a similar name if there is one.
    """
    try:
        data = path.read_bytes()
        data = decompressed(data)
        return data.decode("utf-16" if data[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) else "utf-8-sig")
    except FileNotFoundError:
        near = difflib.get_close_matches(path.name, [p.name for p in _siblings(path)], n=1)
        remedy = f"did you mean {path.with_name(near[0])}?" if near else "check the path"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=remedy)) from None
    except UnicodeDecodeError as error:
        raise InvalidInput(Problem(str(path), "cannot be read as text", str(error), "save it as UTF-8")) from None
    except OSError as error:
        raise InvalidInput(Problem(str(path), "cannot be read as text", str(error))) from None


def _siblings(path: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError):
        yield from path.parent.iterdir()


class _Loader(yaml.SafeLoader):
    """SafeLoader that refuses repeated keys and deep nesting, reads 1e-3 as a number and leaves dates as text."""

    depth = 0

    def compose_node(self, parent: Any, index: Any) -> Any:
        """The next node. A depth limit, since PyYAML takes seconds to fail at a thousand levels."""
        self.depth += 1
        if max(self.depth, self.flow_level) > DEEPEST:
            mark = self.get_mark()
            raise yaml.MarkedYAMLError(problem=f"more than {DEEPEST} levels deep", problem_mark=mark)
        node = super().compose_node(parent, index)
        self.depth -= 1
        return node


_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag != "tag:yaml.org,2002:timestamp"]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(r"^[-+]?[0-9][0-9_]*(\.[0-9_]*)?[eE][-+]?[0-9]+$"),
    list("-+0123456789"),
)


class _QuickLoader(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):  # type: ignore[misc]  # the first needs libyaml
    """The same for long files, ten times as fast. It has no limit of levels: `_is_shallow` asks first."""

    yaml_implicit_resolvers = _Loader.yaml_implicit_resolvers


LONG = 20_000
"""Characters from which on a YAML file is read by `_QuickLoader`; people write shorter ones, and need the better messages."""


def _is_shallow(text: str) -> bool:
    """True for valid YAML of at most `DEEPEST` levels."""
    depth = 0
    try:
        for event in yaml.parse(text, Loader=_QuickLoader):
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > DEEPEST:
                return False
    except yaml.YAMLError:
        return False
    return True


Lines = dict[tuple[str | int, ...], int]


def _load(path: Path) -> tuple[dict[str, Any], Lines]:
    """A YAML or JSON mapping in today's form and, for YAML, the line number of every key path in it."""
    data, lines = _parsed(path)
    return present_form(data, str(path)), lines


def parsed(path: Path) -> dict[str, Any]:
    """A YAML or JSON mapping as it was written, of whichever release."""
    return _parsed(path)[0]


def _parsed(path: Path) -> tuple[dict[str, Any], Lines]:
    text = read_text(path)
    if path.suffix == ".json":
        return _load_json(path, text), {}
    lines: Lines = {}
    loader = None
    try:
        loader = (_QuickLoader if len(text) > LONG and _is_shallow(text) else _Loader)(text)
        node = loader.get_single_node()
        if node is not None:
            if _written_out(node, {}) > max(10 * len(text), MIN_REPEATED):
                rule = "has anchors (&, *) that expand to more data than allowed"
                raise InvalidInput(Problem(str(path), rule, remedy="write the values out without anchors"))
            _number(path, node, (), lines)
        data = loader.construct_document(node) if node is not None else None
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        where = f"{path}:{mark.line + 1}" if mark else str(path)
        found = str(getattr(error, "problem", None) or error).split("\n")[0]
        remedy = "indent with spaces" if "\\t" in found else "check that the file is complete"
        raise InvalidInput(Problem(where, "is not valid YAML", found, remedy)) from None
    except (RecursionError, ValueError) as error:  # an anchor inside itself; a number of thousands of digits
        raise InvalidInput(Problem(str(path), "is not a valid coe file", str(error), _REMEDY_SHOWN)) from None
    finally:
        if loader is not None:
            loader.dispose()
    if not isinstance(data, dict):
        found = "an empty file" if data is None else f"a {type(data).__name__}"
        raise InvalidInput(Problem(str(path), "must be a YAML mapping of keys to values", found, _REMEDY_SHOWN))
    return data, lines


def _load_json(path: Path, text: str) -> dict[str, Any]:
    def once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        """An object; JSON itself would silently keep the last of two equal keys."""
        found = dict(pairs)
        if len(found) < len(pairs):
            names = [key for key, _ in pairs]
            twice = next(name for name in names if names.count(name) > 1)
            raise InvalidInput(Problem(f"{path}: {twice}", "appears twice in one object", remedy="keep one of them"))
        return found

    try:
        data = json.loads(text, object_pairs_hook=once)
    except json.JSONDecodeError as error:
        where = f"{path}:{error.lineno}"
        raise InvalidInput(Problem(where, "is not valid JSON", error.msg, "check that the file is complete")) from None
    except (RecursionError, ValueError) as error:
        raise InvalidInput(Problem(str(path), "is not a valid coe file", str(error), _REMEDY_SHOWN)) from None
    if not isinstance(data, dict):
        raise InvalidInput(Problem(str(path), "must be a JSON object with `kind` and `version`", type(data).__name__))
    return data


def _written_out(node: yaml.Node, known: dict[int, int]) -> int:
    """Characters of a node with all its anchors expanded."""
    if id(node) not in known:
        if isinstance(node, yaml.MappingNode):
            size = sum(_written_out(key, known) + _written_out(value, known) for key, value in node.value)
        elif isinstance(node, yaml.SequenceNode):
            size = sum(_written_out(value, known) for value in node.value)
        else:
            size = len(node.value)
        known[id(node)] = size + 1
    return known[id(node)]


def _number(path: Path, node: yaml.Node, at: tuple[str | int, ...], lines: Lines) -> None:
    """Fill `lines`, and refuse a mapping that has the same key twice."""
    lines[at] = node.start_mark.line + 1
    if isinstance(node, yaml.MappingNode):
        seen: set[str] = set()
        for key, value in node.value:
            name = str(key.value)
            if name in seen:
                place = f"{path}:{key.start_mark.line + 1}: {dotted((*at, name))}"
                raise InvalidInput(Problem(place, "appears twice", remedy="keep one of them"))
            seen.add(name)
            _number(path, value, (*at, name), lines)
            lines[(*at, name)] = key.start_mark.line + 1
    elif isinstance(node, yaml.SequenceNode):
        for i, value in enumerate(node.value):
            _number(path, value, (*at, i), lines)


def _validated(path: Path, data: dict[str, Any], lines: Lines, noun: type[N]) -> N:
    """The noun in `data`; strict, so that a quoted number is an error and not a guess."""
    if "kind" in data and "version" in noun.model_fields:
        check_version(str(path), data.get("version"), max(get_args(noun.model_fields["version"].annotation)))
    try:
        text = json.dumps(data)
    except (TypeError, ValueError) as error:  # YAML's own types, such as !!set; a number of thousands of digits
        raise InvalidInput(Problem(str(path), "contains an unsupported value", str(error), _REMEDY_SHOWN)) from None
    try:
        return noun.model_validate_json(text, strict=True)
    except ValidationError as error:
        errors = error.errors()
        # pydantic also calls a list too short when its entries are wrong; the entries' own errors are enough
        inside = {tuple(e["loc"][: len(o["loc"])]) for e in errors for o in errors if len(e["loc"]) > len(o["loc"])}
        kept = [e for e in errors if e["type"] != "too_short" or tuple(e["loc"]) not in inside]
        kept = [e for e in kept if e["type"] != "missing" or not _is_misspelt(e, errors)]
        raise InvalidInput([_problem(path, lines, noun, e) for e in kept]) from None


def _is_misspelt(missing: ErrorDetails, errors: list[ErrorDetails]) -> bool:
    """True where an unknown key beside a missing one is nearly that key, and says so itself."""
    *parent, key = missing["loc"]
    beside = [str(e["loc"][-1]) for e in errors if e["type"] == "extra_forbidden" and list(e["loc"][:-1]) == parent]
    return bool(difflib.get_close_matches(str(key), beside, n=1))


def _problem(path: Path, lines: Lines, noun: type[FrozenModel], error: ErrorDetails) -> Problem:
    """One pydantic error in our form: file, line and key path, rule, value found, remedy."""
    at = tuple(error["loc"])
    told = str(error.get("ctx", {}).get("error", ""))
    place = at or tuple(told.partition(": ")[0].split("."))  # a rule about several keys begins with the one to change
    line = next((lines[place[:n]] for n in range(len(place), -1, -1) if place[:n] in lines), None)
    where = f"{path}:{line}" if line else str(path)
    if at:
        where += f": {dotted(at[:-1] if at[-1] == KEY else at)}"
    kind, ctx = error["type"], error.get("ctx", {})
    found = _shown(error["input"])
    if kind == "extra_forbidden":
        return Problem(where, "is not a known key", remedy=_near(str(at[-1]), _keys_at(noun, at[:-1])))
    if kind == "missing":
        return Problem(where, "is missing", remedy="add it")
    if kind == "value_error":
        return Problem(where, str(ctx.get("error", error["msg"])))
    rules = {
        "greater_than": f"must be > {ctx.get('gt', 0):g}",
        "greater_than_equal": f"must be >= {ctx.get('ge', 0):g}",
        "less_than": f"must be < {ctx.get('lt', 0):g}",
        "less_than_equal": f"must be <= {ctx.get('le', 0):g}",
        "finite_number": "must be a finite number",
        "literal_error": f"must be {ctx.get('expected')}",
        "too_short": f"needs at least {ctx.get('min_length')} entries",
        "string_pattern_mismatch": NAMES if ctx.get("pattern") == NAME else f"must match {ctx.get('pattern')}",
    }
    return Problem(where, rules.get(kind, error["msg"][:1].lower() + error["msg"][1:]), found)


def dotted(at: tuple[str | int, ...]) -> str:
    """A key path as people write it: ``tiers[0].quorum``."""
    text = ""
    for part in at:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else str(part)
    return text


def _keys_at(noun: type[FrozenModel], at: tuple[str | int, ...]) -> list[str]:
    """Known keys of the object at a key path, by walking the JSON schema."""
    schema = noun.model_json_schema()
    defs, here = schema.get("$defs", {}), schema
    for part in at:
        here = here.get("items", {}) if isinstance(part, int) else here.get("properties", {}).get(part, {})
        options = [here, *here.get("anyOf", [])]
        ref = next((o["$ref"] for o in options if "$ref" in o), None)
        here = defs[ref.rsplit("/", 1)[-1]] if ref else here
    return list(here.get("properties", {}))


def _near(word: str, known: list[str]) -> str:
    near = difflib.get_close_matches(word, known, n=1)
    return f"did you mean '{near[0]}'?" if near else f"known keys: {', '.join(known)}"


def _shown(value: Any) -> str:
    text = json.dumps(value, default=str, ensure_ascii=False)
    return text if len(text) <= 80 else text[:77] + "…"


def _kind_of(noun: type[FrozenModel]) -> str:
    return str(noun.model_fields["kind"].default)


def _wrong_kind(path: str | Path, found: object, expected: str) -> Problem:
    shown = "no `kind`" if found is None else f"kind '{found}'"
    return Problem(str(path), f"must be a file of kind {expected}", shown, _REMEDY_SHOWN)


# --- Writing ----------------------------------------------------------------------------------------------------------


def write(path: str | Path, noun: FrozenModel, comment: str = "") -> None:
    """Write a plan, cascade or other coe object to a YAML or JSON file.

    Args:
        path: The output file. It is written as JSON if it ends in `.json`, and as YAML otherwise.
        noun: The object to write. Keys follow the order of its fields, and None values are omitted.
        comment: Text for a comment at the top of a YAML file.

    >>> coe.write("plan.json", coe.open(".").plan())
    >>> coe.read("plan.json") == coe.open(".").plan()
    True
    """
    data = noun.model_dump(mode="json", exclude_none=True)
    if Path(path).suffix == ".json":
        text = json.dumps(data, indent=1, allow_nan=False) + "\n"
    else:
        text = "".join(f"# {line}\n" for line in comment.splitlines()) + to_yaml(data)
    write_text(path, text, is_secret=isinstance(noun, BearerTokens))


def to_yaml(data: Any) -> str:
    """YAML in our style: key order kept, no aliases, short lists on one line."""
    return yaml.dump(data, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=110)


class _Dumper(yaml.SafeDumper):
    """SafeDumper without anchors, with lists of scalars in one line."""

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002  # the base class names it
        return True

    def represent_sequence(self, tag: str, sequence: Any, flow_style: bool | None = None) -> yaml.SequenceNode:
        del flow_style  # always in our own style
        flat = all(not isinstance(item, dict | list) for item in sequence)
        return super().represent_sequence(tag, sequence, flow_style=flat)


def write_text(path: str | Path, text: str, *, is_secret: bool = False) -> None:
    """Replace a text file atomically."""
    write_atomically(path, lambda file: file.write(text.encode()), is_secret=is_secret)


def user_folder(variable: str, below_home: str) -> Path:
    """The user's folder for data, caches or settings: where the variable says, else in the home.

    A service user in a container may have no home, and gets a private one in the system's temporary folder. Raises `Unavailable`
    where somebody else has prepared that.
    """
    if named := os.environ.get(variable):
        return Path(named)
    home = Path(os.path.expanduser("~"))
    if not home.is_absolute():
        home = Path(tempfile.gettempdir(), f"coe-{os.getuid()}")
        with contextlib.suppress(OSError):  # it is there, or nothing can be written
            home.mkdir(mode=0o700)
        if os.path.lexists(home) and home.lstat().st_uid != os.getuid():
            raise Unavailable(f"{home} belongs to another user; set {variable} to a folder that you own")
    return home / below_home


def of_user(name: str) -> Path:
    """The place of a file that counts for all projects of this user."""
    return user_folder("XDG_DATA_HOME", ".local/share") / "coe" / name


def check_place(path: str | Path) -> None:
    """Refuse a path at which no file can be written: its folder is missing, or it is a folder itself."""
    path = Path(path)
    if path.is_dir():
        raise InvalidInput(Problem(str(path), "is a folder", remedy="specify a file in it"))
    if not path.parent.is_dir():
        raise InvalidInput(Problem(str(path), f"the folder {path.parent} does not exist", remedy="create it first"))


def write_atomically(path: str | Path, fill: Callable[[IO[bytes]], object], *, is_secret: bool = False) -> None:
    """Call `fill` with a temporary binary file beside `path`, then put it in place of `path`.

    Who may read it follows from `coe.storage.permissions`. is_secret: its owner alone, wherever it lies.
    """
    path = Path(path)
    check_place(path)
    handle, temporary = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(handle, "wb") as file:
            fill(file)
            file.flush()
            os.fsync(file.fileno())
            take_over(file.fileno(), path, is_secret=is_secret)
        os.replace(temporary, path)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        raise


# --- Arrays -----------------------------------------------------------------------------------------------------------


def write_predictions(path: str | Path, table: PredictionTable) -> None:
    """Write a prediction table as a compressed NPZ without pickles."""
    header = {
        "kind": PREDICTIONS_KIND,
        "version": 1,
        "members": table.members,
        "classes": table.classes,
        "sources": table.sources,
        "sample": table.sample,
        **({"prevalence": dict(table.prevalence)} if table.prevalence else {}),
        **({"caps": table.caps} if table.caps else {}),
    }
    arrays: dict[str, Any] = {
        "header": np.array(json.dumps(header)),
        "items": table.items,
        "labels": table.labels,
        "splits": table.splits,
        "answers": table.answers,
    }
    for name in _OPTIONAL_ARRAYS:
        if (array := getattr(table, name)) is not None:
            arrays[name] = array
    write_atomically(path, lambda file: np.savez_compressed(file, **arrays))


def read_predictions(path: str | Path) -> PredictionTable:
    """Read a prediction table; `InvalidInput` names its mistakes."""
    arrays = read_npz(path)
    header = _predictions_header(path, arrays)
    problems = list(_array_problems(path, arrays))
    if problems:
        raise InvalidInput(problems)
    try:
        table = PredictionTable(
            members=tuple(header["members"]),
            classes=tuple(header["classes"]),
            items=arrays["items"].astype(np.str_),
            labels=arrays["labels"].astype(np.int64),
            splits=arrays["splits"].astype(np.str_),
            answers=arrays["answers"].astype(np.int64),
            probs=arrays["probs"].astype(np.float32) if "probs" in arrays else None,
            sources=dict(header.get("sources", {})),
            top=arrays["top"].astype(np.int32) if "top" in arrays else None,
            tokens=arrays["tokens"].astype(np.int32) if "tokens" in arrays else None,
            content=arrays["content"].astype(np.str_) if "content" in arrays else None,
            sample=header.get("sample", "traffic"),
            prevalence=dict(header.get("prevalence", {})),
            groups=arrays["groups"].astype(np.str_) if "groups" in arrays else None,
            caps=tuple(header.get("caps", ())),
        )
        return table if "sample" in header else table.distinct()  # written before copies were told apart
    except InvalidInput as error:
        raise InvalidInput([Problem(f"{path}: {p.where}", p.rule, p.found, p.remedy) for p in error.problems]) from None


def _predictions_header(path: str | Path, arrays: dict[str, np.ndarray[Any, Any]]) -> dict[str, Any]:
    """The header of a table: kind, version, members, classes and sources."""
    try:
        header = json.loads(str(arrays["header"]))
    except (KeyError, json.JSONDecodeError):
        header = None
    if not isinstance(header, dict) or header.get("kind") != PREDICTIONS_KIND:
        found = header.get("kind") if isinstance(header, dict) else None
        raise WrongKind(_wrong_kind(path, found, f"{PREDICTIONS_KIND} (.npz)"))
    check_version(str(path), header.get("version"))
    if header.get("version") != 1:
        raise InvalidInput(Problem(f"{path}: header.version", "must be 1", _shown(header.get("version"))))
    for key in ("members", "classes"):
        names = header.get(key)
        if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
            raise InvalidInput(Problem(f"{path}: header.{key}", "must be a list of names", _shown(names)))
    return header


def _array_problems(path: str | Path, arrays: dict[str, np.ndarray[Any, Any]]) -> Iterator[Problem]:
    """Problems with arrays that are missing or of the wrong type."""
    lacking = [name for name in ("items", "labels", "splits", "answers") if name not in arrays]
    if lacking:
        yield Problem(
            str(path),
            f"is missing the arrays {', '.join(lacking)}",
            remedy="create them with coe.predict",
        )
    for name, kinds, rule in (
        ("labels", "iu", "must contain class indices (integers)"),
        ("answers", "iu", "must contain class indices (integers)"),
        ("probs", "f", "must contain probabilities (floating-point numbers)"),
        ("top", "iu", "must contain class indices (integers)"),
        ("tokens", "iu", "must contain token counts (integers)"),
    ):
        if name in arrays and arrays[name].dtype.kind not in kinds:
            yield Problem(f"{path}: {name}", rule, str(arrays[name].dtype))


def read_npz(path: str | Path) -> dict[str, np.ndarray[Any, Any]]:
    """Every array of an NPZ file; pickled arrays are refused."""
    path = Path(path)
    if not path.is_file():
        read_text(path)
    try:
        with path.open("rb") as file:
            if file.read(4) != b"PK\x03\x04":
                raise InvalidInput(Problem(str(path), "is not an NPZ file", remedy="check the file extension"))
            file.seek(0)
            with np.load(file, allow_pickle=False) as archive:
                return {name: archive[name] for name in archive.files}
    except InvalidInput:
        raise
    except Exception as error:  # NumPy, zipfile and zlib raise a dozen kinds, one for each way to damage a file
        remedy = "pickled arrays are not read" if "allow_pickle" in str(error) else "check that the file is complete"
        raise InvalidInput(Problem(str(path), "is not a readable NPZ file", str(error), remedy)) from None
