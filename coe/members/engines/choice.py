"""Chooses a network's engine: the one that is named, or on a CPU the fastest whose outputs equal those of torch.

The choice is measured once for a model and a machine, and kept in the user's cache with the exported graph. On a CPU
all run on one thread, so that a replica uses no more than its share.
"""

from __future__ import annotations

import hashlib
import json
import logging
import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import torch

from coe.errors import CoeError, Unavailable
from coe.io.storage import files
from coe.io.storage.user_folders import cache_path
from coe.members.devices.local_hardware import cpu_name
from coe.members.engines.base import Engine, Inputs, are_equal, size_bytes, tolerance
from coe.members.engines.exported import HostEngine, as_arrays, export, in_onnxruntime, in_openvino
from coe.members.engines.in_torch import in_torch
from coe.members.engines.packed import PACKED
from coe.members.hub.source import in_a_line
from coe.members.remote import locked
from coe.utils.release import release_id
from coe.utils.timing import time_in_turns

log = logging.getLogger("coe.member")

OF_GRAPHS = ("onnxruntime", "openvino", "tensorrt")
EXPORTED_BYTES = range(2**22, 2**31)
"""The sizes for which other engines are tried. A smaller network is cheap, and a larger one fits no ONNX file."""
KEPT_S = 30 * 86_400
"""Seconds after which an unused graph is removed."""
ROUNDS = 3


def _of_graph(name: str, graph: Path, member: str) -> HostEngine:
    return in_openvino(graph) if name == "openvino" else in_onnxruntime(graph, member, tensorrt=name == "tensorrt")


def chosen_engine(
    network: Any,
    wanted: str,
    fingerprint: str,
    probes: Sequence[Inputs],
    member: str = "",
    packed: Callable[[], Engine] | None = None,
) -> Engine:
    """Return the engine that is wanted, or a CPU's fastest in float32.

    The `probes` are inputs of several shapes, on which outputs must be equal. The first is traced, and all but the last
    are timed. For a network that can join its texts, `packed` makes that engine.

    Raises:
        ValueError: An engine that is named cannot be used.
    """
    plain = in_torch(network, "compile" if wanted == "compile" else "torch")
    weight = next(network.parameters())
    if wanted in ("torch", "compile") or weight.device.type != "cpu":
        return plain
    if wanted != "fastest":
        return _kept(network, [wanted], fingerprint, probes, member)

    others = [name for name in ("onnxruntime", "openvino") if find_spec(name) and find_spec("onnx")]
    if packed is not None:
        others.append(PACKED)
    if not others or weight.dtype != torch.float32 or size_bytes(network) not in EXPORTED_BYTES:
        return plain
    try:
        return _kept(network, ["torch", *others], fingerprint, probes, member, packed)
    except (OSError, CoeError) as error:
        log.warning(
            "the model runs in torch, possibly slower than planned, because its exported graph cannot be saved: %s",
            error,
        )
        return plain


def _kept(
    network: Any,
    names: Sequence[str],
    fingerprint: str,
    probes: Sequence[Inputs],
    member: str,
    packed: Callable[[], Engine] | None = None,
) -> Engine:
    """The fastest of these engines, as it was measured on this machine before, or is now."""
    versions = [_version(name) for name in ("torch", "transformers", "timm", "peft", "onnx", *names)]
    key = json.dumps([fingerprint, release_id(), cpu_name(), names, versions])
    folder = cache_path("engines") / hashlib.sha256(key.encode()).hexdigest()[:20]
    graph, note = folder / "model.onnx", folder / "choice.json"

    def build(name: str) -> Engine:
        if name == "torch":
            return in_torch(network)
        if name == PACKED and packed is not None:
            return packed()

        engine = _of_graph(name, graph, member)
        engine.name = name
        engine.original = in_torch(network)
        return engine

    def export_and_build(name: str) -> Engine:
        if name in OF_GRAPHS and not graph.exists():
            export(network, as_arrays(probes[0]), graph)
        return build(name)

    def as_noted() -> Engine:
        name, speedup = json.loads(note.read_bytes())
        note.touch()

        engine = build(name)
        engine.speedup = speedup
        return engine

    with locked(note):
        with suppress(Exception):  # not measured yet, or damaged
            return as_noted()
        _remove_unused(folder)
        graph.unlink(missing_ok=True)
        seconds, failure = _race(network, names, export_and_build, probes)
        best = min((name for name in names if name in seconds), key=seconds.__getitem__, default=None)
        if best not in OF_GRAPHS:
            graph.unlink(missing_ok=True)
        if best is None:
            raise ValueError(failure)
        files.write_text(note, json.dumps([best, seconds["torch"] / seconds[best]]))
        return as_noted()


def _race(
    network: Any, names: Sequence[str], build: Callable[[str], Engine], probes: Sequence[Inputs]
) -> tuple[dict[str, float], str]:
    """Return the CPU seconds of torch and of each engine with equal outputs, and why the last other one failed."""
    runs, failure = {"torch": in_torch(network).run}, "its outputs differ from those of torch"
    expected = [runs["torch"](inputs) for inputs in probes]
    within = tolerance(next(network.parameters()).dtype)
    for name in (name for name in names if name != "torch"):
        try:
            run = build(name).run
            if all(are_equal(run(inputs), outputs, within) for inputs, outputs in zip(probes, expected, strict=True)):
                runs[name] = run
        except OSError, Unavailable:
            raise
        except Exception as error:  # an operation that the exporter or the engine lacks
            failure = in_a_line(error)

    def run_probes(name: str) -> None:
        for inputs in probes[:-1]:
            runs[name](inputs)

    seconds = time_in_turns([partial(run_probes, name) for name in runs], ROUNDS, time.process_time)
    return dict(zip(runs, seconds.min(axis=0).tolist(), strict=True)), failure


def _remove_unused(own: Path) -> None:
    for note in own.parent.glob("*/choice.json"):
        with suppress(OSError):
            if note.parent != own and time.time() - note.stat().st_mtime > KEPT_S:
                shutil.rmtree(note.parent)


def _version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return ""
