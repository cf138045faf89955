"""Equivalent forms of a network get about the same estimate, and no operator is free."""

from __future__ import annotations

import numpy as np
import onnx
import pytest
import torch
from onnx import TensorProto, helper
from torch import nn

from coe.cost import gpu_time
from coe.cost.accelerators import accelerator
from coe.members.devices import onnx_work, torch_work
from coe.types.variants import Variant
from tests.support import torchscript

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]

X = torch.rand(2, 100, 128, generator=torch.Generator().manual_seed(0))


class Calling(nn.Module):
    def __init__(self, layer, call):
        super().__init__()
        self.layer = layer
        self.call = call
        self.eval()

    def forward(self, x):
        return self.call(self.layer, x)


def in_torch(module, x=X):
    with torch.inference_mode():
        return torch_work.counted(module, lambda: module(x), len(x))


def in_onnx(module, folder):
    torch.onnx.export(module, (X,), str(folder / "net.onnx"), input_names=["x"], dynamo=False)
    return onnx_work.counted(folder / "net.onnx", lambda session: session.run(None, {"x": X.numpy()}), len(X))


def of_node(operator, shapes, folder, **attributes):
    """Count a graph of one node."""
    arrays = {f"x{index}": np.random.default_rng(0).random(shape, np.float32) for index, shape in enumerate(shapes)}
    *inputs, output = (helper.make_tensor_value_info(name, TensorProto.FLOAT, None) for name in (*arrays, "y"))
    graph = helper.make_graph([helper.make_node(operator, arrays, ["y"], "node", **attributes)], "g", inputs, [output])
    opsets = [helper.make_opsetid("", 23), helper.make_opsetid("com.microsoft", 1)]
    onnx.save(helper.make_model(graph, opset_imports=opsets, ir_version=10), folder / "node.onnx")
    return onnx_work.counted(folder / "node.onnx", lambda session: session.run(None, arrays), shapes[0][0])


def assert_alike(works, sizes=(1, 16, 256)):
    assert [work.unknown_operators for work in works] == [()] * len(works)
    assert [work.flops for work in works] == pytest.approx([works[0].flops] * len(works), rel=0.01)
    for size in sizes:
        seconds = [gpu_time.batch_s(work, accelerator("T4"), Variant(), size) for work in works]
        assert max(seconds) <= 2 * min(seconds), (size, seconds)


def packed(layer, x):
    return layer(nn.utils.rnn.pack_padded_sequence(x, [x.shape[1]] * len(x), batch_first=True))[0].data


@pytest.mark.parametrize("options", [{}, {"num_layers": 2, "bidirectional": True, "bias": False}], ids=str)
@pytest.mark.parametrize("kind", [nn.LSTM, nn.GRU, nn.RNN])
def test_forms_of_a_recurrent_layer(kind, options, tmp_path):
    layer = kind(128, 128, batch_first=True, **options)
    padded = Calling(layer, lambda layer, x: layer(x)[0])
    steps_first = Calling(kind(128, 128, **options), lambda layer, x: layer(x.transpose(0, 1))[0])
    saved = (torchscript.trace(padded, X), torch.export.export(padded, (X,)).module())

    works = [*map(in_torch, (padded, Calling(layer, packed), steps_first, *saved)), in_onnx(padded, tmp_path)]

    assert_alike(works)
    assert {work.recurrent_steps for work in works} == {400 if options else 100}


def test_a_loop_over_a_cell_has_the_layers_arithmetic_and_its_own_launches():
    cells = in_torch(Calling(nn.LSTMCell(128, 64), lambda cell, x: [cell(step) for step in x.unbind(1)]))

    assert cells.flops == in_torch(nn.LSTM(128, 64, batch_first=True)).flops
    assert 300 <= cells.calls <= 400


def test_forms_of_a_linear_layer(tmp_path):
    linear = nn.Linear(128, 512, bias=False)
    forms = [
        linear,
        Calling(linear, lambda layer, x: torch.einsum("...i,oi->...o", x, layer.weight)),
        Calling(linear, lambda layer, x: torch.conv1d(x.transpose(1, 2), layer.weight[..., None])),
    ]

    assert_alike([*map(in_torch, forms), *(in_onnx(form, tmp_path) for form in forms)])


def test_forms_of_a_transformer_layer(tmp_path):
    layer = nn.TransformerEncoderLayer(128, 2, 512, batch_first=True).eval()
    with torch.no_grad():
        fused = torchscript.trace(layer, X)

    works = [*map(in_torch, (layer, fused, torchscript.script(layer))), in_onnx(nn.Sequential(layer).eval(), tmp_path)]

    assert_alike(works)


def test_forms_of_attention_in_onnx(tmp_path):
    expected = in_torch(Calling(None, lambda _, x: torch.softmax(x @ x.mT, -1) @ x)).flops
    own = {"domain": "com.microsoft", "num_heads": 2}

    assert of_node("Attention", [(2, 2, 100, 64)] * 3, tmp_path).flops == expected
    assert of_node("MultiHeadAttention", [X.shape] * 3, tmp_path, **own).flops == expected

    projected = of_node("Attention", [X.shape, (128, 384), (384,)], tmp_path, **own)
    assert projected.flops == expected + in_torch(nn.Linear(128, 384)).flops


def test_grouped_experts_have_the_arithmetic_of_a_loop_over_them():
    import transformers

    def count(experts):
        sizes = {"hidden_size": 64, "intermediate_size": 256, "num_hidden_layers": 1, "num_attention_heads": 8}
        config = transformers.MixtralConfig(vocab_size=100, **sizes)
        model = transformers.AutoModel.from_config(config, experts_implementation=experts).eval()
        return in_torch(model, torch.arange(64)[None])

    assert count("grouped_mm").flops == count("eager").flops


@torch.library.custom_op("shop::gram", mutates_args=())
def gram(x: torch.Tensor) -> torch.Tensor:
    return x @ x.mT


def test_a_slow_unknown_operator_is_named_and_charged(tmp_path):
    custom = in_torch(Calling(None, lambda _, x: gram(x)), torch.rand(2, 1024, 1024))
    determinant = of_node("Det", [(2, 768, 768)], tmp_path)

    assert (custom.unknown_operators, determinant.unknown_operators) == (("shop::gram",), ("Det",))
    for work in (custom, determinant):
        free = work.model_copy(update={"unknown_flops": 0.0})
        charged_s, free_s = (gpu_time.batch_s(counts, accelerator("T4"), Variant(), 64) for counts in (work, free))
        assert charged_s > free_s


def test_a_fast_unknown_operator_leaves_the_counts_independent_of_the_machine():
    module = Calling(nn.Linear(128, 2048), lambda layer, x: gram(layer(x)[:, :2, :2]))

    assert in_torch(module) == in_torch(module)
