"""Runners: the interface of models, the known runners, and the fingerprint of a member's code and weights.

A runner turns a batch of items into probabilities over the pool's classes. `RUNNERS` maps the `runner` of a member to a factory;
a dotted path ``package.module:Class`` names one of your own, called as ``Class(member, pool, base_dir)``. Every runner that
`make_runner` returns is wrapped in `Checked`, so that a wrong shape or a NaN is reported for the member that caused it.
Decisions, pacing and timing are in other modules.
"""

from __future__ import annotations

import ast
import hashlib
import importlib
import importlib.util
import json
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.machinery import ModuleSpec
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.data.images import BadPicture, is_intact, made_up
from coe.data.records import are_records, as_numbers, blank_record
from coe.data.rounding import WHOLE_BELOW
from coe.errors import InvalidInput, Problem, Stale
from coe.members.hub.source import Source
from coe.members.own_modules import OwnModules
from coe.members.remote import forget, is_uri
from coe.members.remote import resolved as resolved
from coe.members.shorthand import REFUSED, refusal
from coe.members.threshold import Threshold, threshold_of
from coe.types import IntArray, Member, Pool, Probabilities, Tokens
from coe.utils.plugins import import_path, resolve

Batch = NDArray[Any]
CHUNK_BYTES = 2**20


@dataclass(frozen=True)
class BatchReply:
    """Answers to a batch, and the tokens that they are billed by.

    probs: (n, classes); a row of NaN is a missing vote, and a row of zeros an output that holds no answer.
    tokens: (n, k) token counts, in the order of `coe.cost.tokens.TokenUsage`: at least those of prompt and completion. None where
    tokens are not counted.
    unpriced: (n,) requests about each item that may have been billed without a token count; None for none.
    answers: (n,) the model's own answer for each row that holds one; None where these are the most probable classes.
    """

    probs: Probabilities
    tokens: Tokens | None = None
    unpriced: IntArray | None = None
    answers: IntArray | None = None


class Runner(ABC):
    """A model that can be loaded, queried and closed. `load` comes first; constructing a runner costs nothing.

    The four abstract methods are required. All else is optional, and has a default.
    """

    only_answers = False
    """True where its probabilities are certainties and a row of NaN is a missing vote, as of a language model."""
    features: tuple[str, ...] = ()
    """Names of the numbers that the loaded model takes, in their order; empty where it does not know them."""
    in_order: tuple[str, ...] = ()
    """The classes in the model's own order, where it knows them by that alone; empty for a model that has their names."""
    is_by_name = False
    """True where `in_order` comes from names beside the weights, which a person may have listed in a wrong order."""

    @abstractmethod
    def load(self) -> None:
        """Read weights and get ready to answer."""

    @abstractmethod
    def predict(self, batch: Batch) -> Probabilities:
        """Probabilities (n, classes) float32 of a batch (n, *input_shape)."""

    @abstractmethod
    def close(self) -> None:
        """Free the memory that `load` took."""

    @abstractmethod
    def memory_gib(self) -> float:
        """Accelerator memory that the loaded model needs."""

    def classify(self, batch: Batch) -> BatchReply:
        """The probabilities, with the model's own answers where they need not be the most probable classes, and its tokens."""
        return BatchReply(self.predict(batch))

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """The columns that a model's file says it was trained on, without loading it for prediction."""
        del member, base_dir
        return ()

    def further_classes(self) -> tuple[str, ...]:
        """The model's classes that the pool lacks, where they are known before `load`."""
        return ()

    def compare_with_pipeline(self, batch: Batch | None, names: Sequence[str]) -> str:
        """Compare the loaded model with its library's pipeline, on these items or made-up ones, and return the result in words.

        Raises `InvalidInput` where they differ.
        """
        del batch, names
        return ""

    @property
    def has_labels(self) -> bool:
        """False for a loaded model whose library gives only scores, so that it has no `library_answers`."""
        return True

    def library_answers(self, frame: Any) -> IntArray:
        """The class indices that the library's own `predict` gives for a DataFrame; for `coe.members.library_answers.RUNNERS`."""
        raise NotImplementedError

    def unsaid_options(self) -> Mapping[str, str | int]:
        """Options that the model's file cannot state, each with another value that it may have been trained with."""
        return {}

    def time_shares(self) -> tuple[float, float]:
        """`host_share` and `network_share` of `coe.cost.estimate.CoreTimes`, from the batches so far."""
        return 0.0, 1.0


