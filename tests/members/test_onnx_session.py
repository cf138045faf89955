"""What ONNX Runtime is given for a GPU, and how its errors are read."""

import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from coe.errors import InvalidInput, Problem
from coe.members.devices import onnx_session
from coe.members.devices.assignment import Device, is_out_of_memory, placed_on


def test_out_of_memory_is_recognized_behind_a_shortened_message():
    cause = RuntimeError(f"{'/transformer/layer.0' * 20}: Available memory of 0 is smaller than requested bytes of 8")
    shortened = InvalidInput(Problem("model 'net'", "the graph failed", str(cause)[:300]))
    assert not is_out_of_memory(shortened)

    shortened.__cause__ = cause

    assert is_out_of_memory(shortened)


@pytest.fixture
def tensorrt_package(tmp_path, monkeypatch):
    (tmp_path / "tensorrt.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop("tensorrt", None)


@pytest.mark.usefixtures("tensorrt_package")
def test_tensorrt_is_loaded_before_the_session_and_limited_to_the_share(tmp_path, monkeypatch):
    def make_session(_graph, _options, providers, **_):
        assert "tensorrt" in sys.modules
        return SimpleNamespace(get_providers=lambda: [onnx_session.TENSORRT], first_provider=providers[0])

    monkeypatch.setattr(onnx_session.ort, "InferenceSession", make_session)
    monkeypatch.setattr(onnx_session.ort, "get_available_providers", lambda: [onnx_session.TENSORRT, onnx_session.CUDA])
    monkeypatch.setattr(onnx_session.ort, "preload_dlls", lambda: None)
    device = Device("T4", 0.5, 16)

    with placed_on(device):
        session = onnx_session.session_of(tmp_path / "net.onnx", tensorrt=True)

    assert session.first_provider == (onnx_session.TENSORRT, {"trt_max_workspace_size": str(device.limit_bytes)})


@pytest.fixture
def open_with_tensorrt(tmp_path, monkeypatch):
    """A function that opens net.onnx in a stand-in for ONNX Runtime, whose `run` fails with the given message."""

    def fail(message):
        raise RuntimeError(message)

    def make_session(_graph, _options, providers, **_):
        options = providers[0][1]
        assert options["trt_engine_cache_enable"] == "True"
        folder = Path(options["trt_engine_cache_path"])
        return SimpleNamespace(get_providers=lambda: [onnx_session.TENSORRT], folder=folder, run=fail)

    def open_session(weights=b"first", version="10.9", gpu="T4"):
        (tmp_path / "net.onnx.data").write_bytes(weights)
        monkeypatch.setitem(sys.modules, "tensorrt", SimpleNamespace(__version__=version))
        with placed_on(Device(gpu)):
            return onnx_session.session_of(tmp_path / "net.onnx", tensorrt=True)

    (tmp_path / "net.onnx").write_bytes(b"graph")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(onnx_session.ort, "InferenceSession", make_session)
    monkeypatch.setattr(onnx_session.ort, "get_available_providers", lambda: [onnx_session.TENSORRT, onnx_session.CUDA])
    monkeypatch.setattr(onnx_session.ort, "preload_dlls", lambda: None)
    return open_session


def test_engines_are_reused_only_for_the_same_weights_library_and_gpu(open_with_tensorrt):
    folder = open_with_tensorrt().folder

    assert open_with_tensorrt().folder == folder
    for change in ({"weights": b"second"}, {"version": "10.10"}, {"gpu": "L4"}):
        assert open_with_tensorrt(**change).folder != folder


def test_sessions_that_run_at_once_do_not_share_engines(open_with_tensorrt):
    first = open_with_tensorrt()

    assert open_with_tensorrt().folder != first.folder


@pytest.mark.parametrize(
    ("message", "is_kept"), [("TensorRT EP could not deserialize engine from cache", False), ("out of memory", True)]
)
def test_only_an_unreadable_engine_is_deleted(open_with_tensorrt, message, is_kept):
    session = open_with_tensorrt()
    engine = session.folder / "graph_sm75.engine"
    engine.touch()

    with pytest.raises(RuntimeError, match=message):
        session.run(message)

    assert engine.exists() == is_kept


@pytest.mark.slow
def test_full_range_int8_weights_do_not_saturate(tmp_path):
    """By default, an x86 CPU without VNNI adds pairs of these products in 16 bits."""
    from onnx import TensorProto, helper, numpy_helper

    weights = np.full((64, 16), 127, dtype=np.int8)
    inputs = np.full((4, 64), 255, dtype=np.uint8)
    constants = {"weights": weights, "x_zero": np.array(0, np.uint8), "weights_zero": np.array(0, np.int8)}
    graph = helper.make_graph(
        [helper.make_node("MatMulInteger", ["x", *constants], ["y"])],
        "product",
        [helper.make_tensor_value_info("x", TensorProto.UINT8, inputs.shape)],
        [helper.make_tensor_value_info("y", TensorProto.INT32, None)],
        [numpy_helper.from_array(value, name) for name, value in constants.items()],
    )
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)
    (tmp_path / "net.onnx").write_bytes(model.SerializeToString())

    (outputs,) = onnx_session.session_of(tmp_path / "net.onnx").run(None, {"x": inputs})

    np.testing.assert_array_equal(outputs, inputs.astype(int) @ weights.astype(int))
