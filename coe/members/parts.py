"""What a model consists of: its files, its modules, its settings and its packages.

This is the only such list. The fingerprint (`coe.members.code`), uploads, the nodes' image and the search for private
content all read it, so a deployment has everything that was certified.
"""

from __future__ import annotations

import ast
import mmap
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from coe.errors import CoeError
from coe.members.hub.source import Source
from coe.members.remote import is_uri, resolved
from coe.types import Member, Pool

EXTERNAL_DATA_ENDINGS = (".data", "_data")
"""What exporters append to the name of an ONNX graph for the file with its weights."""
_EXTERNAL_LOCATION = re.compile(rb"\x0a\x08location\x12([\x80-\xff]?[\x01-\x7f])")
"""The start of a tensor's `location` entry in an ONNX graph, up to the length of the file's name."""


@dataclass(frozen=True)
class ModelParts:
    """The parts of one model. Nothing is imported, but `weights` and `files` download what is behind a URI.

    Stored fingerprints depend on the order of `files` and `modules`.

    Attributes:
        member: The model's entry.
        folder: The folder that its paths are relative to.
    """

    member: Member
    folder: Path

    @property
    def weights(self) -> list[Path]:
        """The files that `weight_names` stand for."""
        return self._with_external_data(self._files_at(weight_names(self.member)))

    @property
    def files(self) -> list[Path]:
        """The files other than code that decide its answers."""
        return self._with_external_data(self.files_by_name)

    @property
    def files_by_name(self) -> list[Path]:
        """The `files` that can be found without reading an ONNX graph."""
        return [*self._files_at(weight_names(self.member)), *self._companions(), *self._files_at(self._input_names)]

    @property
    def modules(self) -> list[str]:
        """The modules that its entry names."""
        member = self.member
        import_paths = (member.model, member.runner, member.preprocess or "")

        modules = [path.partition(":")[0] for path in import_paths if ":" in path]
        if member.runner == "sklearn":
            modules += [str(name).rpartition(".")[0] for name in member.options.get("trusted", ())]
        if member.runner in ("sklearn", "torch", "callable") and not member.model:
            modules += map(str, member.options.get("modules", ()))
        return modules

    @property
    def settings(self) -> dict[str, Any]:
        """The fields of its entry that its code receives. They may name further files, which only that code knows."""
        return self.member.model_dump(include={"runner", "model", "weights", "options", "preprocess"})

    def files_in_folder(self) -> set[Path]:
        """Return the relative paths of the files and code that a node needs from the folder. Nothing is downloaded."""
        names = [name for name in (*weight_names(self.member), *self._input_names) if not is_uri(name)]
        paths = self._files_at(names)

        if self.member.weights in names:
            with suppress(CoeError):  # the fingerprint reports a broken model
                paths += self._companions()

        paths = self._with_external_data(paths)

        folder = self.folder.absolute()
        paths += with_imports([path for name in self.modules for path in module_files(name, folder)], folder)

        relative = {Path(os.path.relpath(path, folder)) for path in paths}
        return {path for path in relative if ".." not in path.parts}

    def files_to_upload(self) -> list[str]:
        """Return the files that a node looks for relative to its copy of the folder, even if they are outside it."""
        head = self.member.options.get("head") if self.member.traits.loads_hub_model else None
        names = [*weight_names(self.member), *self._input_names, head]

        paths = self._with_external_data(self._files_at(name for name in names if name and is_relative(name)))
        return [os.path.relpath(path, self.folder) for path in paths]

    @property
    def _input_names(self) -> list[str]:
        """The files that its options name: replayed predictions, a server's files, and the texts of a chat model."""
        options, traits = self.member.options, self.member.traits
        if traits.is_recording and "predictions" in options:
            return [str(options["predictions"])]

        names = list(options.get("files", ())) if traits.is_server else []
        if traits.is_chat and options.get("items_file"):
            names.append(options["items_file"])
        return list(map(str, names))

    def _companions(self) -> list[Path]:
        """Return the files of a Hugging Face model's head, base model and tokenizer, unless they are in its folder."""
        places = Source(self.member, self.folder).companions() if self.member.traits.loads_hub_model else []
        return [path for place in places for path in self._files_of(place)]

    def _files_at(self, names: Iterable[str]) -> list[Path]:
        return [path for name in names for path in self._files_of(resolved(name, self.folder))]

    def _with_external_data(self, paths: list[Path]) -> list[Path]:
        """Return some files, and then any others in which the ONNX graphs among them keep their tensors."""
        graphs = (
            paths[:1] if self.member.traits.loads_onnx_graph else [path for path in paths if path.suffix == ".onnx"]
        )
        external = {data for graph in graphs for data in _external_data(graph)}
        return [*paths, *sorted(external.difference(paths))]

    def _files_of(self, place: Path) -> list[Path]:
        """Return the visible files of a folder, or a file with the external data beside it."""
        traits = self.member.traits
        if place.is_dir():
            # Stored fingerprints of Hugging Face models include hidden files below the top level.
            depth = 1 if traits.loads_hub_model else None
            paths = filter(Path.is_file, sorted(place.rglob("*")))
            return [path for path in paths if not any(map(_is_hidden, path.relative_to(place).parts[:depth]))]

        endings = EXTERNAL_DATA_ENDINGS if traits.loads_onnx_graph or traits.loads_hub_model else ()
        return [place, *filter(Path.is_file, (place.with_name(place.name + ending) for ending in endings))]