class _Plugin(Runner):
    """A user's runner that has the required methods, and perhaps `classify` or `ask`, without inheriting from `Runner`."""

    def __init__(self, runner: Any) -> None:
        self._runner = runner
        self.only_answers = hasattr(runner, "ask")
        self._classify: Callable[[Batch], BatchReply] = (
            runner.ask if self.only_answers else getattr(runner, "classify", super().classify)
        )

    def load(self) -> None:
        self._runner.load()

    def predict(self, batch: Batch) -> Probabilities:
        return np.asarray(self._runner.predict(batch))

    def classify(self, batch: Batch) -> BatchReply:
        return self._classify(batch)

    def close(self) -> None:
        self._runner.close()

    def memory_gib(self) -> float:
        return float(self._runner.memory_gib())


Factory = Callable[[Member, Pool, Path], Runner]


RUNNERS: dict[str, str | Factory] = {
    "sklearn": "coe.members.runners.sklearn_runner:SklearnRunner",
    "lightgbm": "coe.members.runners.lightgbm_runner:LightGBMRunner",
    "xgboost": "coe.members.runners.xgboost_runner:XGBoostRunner",
    "catboost": "coe.members.runners.catboost_runner:CatBoostRunner",
    "onnx": "coe.members.runners.onnx_runner:OnnxRunner",
    "torch": "coe.members.runners.torch_runner:TorchRunner",
    "callable": "coe.members.runners.function_runner:CallableRunner",
    "transformers": "coe.members.runners.transformers_runner:TransformersRunner",
    "endpoint": "coe.members.runners.endpoint_runner:EndpointRunner",
    "openai": "coe.members.runners.openai_runner:OpenAIRunner",
    "table": "coe.members.runners.replay_runner:TableRunner",
}
"""Short name -> dotted path, imported when it is needed: most runners need a package of their own."""


READ_RECORDS = frozenset({"sklearn", "lightgbm", "xgboost", "catboost", "onnx", "callable"})
"""Runners that get rows of a table as records (`coe.data.records`), as those by dotted path do."""
READ_PICTURES = frozenset({"transformers", "callable"})
"""Runners that get pictures as files, as those by dotted path do."""


def blank_batch(pool: Pool, size: int) -> Batch:
    """A batch (size, *input_shape) of items without meaning: zeros, one word each, pictures, or records of typical values."""
    shape = (size, *pool.input_shape)
    if pool.is_picture:
        return np.full(shape, made_up(0))
    if pool.is_record:
        return np.full(shape, blank_record(pool.columns))
    return np.full(shape, "word") if pool.is_text else np.zeros(shape, dtype=np.float32)


def as_inputs(items: NDArray[Any], pool: Pool) -> Batch:
    """Items in the form that members get, whatever their source: float32, texts as NumPy's str, or records as its bytes.

    For a member that reads no records (`seen_by`), these are numbers or texts.

    `Checked` calls this for every batch, so a member gets the same type in service as in its certificate.
    """
    if pool.is_picture:
        return items
    if are_records(items):
        items = items.astype(np.bytes_, copy=False)
        return items if pool.is_record else np.char.decode(items, "utf-8") if pool.is_text else as_numbers(items)
    if pool.is_text:
        return items.astype(np.str_) if items.dtype.kind == "O" else items
    return items.astype(np.float32, copy=False)


