"""A random model is refused if its batch matters, and only then."""

import numpy as np
import pytest
from scipy.special import expit

from coe.errors import InvalidInput
from coe.members.base import BatchReply
from coe.members.checks.batch_effects import FIRST_RANDOM_ROWS, FIRST_ROWS, refuse_batch_effects

X = np.random.default_rng(0).normal(size=(400, 1))


def dropout(x, rng):
    return 4 * x * (rng.random((len(x), 16)) > 0.3).mean(axis=1) + rng.normal(size=len(x))


def sampling(x, rng):
    return np.where(rng.logistic(size=len(x)) < x, 50, -50)


def rare_sampling(x, rng):
    return 50 * np.sign(x) * np.where(rng.random(len(x)) < 0.02, -1, 1)


def one_draw_for_the_batch(x, rng):
    return 4 * x + 2 * rng.normal()


def training_mode(x, rng):
    return dropout((x - x.mean()) / np.sqrt(x.var() + 1e-5), rng)


def sampling_from_the_batch(x, rng):
    return sampling(8 * (x - x.mean()), rng)


def small_shift_with_little_noise(x, rng):
    return 4 * x + 0.8 * (len(x) == 1) + rng.normal(scale=0.01, size=len(x))


def check(model, seed, x=X):
    """Test a model that returns logits, and return the number of rows that it was given."""
    rng = np.random.default_rng(seed)
    sizes = []

    def predict(rows):
        sizes.append(len(rows))
        positive = expit(model(rows[:, 0], rng))
        return BatchReply(np.column_stack([1 - positive, positive]))

    refuse_batch_effects("model", predict, x)
    return sum(sizes)


@pytest.mark.parametrize("model", [dropout, sampling, rare_sampling, one_draw_for_the_batch])
@pytest.mark.parametrize("rows", [3, len(X)])
def test_a_merely_random_model_passes(model, rows):
    for seed in range(5):
        check(model, seed, X[:rows])


@pytest.mark.parametrize("model", [training_mode, sampling_from_the_batch, small_shift_with_little_noise])
def test_randomness_does_not_hide_a_batch_effect(model):
    for seed in range(3):
        with pytest.raises(InvalidInput, match=r"alike in every batch.*between equal runs.*`eval\(\)`"):
            check(model, seed)


def test_most_random_models_pass_on_few_rows():
    assert np.median([check(dropout, seed) for seed in range(9)]) == 3 * FIRST_ROWS + 4 * FIRST_RANDOM_ROWS


@pytest.mark.slow
@pytest.mark.parametrize("has_width", [True, False], ids=["single rows run", "single rows fail"])
def test_a_torch_module_passes_only_after_eval(has_width):
    import torch
    from torch import nn

    torch.manual_seed(0)
    linear = nn.Linear(4, 1)
    nn.init.ones_(linear.weight)
    normalization = [nn.Unflatten(1, (1, 4)), nn.BatchNorm1d(1), nn.Flatten()] if has_width else [nn.BatchNorm1d(4)]
    net = nn.Sequential(*normalization, nn.Dropout(0.1), linear, nn.Flatten(0))

    @torch.no_grad()
    def logits(x, _rng):
        return net(torch.tensor(x[:, None] + np.linspace(0, 0.1, 4), dtype=torch.float32)).numpy()

    with pytest.raises(InvalidInput, match=r"call `eval\(\)`"):
        check(logits, 0)

    net.eval()
    check(logits, 0)

    net[-3].train()  # dropout alone
    check(logits, 0)
