"""Engines that run a network, and the choice of the fastest whose outputs equal those of torch.

The choice is measured once for a model and a machine, and kept in the user's cache with the exported graph. On a CPU all run on
one thread, so that a replica uses no more than its share.
"""

from __future__ import annotations

import hashlib
import json
import logging
import shutil
import sys
import threading
import time
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.errors import CoeError, Unavailable
from coe.io.storage import files
from coe.io.storage.user_folders import cache_path
from coe.members.devices.assignment import compute_threads, spare_threads
from coe.members.devices.float16_on_cpu import evaluation_mode
from coe.members.devices.local_hardware import cpu_name
from coe.members.hub.source import in_a_line
from coe.members.remote import locked
from coe.utils.release import release_id

log = logging.getLogger("coe.member")

Inputs = Mapping[str, NDArray[Any]]
Run = Callable[[Inputs], NDArray[np.float32]]

NAMES = {
    "torch": "torch",
    "onnxruntime": "ONNX Runtime",
    "tensorrt": "TensorRT",
    "openvino": "OpenVINO",
    "compile": "torch.compile",
}
IN_ONNXRUNTIME = ("onnxruntime", "tensorrt")
EXPORTED_BYTES = range(2**22, 2**31)
"""Sizes of networks for which other engines are tried: a smaller one costs next to nothing, a larger one fits no ONNX file."""
KEPT_S = 30 * 86_400
"""Seconds after which an unused graph is removed."""
ROUNDS = 3


@dataclass(frozen=True)
class Engine:
    """A network that is ready to run."""

    name: str
    run: Run
    speedup: float = 1.0
    """Its speed over that of torch on this machine."""
    width: int | None = None
    """Tokens of every text, for a graph that takes no other length."""


class Network(torch.nn.Module):  # type: ignore[misc]
    """A model as a module from named tensors to one tensor, which every engine can run."""

    def __init__(self, model: Any, call: Callable[[Any, dict[str, Any]], Any]) -> None:
        super().__init__()
        self.model, self._call = model, call
        self.eval()

    def forward(self, inputs: dict[str, Any]) -> Any:
        return self._call(self.model, inputs)


def tolerance(dtype: Any) -> float:
    """The difference of outputs that rounding explains."""
    return 1e-4 if dtype == torch.float32 else 0.03


def are_equal(found: NDArray[Any], expected: NDArray[Any], within: float = 1e-4) -> bool:
    """True for outputs that differ by rounding alone."""
    return found.shape == expected.shape and bool(abs(found - expected).max() <= within * abs(expected).max(initial=1))


def in_torch(network: Any, *, compiled: bool = False) -> Engine:
    """A module from named tensors to one, on the device of its weights."""
    weight = next(network.parameters())
    call = torch.compile(network, dynamic=True) if compiled else network
    name = "compile" if compiled else "torch"
    mode = evaluation_mode(weight.device.type, weight.dtype, name)

    def to_device(values: Any) -> Any:
        tensor = torch.from_numpy(values) if isinstance(values, np.ndarray) else values
        return tensor.to(weight.device, weight.dtype if tensor.is_floating_point() else None)

    def run(inputs: Inputs) -> NDArray[np.float32]:
        with torch.inference_mode(), mode():
            tensors = {name: to_device(values) for name, values in inputs.items()}
            return np.asarray(call(tensors).float().cpu().numpy())

    return Engine(name, run)


def in_onnxruntime(graph: Path, member: str = "", *, tensorrt: bool = False) -> Engine:
    """A graph in ONNX Runtime, on the device that is placed."""
    from coe.members.devices.onnx_session import session_of

    return in_session(session_of(graph, member, tensorrt=tensorrt))


def in_session(session: Any) -> Engine:
    """A session of ONNX Runtime. It gets the inputs that it declares, in their types; its output is `logits`, or the first."""
    types = {one.name: one.type[len("tensor(") : -1] for one in session.get_inputs()}
    outputs = [one.name for one in session.get_outputs()]
    output = "logits" if "logits" in outputs else outputs[0]

    def run(inputs: Inputs) -> NDArray[np.float32]:
        if (ids := inputs.get("input_ids")) is not None:
            inputs = {"token_type_ids": np.zeros_like(ids), "position_ids": np.indices(ids.shape)[1], **inputs}
        fed = {
            name: inputs[name].astype("float32" if kind == "float" else kind, copy=False)
            for name, kind in types.items()
            if name in inputs  # the session names those that are missing
        }
        return np.asarray(session.run([output], fed)[0], dtype=np.float32)

    width = next((one.shape[-1] for one in session.get_inputs() if one.name == "input_ids"), None)
    return Engine("onnxruntime", run, width=width if isinstance(width, int) else None)


def in_openvino(graph: Path) -> Engine:
    """An exported graph in OpenVINO, which by itself would compute in bfloat16 on some processors."""
    sys.modules.setdefault("openvino_telemetry", None)  # type: ignore[arg-type]  # else its import reports usage
    import openvino

    settings = {
        "INFERENCE_NUM_THREADS": max(compute_threads(), spare_threads()),
        "NUM_STREAMS": spare_threads(),  # each has one thread, and runs one call at a time
        "INFERENCE_PRECISION_HINT": "f32",
        "ENABLE_CPU_PINNING": False,
    }
    model = openvino.Core().compile_model(graph, "CPU", settings)
    names = {name for one in model.inputs for name in one.names}
    per_thread = threading.local()

    def run(inputs: Inputs) -> NDArray[np.float32]:
        if not hasattr(per_thread, "request"):
            per_thread.request = model.create_infer_request()
        fed = {name: inputs[name] for name in names & set(inputs)}
        return np.asarray(per_thread.request.infer(fed, share_inputs=True)[0])

    return Engine("openvino", run)


