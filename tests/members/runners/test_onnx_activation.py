"""An ONNX graph's last operator says whether its output holds probabilities."""

import numpy as np
import onnx
import pytest

from coe.members.runners.onnx_activation import final_activation, read_nodes
from tests.members.runners.onnx_case import BIAS, WEIGHTS, X, answers, expected, graph, pool

CONSTANTS = {"shape": np.array([-1, 3]), "one": np.array(1), "scale": np.float32(1 / 255), "zero": np.uint8(0)}
CAST = ("Cast", [], {"to": onnx.TensorProto.DOUBLE})
CAST_BACK = ("Cast", [], {"to": onnx.TensorProto.FLOAT})
QUANTIZED = [("QuantizeLinear", ["scale", "zero"], {}), ("DequantizeLinear", ["scale", "zero"], {})]
SIGMOIDS = 1 / (1 + np.exp(-(X @ WEIGHTS + BIAS)))


def write_graph(path, ending, shape=("batch", 3)):
    """Write the linear model, followed by operators: names, or (name, further inputs, attributes)."""
    model = onnx.load(graph(path))
    output = "logits"
    for number, step in enumerate(ending):
        operator, inputs, attributes = (step, [], {}) if isinstance(step, str) else step
        model.graph.node.append(onnx.helper.make_node(operator, [output, *inputs], [f"step{number}"], **attributes))
        output = f"step{number}"

    model.graph.initializer.extend(onnx.numpy_helper.from_array(value, name) for name, value in CONSTANTS.items())
    model.graph.output[0].CopyFrom(onnx.helper.make_tensor_value_info(output, onnx.TensorProto.FLOAT, shape))
    onnx.save(model, path)


@pytest.mark.parametrize(
    ("ending", "probabilities"),
    [
        (["Softmax"], expected(X)),
        (["Softmax", "Identity", CAST, ("Reshape", ["shape"], {}), CAST_BACK], expected(X)),
        (["Softmax", *QUANTIZED], expected(X)),
        (["LogSoftmax", "Identity"], expected(X)),
        (["Softmax", "Log"], expected(X)),
        (["Sigmoid"], SIGMOIDS / SIGMOIDS.sum(axis=1, keepdims=True)),
    ],
    ids=["softmax", "behind others", "quantized", "log softmax", "log of softmax", "sigmoid per class"],
)
def test_a_final_activation_needs_no_option(tmp_path, ending, probabilities):
    write_graph(tmp_path / "m.onnx", ending)

    assert answers(pool(), tmp_path, X) == pytest.approx(probabilities, abs=0.005)
    assert answers(pool(), tmp_path, X[:1]) == pytest.approx(probabilities[:1], abs=0.005)


@pytest.mark.parametrize("ending", [[], ["Sigmoid"], ["Sigmoid", "Log"]], ids=["logit", "sigmoid", "log sigmoid"])
def test_one_output_is_the_second_class_whatever_its_activation(tmp_path, ending):
    write_graph(tmp_path / "m.onnx", [*ending, ("Gather", ["one"], {"axis": 1})], shape=["batch"])

    probabilities = answers(pool(classes=("no", "yes")), tmp_path, X[:2])

    assert probabilities[:, 1] == pytest.approx(SIGMOIDS[:2, 1], abs=1e-6)


@pytest.mark.parametrize("ending", [["Sigmoid"], ["Sigmoid", "Log"]], ids=["sigmoid", "log sigmoid"])
@pytest.mark.parametrize(("order", "output"), [(["a", "b", "c"], 2), (["c", "a", "b"], 0)])
def test_a_threshold_applies_to_the_sigmoid_of_its_label(tmp_path, ending, order, output):
    write_graph(tmp_path / "m.onnx", ending)
    member = pool({"classes": order}).members[0].model_copy(update={"threshold": {"c": 0.5}})

    probabilities = answers(pool(members=(member,)), tmp_path, X)

    assert probabilities[:, 2] == pytest.approx(SIGMOIDS[:, output], abs=1e-6)


def test_an_activation_inside_the_graph_is_not_final(tmp_path):
    write_graph(tmp_path / "m.onnx", ["Softmax", "Neg"])

    nodes = read_nodes(tmp_path / "m.onnx")

    assert final_activation(nodes, "step0") == "softmax"
    assert final_activation(nodes, "step1") is None


def test_the_nodes_are_those_that_the_onnx_package_reads(tmp_path):
    write_graph(tmp_path / "m.onnx", ["Softmax", CAST, *QUANTIZED])

    nodes = onnx.load(tmp_path / "m.onnx").graph.node

    assert read_nodes(tmp_path / "m.onnx") == {node.output[0]: (node.op_type, node.input[0]) for node in nodes}


def test_a_name_that_is_not_utf8_does_not_hide_the_activation(tmp_path):
    path = tmp_path / "m.onnx"
    write_graph(path, ["Softmax", "Identity"])
    path.write_bytes(path.read_bytes().replace(b"step0", b"step\xe9"))

    assert final_activation(read_nodes(path), "step1") == "softmax"


def test_a_truncated_file_has_no_nodes(tmp_path):
    path = tmp_path / "m.onnx"
    write_graph(path, ["Softmax"])
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])

    assert read_nodes(path) == {}


def test_a_cycle_has_no_activation(tmp_path):
    node = onnx.helper.make_node("Identity", ["y"], ["y"])
    onnx.save(onnx.helper.make_model(onnx.helper.make_graph([node], "cycle", [], [])), tmp_path / "m.onnx")

    assert final_activation(read_nodes(tmp_path / "m.onnx"), "y") is None


@pytest.mark.parametrize("content", [b"", b"\x14\0\0\0ORTM", b"\x3a\x7f\x0a", b"\xff" * 20])
def test_a_file_in_another_format_has_no_known_activation(tmp_path, content):
    (tmp_path / "m.onnx").write_bytes(content)

    assert final_activation(read_nodes(tmp_path / "m.onnx"), "y") is None