def row_numbers(batch: Batch, rows: int, where: str) -> IntArray:
    """(n,) row numbers below `rows` from a batch (n, 1) of them. Raises `InvalidInput` for anything else.

    In float32 the last number is 16,777,215: a larger one may have been that of another row.
    """
    rows = min(rows, WHOLE_BELOW) if np.asarray(batch).dtype == np.float32 else rows
    numbers = np.asarray(batch, dtype=np.float64).reshape(len(batch), -1)
    if numbers.shape[1] != 1:
        rule = "takes one row number per item, so the pool's input_shape is [1]"
        raise InvalidInput(Problem(where, rule, f"a batch of shape {np.shape(batch)}"))
    column = numbers[:, 0]
    bad = ~(np.isfinite(column) & (column >= 0) & (column < rows) & (column == np.floor(column)))
    if bad.any():
        raise InvalidInput(Problem(where, f"row numbers must be whole and in 0..{rows - 1}", str(column[bad.argmax()])))
    return column.astype(np.int64)


def make_runner(member: Member, pool: Pool, base_dir: Path, *, requests: int | None = None) -> Checked:
    """The runner of a member, not yet loaded; its outputs are checked.

    `base_dir` is the folder of the pool file: weights are relative to it, and modules beside it can be imported.   requests: the
    most that a hosted model gets at once, unless its options say it.

    Raises `InvalidInput` for an unknown runner and for members that the runner refuses, `Stale` where the member's fingerprint is
    not the one that it must have.
    """
    make_importable(base_dir)
    check_unchanged(member, base_dir)
    if member.runner.lower() in REFUSED:
        raise refusal(member.runner, f"member '{member.name}'")
    if requests is not None:
        member = member.model_copy(update={"options": {"max_concurrency": requests} | member.options})
    named = resolve(member.runner, RUNNERS, "runner")
    factory: Factory = import_path(named, "runner") if isinstance(named, str) else named
    pool = seen_by(member, pool)
    return Checked(factory(member, pool, base_dir), member.name, pool, threshold_of(member, pool))


def seen_by(member: Member, pool: Pool) -> Pool:
    """The pool as a member sees it: where its runner reads no records, they are rows of numbers, or texts for a language model.

    Raises `InvalidInput` where they cannot be.
    """
    if pool.is_picture and member.runner not in READ_PICTURES and ":" not in member.runner:
        rule = (
            f"runner '{member.runner}' reads pixels of one size, and the pictures have several sizes or too many pixels"
        )
        remedy = (
            "call the model from a function: it gets a list of Pillow's images, to scale and cut as in the training"
        )
        raise InvalidInput(Problem(f"member '{member.name}'", rule, remedy=remedy))
    if not pool.is_record or member.runner in READ_RECORDS or ":" in member.runner:
        return pool
    if member.runner == "openai":
        return pool.model_copy(update={"input_dtype": "text", "columns": ()})
    if others := [column.name for column in pool.columns if column.type not in ("int64", "float64", "bool")]:
        rule = f"runner '{member.runner}' reads rows of numbers, and the data have others in {', '.join(others[:8])}"
        remedy = "save the model with the steps before it as a scikit-learn pipeline, or call it from a function"
        if member.runner == "transformers":
            rule = f"reads one text, and the data have the columns {', '.join(c.name for c in pool.columns[:8])}"
            remedy = "leave them that of the texts and that of the labels"
        raise InvalidInput(Problem(f"member '{member.name}'", rule, remedy=remedy))
    return pool.model_copy(update={"input_dtype": "float32", "input_shape": (len(pool.columns),), "columns": ()})


