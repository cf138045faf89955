"""The fitness test's verdicts, and their effect on plans. Each is compared with a real GPU, or else the stand-in."""

import json
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
import torch
from onnxruntime.quantization import quantize_dynamic

import coe
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from coe.members.devices.assignment import CPU
from coe.members.devices.fitness import RUNS, graph_fitness
from coe.members.profiling.estimate import gpu_fitness
from coe.members.shorthand import member_from
from coe.serving.model_loading import loaded_on
from coe.types import Member, Pool
from tests.gpu.gpu_case import graph, project
from tests.gpu.networks import MIXING_DEVICES, ORDINARY, build
from tests.gpu.test_gpu_projects import _quick  # noqa: F401
from tests.gpu.test_runners_on_a_gpu import IS_REAL, WHOLE, gpu  # noqa: F401
from tests.support import torchscript

# torch has deprecated the formats in which users' models are saved.
pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

X = np.random.default_rng(0).normal(size=(6, 8)).astype(np.float32)


def model_of(name, folder, form="module"):
    """Return the member, its pool and its folder."""
    example = (torch.tensor(X),)
    if form == "module":
        member = Member(name="net", model="tests.gpu.networks:build", options={"name": name})
    elif form == "trace":
        torchscript.trace(build(name), example, check_trace=False).save(folder / "net.pt")
        member = Member(name="net", weights="net.pt", options={"pickle": True})
    else:
        path = folder / "net.onnx"
        torch.onnx.export(build(name), example, path, input_names=["x"], dynamic_axes={"x": [0]}, dynamo=False)
        member = member_from("net", path.name, folder)
    return member, Pool(classes=("no", "yes"), input_shape=(8,), members=(member,)), folder


def runs_on_the_gpu(model):
    expected = loaded_on(CPU, *model).predict(X)
    try:
        return np.allclose(loaded_on(WHOLE, *model).predict(X), expected, atol=1e-3)
    except RuntimeError:
        return False


@pytest.mark.parametrize("name", [*ORDINARY, *MIXING_DEVICES])
def test_a_module_runs_and_is_repaired_exactly_if_the_test_says_so(name, tmp_path, request):
    model = model_of(name, tmp_path)
    fitness = gpu_fitness(*model, X)
    expected = build(name)(torch.tensor(X)).softmax(dim=1).detach().numpy()

    request.getfixturevalue("gpu")
    runner = loaded_on(WHOLE, *model)

    assert runner.predict(X) == pytest.approx(expected, abs=1e-4)
    assert fitness.verdict == "runs"
    assert bool(fitness.reason) == runner.inner._is_repaired == (name in MIXING_DEVICES)


@pytest.mark.parametrize(
    ("name", "form", "verdict"),
    [
        *((name, "trace", "runs") for name in ("mlp", "conv2d", "lstm", "gru", "saved device", "new state")),
        ("lengths", "trace", "not checked"),
        ("int8", "trace", "fails"),
        ("int8", "module", "fails"),
    ],
)
def test_traces_and_quantized_modules(name, form, verdict, tmp_path):
    model = model_of(name, tmp_path, form)

    assert gpu_fitness(*model, X).verdict == verdict
    if IS_REAL and verdict != "not checked":  # the stand-in sees neither TorchScript nor missing kernels
        assert runs_on_the_gpu(model) == (verdict == "runs")


@pytest.mark.parametrize("name", ["packed", "attention", "embedding", "moved constant", "index on the CPU"])
def test_no_trace_of_an_ordinary_module_fails(name, tmp_path):
    assert gpu_fitness(*model_of(name, tmp_path, "trace"), X).verdict != "fails"


def has_products_on_the_cpu(path):
    options = onnxruntime.SessionOptions()
    options.enable_profiling = True
    options.profile_file_prefix = str(path)
    session = onnxruntime.InferenceSession(path, options, ["CUDAExecutionProvider", "CPUExecutionProvider"])
    session.run(None, {"x": X})

    nodes = [event.get("args", {}) for event in json.loads(Path(session.end_profiling()).read_text())]
    on_cpu = " ".join(node["op_name"] for node in nodes if node.get("provider") == "CPUExecutionProvider")
    return any(word in on_cpu for word in ("MatMul", "Gemm", "Conv", "LSTM"))


@pytest.mark.parametrize("name", ["mlp", "conv1d", "conv2d", "lstm", "attention"])
def test_a_graph_runs_until_it_is_quantized(name, tmp_path):
    model = model_of(name, tmp_path, "graph")
    path = tmp_path / "net.onnx"
    has_cuda = IS_REAL and "CUDAExecutionProvider" in onnxruntime.get_available_providers()

    assert gpu_fitness(*model, X) == RUNS
    assert not has_cuda or not has_products_on_the_cpu(path)

    quantize_dynamic(path, path)
    assert gpu_fitness(*model, X).verdict == "fails"
    assert not has_cuda or has_products_on_the_cpu(path)


def test_a_graph_whose_work_may_stay_on_the_gpu_does_not_fail():
    assert graph_fitness(["QuantizeLinear", "DequantizeLinear", "Conv"]) == RUNS
    assert graph_fitness(["Conv", "Conv", "DynamicQuantizeLinear", "MatMulInteger"]).verdict == "not checked"


@pytest.mark.parametrize("is_pinned", [False, True])
def test_an_unfit_model_gets_a_gpu_only_by_its_placement(tmp_path, is_pinned):
    graph(tmp_path / "float.onnx")
    quantize_dynamic(tmp_path / "float.onnx", tmp_path / "net.onnx")
    opened = project(tmp_path, {"onnx": "net.onnx"}, placement={"net": "T4"} if is_pinned else {})

    check = opened.check()

    assert (opened.profiles().find("net", "T4") is not None) == is_pinned
    assert check.plan.placements[0].on_vcpus != is_pinned
    assert "gpu_unfit" in [note.code for note in check.notes]


def test_a_network_that_mixes_the_rows_of_a_batch_is_refused(tmp_path):
    items = np.arange(len(X)).astype(str)
    rows = DataSet(X, np.full(len(X), -1), items, np.full(len(X), "test"), ("no", "yes"))

    _, pool, folder = model_of("gru", tmp_path)
    coe.predict(pool, folder, rows)

    _, pool, folder = model_of("time first", tmp_path)
    with pytest.raises(InvalidInput, match="must answer a row alike in every batch"):
        coe.predict(pool, folder, rows)