def weight_names(member: Member) -> list[str]:
    """Return a member's `weights`, with the files of the option ``then`` and of a pickled `preprocess`."""
    if member.traits.is_deployment:
        named = (member.options.get("bound"), None if member.model else member.options.get("call"))
        return [str(name) for name in named if name is not None]

    pieces = member.options.get("then", ()) if member.runner == "sklearn" else ()
    if member.preprocess is not None and ":" not in member.preprocess:
        pieces = (member.preprocess,)
    return [member.weights, *map(str, pieces)] if member.weights else []


def package_extras(member: Member, pool: Pool) -> set[str]:
    """Return the extras of `coe` with which a model runs on other machines as it was certified and timed here."""
    is_from_hub = member.traits.loads_hub_model
    may_use_openvino = member.options.get("engine", "fastest") in ("fastest", "openvino")
    wanted = {
        "onnx": member.engine in ("onnxruntime", "tensorrt"),
        "embeddings": is_from_hub and "head" in member.options,
        "timm": is_from_hub and not pool.is_text and find_spec("timm"),
        "openvino": is_from_hub and may_use_openvino and find_spec("openvino"),
    }

    extras = {extra for extra, is_wanted in wanted.items() if is_wanted}
    return extras if member.traits.extra is None else {member.traits.extra, *extras}


def is_relative(name: str) -> bool:
    """Return whether a path in `coe.yaml` is relative to the project, unlike a URI or an absolute path."""
    return not is_uri(name) and not Path(name).expanduser().is_absolute()


def _is_hidden(name: str) -> bool:
    return name.startswith(".") or name == "__pycache__"


def _external_data(graph: Path) -> list[Path]:
    """Return the files in which an ONNX graph says that its tensors are. This needs no ONNX library."""
    try:
        state = graph.stat()
        names = _external_names(graph, (state.st_ino, state.st_size, state.st_mtime_ns))
    except OSError, ValueError:  # a missing or empty graph is reported when it is loaded
        return []
    return list(filter(os.path.isfile, (graph.parent / name for name in names)))


@lru_cache(maxsize=256)
def _external_names(graph: Path, _state: tuple[int, int, int]) -> frozenset[str]:
    """Search one version of a graph, which may be large, and whose fingerprint is needed often."""
    names = set()
    with graph.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        for entry in _EXTERNAL_LOCATION.finditer(content):
            length = sum((byte & 0x7F) << 7 * place for place, byte in enumerate(entry[1]))
            names.add(os.fsdecode(content[entry.end() : entry.end() + length]))
    return frozenset(names)


# --- Source files -----------------------------------------------------------------------------------------------------


def module_files(name: str, folder: Path) -> Iterator[Path]:
    """Yield the source files that a folder has for a dotted name: those of a module and of its packages."""
    place = folder
    for part in name.split("."):
        place = place / part
        yield from filter(os.path.isfile, (Path(f"{place}.py"), place / "__init__.py"))


def with_imports(sources: list[Path], folder: Path) -> list[Path]:
    """Return some source files, and those in the folder that they import, directly or indirectly."""
    found = dict.fromkeys(sources)
    waiting = list(found)
    while waiting:
        source = waiting.pop(0)
        if source.suffix == ".py" and source.is_relative_to(folder):
            new = [path for path in imported_files(source, folder) if path not in found]
            found.update(dict.fromkeys(new))
            waiting += dict.fromkeys(new)
    return list(found)


def imported_files(source: Path, folder: Path) -> Iterator[Path]:
    """Yield the folder's files that a module imports anywhere in its code. A checkout of coe counts as installed."""
    try:
        statements = _import_statements(source.read_bytes())
    except OSError, SyntaxError, ValueError:  # reported when the file is loaded
        return

    for node in statements:
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
            start = folder
        else:
            names = [".".join(filter(None, (node.module, alias.name))) for alias in node.names]
            start = source.absolute().parents[node.level - 1] if node.level else folder

        for name in names:
            if start != folder or name.partition(".")[0] != "coe":
                yield from module_files(name, start)


@lru_cache(maxsize=4096)
def _import_statements(code: bytes) -> tuple[ast.Import | ast.ImportFrom, ...]:
    """Return the imports anywhere in a module. Many models may share one, and each needs its fingerprint often."""
    tree = ast.parse(code)
    return tuple(node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom))
