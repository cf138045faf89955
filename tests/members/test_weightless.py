"""A network without weights has the kernels and the memory traffic of the real one, which set its GPU estimate."""

import pytest
import torch
import transformers

from coe.members.devices.torch_work import counted
from coe.members.hub.weightless import SkippingProducts, build_without_weights

pytestmark = pytest.mark.slow

SIZES = {"hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2, "intermediate_size": 64}


def work_of(network, inputs):
    with torch.inference_mode():
        return counted(network, lambda: network(inputs), len(inputs))


@pytest.mark.parametrize("kind", ["bert", "bart", "distilbert", "gpt2", "llama", "vit", "resnet", "convnext"])
def test_the_counts_equal_those_with_weights(kind):
    config = transformers.AutoConfig.for_model(
        kind, **({"depths": [1] * 4} if kind in ("resnet", "convnext") else SIZES)
    )
    is_image = hasattr(config, "num_channels")
    inputs = torch.zeros(1, 3, 224, 224) if is_image else torch.full((2, 9), 5)

    expected = work_of(transformers.AutoModel.from_config(config).eval(), inputs)
    weightless = build_without_weights(lambda: transformers.AutoModel.from_config(config))
    with SkippingProducts():
        work = work_of(weightless, inputs)

    assert work.model_dump() == pytest.approx(expected.model_dump(), rel=0.02)
