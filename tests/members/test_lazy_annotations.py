"""A model's methods may be annotated with names that only type checkers import."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from numpy.typing import ArrayLike

pytestmark = pytest.mark.slow


def test_a_torch_module_has_its_parameters():
    import torch

    from coe.members.runners.torch_calls import forward_signature

    class Net(torch.nn.Module):
        def forward(self, x: ArrayLike, mask: ArrayLike) -> ArrayLike:
            return x * mask

    assert list(forward_signature(Net()).parameters) == ["x", "mask"]


def test_an_estimator_takes_its_weights():
    from coe.estimator.fit_params import _weight_key

    class Estimator:
        def fit(self, x: ArrayLike, y: ArrayLike, sample_weight: ArrayLike | None = None): ...

    assert _weight_key("large", Estimator()) == "sample_weight"