class Checked:
    """A runner that gets inputs of the pool's type, and whose outputs are checked against the interface.

    Raises `InvalidInput` naming the member for outputs that break it.
    """

    def __init__(self, runner: object, member: str, pool: Pool, threshold: Threshold | None = None) -> None:
        self._threshold = threshold
        self._member = member
        self._pool = pool
        self.inner = runner if isinstance(runner, Runner) else _Plugin(runner)
        """The runner inside, whose outputs are neither checked nor subject to the member's `threshold`."""

    def load(self) -> None:
        self.inner.load()

    @property
    def takes_numbers(self) -> bool:
        """True where it gets float32, whatever the items are."""
        return self._pool.input_dtype == "float32"

    def compare(self, batch: Batch | None = None, names: Sequence[str] = ()) -> str:
        """See `Runner.compare_with_pipeline`."""
        return self.inner.compare_with_pipeline(batch, names)

    def predict(self, batch: Batch) -> Probabilities:
        """The runner's probabilities, checked: shape (n, classes), finite, not negative, rows that sum to 1 within 0.001.

        A row of zeros abstains. With `only_answers`, a row of NaN is a missing vote.
        """
        return self.ask(batch).probs

    def ask(self, batch: Batch) -> BatchReply:
        """As `predict`, with the model's own answers, and the tokens of a runner that counts them."""
        batch = as_inputs(batch, self._pool)
        try:
            reply = self.inner.classify(batch)
        except BadPicture:
            reply = self._ask_intact(batch)
        outputs = np.asarray(reply.probs)
        problem = _output_problem(outputs, (len(batch), len(self._pool.classes)), self.inner.only_answers)
        if problem is not None:
            rule, found, remedy = problem
            raise InvalidInput(Problem(f"member '{self._member}'", rule, found, remedy))
        probs = outputs.astype(np.float32, copy=False)
        answers = reply.answers if self._threshold is None else self._threshold.answers(probs)
        if answers is not None:
            answers = self._own_answers(np.asarray(answers), probs)
        return BatchReply(probs, reply.tokens, reply.unpriced, answers)

    def _own_answers(self, answers: NDArray[Any], probs: Probabilities) -> IntArray | None:
        """The answers, checked; None where all are the most probable classes, so that they need not be sent."""
        if answers.shape == probs.shape[:1] and answers.dtype.kind in "iu":
            if (answers == probs.argmax(axis=1)).all():
                return None
            if answers.min() >= 0 and answers.max() < probs.shape[1]:
                return answers.astype(np.int64, copy=False)
        rule = f"must answer each item with a class index in 0..{probs.shape[1] - 1}"
        raise InvalidInput(Problem(f"member '{self._member}'", rule, str(answers)[:80]))

    def _ask_intact(self, batch: Batch) -> BatchReply:
        """Abstentions for pictures whose damage only decoding shows: a client's file must not count as a failure of the model."""
        intact = np.array([is_intact(content) for content in batch[:, 0]])
        probs = np.zeros((len(batch), len(self._pool.classes)), dtype=np.float32)
        if intact.any():
            probs[intact] = self.inner.classify(batch[intact]).probs
        return BatchReply(probs)

    def close(self) -> None:
        self.inner.close()

    def memory_gib(self) -> float:
        return self.inner.memory_gib()


def _output_problem(outputs: NDArray[Any], shape: tuple[int, int], may_be_missing: bool) -> tuple[str, str, str] | None:
    """Rule, value found and remedy, where outputs are not probabilities of that shape. may_be_missing: rows may be all NaN."""
    if outputs.shape != shape:
        return f"must return shape {shape}: items, classes", str(outputs.shape), "check the last layer and the pool"
    if outputs.dtype.kind != "f":
        return "must return floating point probabilities", str(outputs.dtype), "return float32"
    sums_to_one = np.abs(outputs.sum(axis=1, dtype=np.float64) - 1) <= 1e-3  # false for NaN and infinity
    if sums_to_one.all() and not (outputs < 0).any():  # the usual case, without the passes below
        return None
    silent = ~outputs.any(axis=1) | (np.isnan(outputs).all(axis=1) & may_be_missing)
    for rule, bad, remedy in (
        ("must not return NaN or infinity", ~np.isfinite(outputs).all(axis=1), "look at the inputs and the weights"),
        ("must not return negative probabilities", (outputs < 0).any(axis=1), "apply softmax"),
        ("must return rows that sum to 1 (within 0.001)", ~sums_to_one, "apply softmax"),
    ):
        bad = bad & ~silent
        if bad.any():
            row = int(bad.argmax())
            return rule, f"{outputs[row].tolist()[:4]}… in row {row} of {len(outputs)}", remedy
    return None


# --- Code and files of the user ---------------------------------------------------------------------------------------


