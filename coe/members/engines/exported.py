"""The engines that run an ONNX graph, and the export of a network to one."""

from __future__ import annotations

import sys
import threading
import warnings
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.devices.assignment import compute_threads, spare_threads
from coe.members.engines.base import Engine, Inputs, Outputs
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.in_torch import TorchEngine
from coe.members.images.torch_images import Crops

Arrays = Mapping[str, NDArray[Any]]


class HostEngine(Engine):
    """An engine that is a function of arrays, so that a pass has ended when it is launched.

    Attributes:
        original: The network that was exported, which computes the items that overflow in 16 bits.
    """

    def __init__(self, name: str, compute: Callable[[Arrays], NDArray[np.float32]], width: int | None = None) -> None:
        super().__init__(name)
        self.width = width
        self.original: TorchEngine | None = None
        self._compute = compute

    def _launch(self, inputs: Inputs, rows: int | None) -> Callable[[], Outputs]:
        values = self._compute(as_arrays(inputs))
        if self.original is None or self.original.dtype == torch.float32:
            return lambda: Outputs(values)

        outputs = self.original.without_overflows(HostInputs.of(inputs, rows), lambda: values)
        return lambda: outputs


def as_arrays(inputs: Inputs) -> Arrays:
    """Return inputs as arrays, with their images normalized."""
    return {name: value.as_array() if isinstance(value, Crops) else np.asarray(value) for name, value in inputs.items()}


def in_onnxruntime(graph: Path, member: str = "", *, tensorrt: bool = False) -> HostEngine:
    """A graph in ONNX Runtime, on the device that is placed."""
    from coe.members.devices.onnx_session import session_of

    return in_session(session_of(graph, member, tensorrt=tensorrt))


def in_session(session: Any) -> HostEngine:
    """Wrap a session, which gets the inputs that it declares, in their types. Its output is `logits`, or the first."""
    types = {one.name: one.type[len("tensor(") : -1] for one in session.get_inputs()}
    outputs = [one.name for one in session.get_outputs()]
    output = "logits" if "logits" in outputs else outputs[0]

    def run(inputs: Arrays) -> NDArray[np.float32]:
        if (ids := inputs.get("input_ids")) is not None:
            inputs = {"token_type_ids": np.zeros_like(ids), "position_ids": np.indices(ids.shape)[1], **inputs}
        fed = {
            name: inputs[name].astype("float32" if kind == "float" else kind, copy=False)
            for name, kind in types.items()
            if name in inputs  # the session names those that are missing
        }
        return np.asarray(session.run([output], fed)[0], dtype=np.float32)

    width = next((one.shape[-1] for one in session.get_inputs() if one.name == "input_ids"), None)
    return HostEngine("onnxruntime", run, width=width if isinstance(width, int) else None)


def in_openvino(graph: Path) -> HostEngine:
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

    def run(inputs: Arrays) -> NDArray[np.float32]:
        if not hasattr(per_thread, "request"):
            per_thread.request = model.create_infer_request()
        fed = {name: inputs[name] for name in names & set(inputs)}
        return np.asarray(per_thread.request.infer(fed, share_inputs=True)[0])

    return HostEngine("openvino", run)


def export(network: Any, inputs: Arrays, graph: Path) -> None:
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
