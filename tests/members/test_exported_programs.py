"""An exported program keeps the mode of its export, so one in training mode is refused."""

import pytest
import torch
from torch import nn

from coe.errors import InvalidInput
from coe.members.runners.torch_files import for_inference, whole_module
from coe.types import Member

pytestmark = pytest.mark.slow


def exported(layer):
    rows = torch.ones(2, 3, 4)
    return torch.export.export(nn.Sequential(layer), (rows,), dynamic_shapes=({0: torch.export.Dim("batch")},)).module()


@pytest.mark.parametrize(
    "layer",
    [nn.Dropout(), nn.AlphaDropout(), nn.BatchNorm1d(3), nn.TransformerEncoderLayer(4, 2, 4, batch_first=True)],
    ids=lambda layer: type(layer).__name__,
)
def test_training_mode_is_refused_and_the_remedy_works(layer):
    with pytest.raises(InvalidInput, match=r"(?s)training mode.*model\.eval\(\)"):
        for_inference(exported(layer.train()), "model 'net'")

    module = for_inference(exported(layer.eval()), "model 'net'")

    rows = torch.rand(5, 3, 4)
    torch.testing.assert_close(module(rows), layer(rows))


@pytest.mark.parametrize("layer", [nn.Dropout(0), nn.InstanceNorm1d(3), nn.LayerNorm(4)], ids=str)
def test_layers_without_a_training_behavior_are_accepted(layer):
    module = for_inference(exported(layer.train()), "model 'net'")

    rows = torch.rand(5, 3, 4)
    torch.testing.assert_close(module(rows), layer.eval()(rows))


def test_a_batch_above_the_exported_range_runs_in_parts(tmp_path):
    layer = nn.Linear(4, 2)
    shapes = ({0: torch.export.Dim("batch", max=32)},)
    torch.export.save(torch.export.export(layer, (torch.ones(2, 4),), dynamic_shapes=shapes), tmp_path / "net.pt2")
    member = Member(name="net", weights="net.pt2", options={"pickle": True})

    module = for_inference(whole_module(member, tmp_path, "cpu"), "model 'net'")

    rows = torch.rand(65, 4)
    torch.testing.assert_close(module(rows), layer(rows))