_importable: list[str] = []
"""Folders that `make_importable` has added, the current one last."""


def make_importable(base_dir: Path) -> None:
    """Put a folder first on the import path, so that `models.py` beside the pool file is the one imported.

    Installed packages do not see the folder (`coe.members.own_modules`).
    Modules of a folder that was added before are unloaded if this folder has modules of the same name: two pools may each have
    their own `models.py` in one process.
    """
    if not base_dir.is_dir():
        raise InvalidInput(Problem(str(base_dir), "is not a folder here", remedy="it holds the pool file and its code"))
    folder = str(base_dir.resolve())
    if not isinstance(sys.path_importer_cache.get(folder), OwnModules):
        sys.path_importer_cache[folder] = OwnModules(folder)
    if sys.path[:1] == [folder]:
        return
    if folder in sys.path:
        sys.path.remove(folder)
    sys.path.insert(0, folder)
    importlib.invalidate_caches()
    earlier = [f for f in _importable if f != folder]
    own = {path.stem for path in base_dir.iterdir() if path.suffix == ".py" or path.is_dir()} if earlier else set()
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__file__", None)
        if file and name.partition(".")[0] in own and _is_in(file, earlier) and not _is_in(file, [folder]):
            del sys.modules[name]
    _importable[:] = [*earlier, folder]


def _is_in(file: str, folders: list[str]) -> bool:
    path = Path(file).resolve()
    return any(path.is_relative_to(folder) for folder in folders)


def imported(member: Member, base_dir: Path) -> Callable[..., Any]:
    """The factory or function that `member.model` names; `InvalidInput` where there is none."""
    if ":" not in member.model:
        found = f"'{member.model}'" if member.model else "nothing"
        rule = f"runner '{member.runner}' needs `model`, an import path like package.module:name"
        raise InvalidInput(Problem(f"member '{member.name}'", rule, found))
    make_importable(base_dir)
    return import_path(member.model, f"model of member '{member.name}'")


def fingerprint(member: Member, base_dir: Path) -> str:
    """SHA-256 of what affects a member's answers: runner, model, options, threshold, and the bytes of weights and source files.

    The source files are the module of `model`, that of a runner given by dotted path, and the modules of the folder that these
    import. The predictions that a table member replays count as its weights. Other files that a function reads are left out,
    unless the member names them as its weights.
    """
    make_importable(base_dir)
    threshold = [] if member.threshold is None else [member.threshold]
    facts = json.dumps([member.runner, member.model, member.options, *threshold], sort_keys=True, default=str)
    paths = _files(member, base_dir)
    try:
        states = [path.stat() for path in paths]
        key = facts, *((str(path), s.st_ino, s.st_size, s.st_mtime_ns) for path, s in zip(paths, states, strict=True))
        if key in _fingerprints:
            return _fingerprints[key]
        digest = hashlib.sha256(facts.encode())
        for path, state in zip(paths, states, strict=True):
            digest.update(str(state.st_size).encode() + b":")
            with path.open("rb") as file:
                while part := file.read(CHUNK_BYTES):
                    digest.update(part)
    except OSError as error:
        rule = f"{error.filename} cannot be read"
        raise InvalidInput(Problem(f"member '{member.name}'", rule, error.strerror or "")) from None
    if all(time.time() - state.st_mtime > SETTLED_S for state in states):
        _fingerprints[key] = digest.hexdigest()
    return digest.hexdigest()


_fingerprints: dict[tuple[object, ...], str] = {}
"""Fingerprints of files that this process has read: weights may be large, and every step needs them."""
SETTLED_S = 2.0
"""Age from which a file's time identifies its content: a newer file may be written again within the resolution of the clock."""