OF_GRAPHS = ("onnxruntime", "openvino", "tensorrt")


def _of_graph(name: str, graph: Path, member: str) -> Engine:
    return in_openvino(graph) if name == "openvino" else in_onnxruntime(graph, member, tensorrt=name == "tensorrt")


def size_bytes(network: Any) -> int:
    """The memory of a module's weights and buffers."""
    return sum(tensor.nbytes for tensor in (*network.parameters(), *network.buffers()))


def chosen(network: Any, wanted: str, fingerprint: str, probes: Sequence[Inputs], member: str = "") -> Engine:
    """The engine that is wanted, or a CPU's fastest in float32. Raises `ValueError` where one that is named cannot be used.

    probes: inputs of several shapes, on which outputs must be equal. The first is traced, and all but the last are timed.
    """
    plain = in_torch(network, compiled=wanted == "compile")
    weight = next(network.parameters())
    if wanted in ("torch", "compile") or weight.device.type != "cpu":
        return plain
    if wanted != "fastest":
        return _kept(network, [wanted], fingerprint, probes, member)
    others = [name for name in ("onnxruntime", "openvino") if find_spec(name) and find_spec("onnx")]
    if not others or weight.dtype != torch.float32 or size_bytes(network) not in EXPORTED_BYTES:
        return plain
    try:
        return _kept(network, ["torch", *others], fingerprint, probes, member)
    except (OSError, CoeError) as error:
        log.warning(
            "the model runs in torch, possibly slower than planned, because its exported graph cannot be saved: %s",
            error,
        )
        return plain


def _kept(network: Any, names: Sequence[str], fingerprint: str, probes: Sequence[Inputs], member: str) -> Engine:
    """The fastest of these engines, as it was measured on this machine before, or is now."""
    versions = [_version(name) for name in ("torch", "transformers", "timm", "peft", "onnx", *names)]
    key = json.dumps([fingerprint, release_id(), cpu_name(), names, versions])
    folder = cache_path("engines") / hashlib.sha256(key.encode()).hexdigest()[:20]
    graph, note = folder / "model.onnx", folder / "choice.json"

    def as_noted() -> Engine:
        name, speedup = json.loads(note.read_bytes())
        note.touch()
        return in_torch(network) if name == "torch" else Engine(name, _of_graph(name, graph, member).run, speedup)

    with locked(note):
        with suppress(Exception):  # not measured yet, or damaged
            return as_noted()
        _remove_unused(folder)
        seconds, failure = _race(network, graph, names, probes, member)
        best = min((name for name in names if name in seconds), key=seconds.__getitem__, default=None)
        if best not in OF_GRAPHS:
            graph.unlink(missing_ok=True)
        if best is None:
            raise ValueError(failure)
        files.write_text(note, json.dumps([best, seconds["torch"] / seconds[best]]))
        return as_noted()


def _race(
    network: Any, graph: Path, names: Sequence[str], probes: Sequence[Inputs], member: str
) -> tuple[dict[str, float], str]:
    """Processor seconds of torch and of each engine with equal outputs, and the reason why the last other one failed."""
    runs, failure = {"torch": in_torch(network).run}, "its outputs differ from those of torch"
    expected = [runs["torch"](inputs) for inputs in probes]
    within = tolerance(next(network.parameters()).dtype)
    graph.unlink(missing_ok=True)
    for name in (name for name in names if name in OF_GRAPHS):
        try:
            if not graph.exists():
                export(network, probes[0], graph)
            run = _of_graph(name, graph, member).run
            if all(are_equal(run(inputs), outputs, within) for inputs, outputs in zip(probes, expected, strict=True)):
                runs[name] = run
        except OSError, Unavailable:
            raise
        except Exception as error:  # an operation that the exporter or the engine lacks
            failure = in_a_line(error)
    seconds = dict.fromkeys(runs, np.inf)
    for name, run in ROUNDS * list(runs.items()):
        started = time.process_time()
        for inputs in probes[:-1]:
            run(inputs)
        seconds[name] = min(seconds[name], max(1e-9, time.process_time() - started))
    return seconds, failure


def export(network: Any, inputs: Inputs, graph: Path) -> None:
    """Trace a network into an ONNX file that takes any number of items and tokens."""
    dtype = next(network.parameters()).dtype
    tensors = {name: torch.from_numpy(a).to(dtype=dtype if a.dtype.kind == "f" else None) for name, a in inputs.items()}
    axes = {name: {0: "items", 1: "tokens"} if array.ndim == 2 else {0: "items"} for name, array in inputs.items()}
    with warnings.catch_warnings(action="ignore"), torch.no_grad():  # about fixed branches, which the probes look for
        torch.onnx.export(
            network,
            (tensors, {}),
            str(graph),
            input_names=list(inputs),
            dynamic_axes=axes,
            opset_version=17,
            dynamo=False,
        )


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