def check_unchanged(member: Member, base_dir: Path) -> None:
    """Raise `Stale` where code or weights are not those of the member's `sha256`, which plans take from the certified model."""
    if member.sha256 is None or fingerprint(member, base_dir) == member.sha256:
        return
    is_copy = member.weights is not None and is_uri(member.weights) and forget(member.weights)
    if is_copy and fingerprint(member, base_dir) == member.sha256:  # this node had an older copy
        return
    files = ", ".join(str(path) for path in _files(member, base_dir)) or "its options"
    remedy = "put back what was certified, or predict, certify and plan again with the model as it is now"
    rule = "code or weights have changed since the plan was made, so its accuracy is not known"
    raise Stale(Problem(f"member '{member.name}'", rule, files, remedy))


def weight_files(member: Member, base_dir: Path) -> list[Path]:
    """The weights: a file, all files of a folder, or an ONNX graph with the external data beside it (``model.onnx.data``)."""
    if not member.weights:
        return []
    return _files_at(resolved(member.weights, base_dir), member)


def _files_at(path: Path, member: Member) -> list[Path]:
    if path.is_dir():
        # What is hidden or compiled is not sent to a cluster. Stored fingerprints of hub models include it below the top level.
        depth = 1 if member.runner == "transformers" else None
        parts = {p: p.relative_to(path).parts[:depth] for p in sorted(path.rglob("*")) if p.is_file()}
        return [p for p, own in parts.items() if not any(n.startswith(".") or n == "__pycache__" for n in own)]
    is_graph = member.runner in ("onnx", "transformers")
    beside = [path.with_name(path.name + ending) for ending in (".data", "_data")] if is_graph else []
    return [path, *(p for p in beside if p.is_file())]


def _files(member: Member, base_dir: Path) -> list[Path]:
    """Weights, replayed predictions and source files of a member, in that order."""
    paths = weight_files(member, base_dir)
    if member.runner == "transformers":
        paths += [file for path in Source(member, base_dir).companions() for file in _files_at(path, member)]
    if member.runner == "table" and "predictions" in member.options:
        paths.append(resolved(str(member.options["predictions"]), base_dir))
    if member.runner == "openai" and member.options.get("items_file"):
        paths.append(resolved(str(member.options["items_file"]), base_dir))
    modules = [path.partition(":")[0] for path in (member.model, member.runner) if ":" in path]
    if member.runner == "sklearn":
        modules += [str(name).rpartition(".")[0] for name in member.options.get("trusted", ())]
    specs = [_spec(module, member) for module in modules]
    return paths + _with_imports([Path(s.origin) for s in specs if s.has_location and s.origin], base_dir.resolve())


def _with_imports(sources: list[Path], folder: Path) -> list[Path]:
    """Source files, and those in the folder that they import, directly or indirectly."""
    found = dict.fromkeys(sources)
    waiting = list(found)
    while waiting:
        source = waiting.pop(0)
        if source.suffix == ".py" and source.is_relative_to(folder):
            new = [path for path in _imports(source, folder) if path not in found]
            found.update(dict.fromkeys(new))
            waiting += dict.fromkeys(new)
    return list(found)


def _imports(source: Path, folder: Path) -> Iterator[Path]:
    """Files of the folder that a module imports anywhere in its code."""
    try:
        code = ast.parse(source.read_bytes())
    except (OSError, SyntaxError, ValueError):  # reported when the file is loaded
        return
    for node in ast.walk(code):
        if isinstance(node, ast.Import):
            names, start = [alias.name for alias in node.names], folder
        elif isinstance(node, ast.ImportFrom):
            names = [".".join(filter(None, (node.module, alias.name))) for alias in node.names]
            start = source.parents[node.level - 1] if node.level else folder
        else:
            continue
        for name in names:
            place = start
            for part in name.split("."):
                place = place / part
                yield from (path for path in (place.with_suffix(".py"), place / "__init__.py") if path.is_file())


def _spec(module: str, member: Member) -> ModuleSpec:
    try:
        spec = importlib.util.find_spec(module)
    except (ImportError, ValueError) as error:
        raise InvalidInput(Problem(f"member '{member.name}'", f"module {module} cannot be found", str(error))) from None
    if spec is None:
        remedy = "is it beside the pool file, or installed?"
        raise InvalidInput(Problem(f"member '{member.name}'", f"module {module} cannot be found", remedy=remedy))
    return spec
