"""A frozen residual net on digits: what leaves, what it says, what it saves, and as a member of a pool."""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torch import nn

from coe.errors import InvalidInput, Unavailable
from coe.members.base import make_runner
from coe.methods import freeze_inference as package
from coe.methods.freeze_inference import Frozen, freeze, load, measure, save, split
from coe.methods.freeze_inference.freezing import _observed
from coe.types import Member, Pool
from tests.support.freeze_case import BLOCKS, CHANNELS, frozen, items, model, residual_conv

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def one_core() -> None:
    torch.set_num_threads(1)


def test_most_digits_leave_early_with_the_answer_of_the_network() -> None:
    found = measure(frozen(), items()["test"], items()["labels"][1300:].numpy())
    assert found.agreement > 0.94
    assert found.disagreement_upper_bound > 1 - found.agreement
    assert found.skip_half > 0.5
    assert found.operations < 0.6
    assert sum(found.left) == pytest.approx(1)
    assert found.network_accuracy is not None
    assert found.accuracy is not None
    assert found.accuracy > found.network_accuracy - 0.06


def test_batches_that_shrink_say_what_single_items_say() -> None:
    x = items()["test"][:120]
    together, alone = frozen().passage(x), [frozen().passage(item.unsqueeze(0)) for item in x]
    assert torch.equal(together.left_after, torch.cat([one.left_after for one in alone]))
    said = torch.cat([one.log_probabilities for one in alone])
    torch.testing.assert_close(together.log_probabilities, said, rtol=1e-4, atol=1e-4)
    torch.testing.assert_close(said.exp().sum(dim=1), torch.ones(120))
    assert len(together.left_after.unique()) > 1


def test_without_exits_it_is_the_model() -> None:
    x = items()["test"][:50]
    plain = Frozen(split(model()))
    with torch.no_grad():
        torch.testing.assert_close(plain(x), torch.log_softmax(model()(x), dim=1))
    assert measure(plain, x).agreement == 1


def test_it_stays_in_evaluation_mode_and_takes_an_empty_batch() -> None:
    assert not any(module.training for module in frozen().train().modules())
    assert frozen()(items()["test"][:0]).shape == (0, 10)


def test_further_training_of_the_network_changes_nothing() -> None:
    network, x = copy.deepcopy(model()).train(), items()["test"]
    found = freeze(network, items()["known"], items()["held_out"], blocks=list(network), max_disagreement=0.05)
    assert network.training
    before = found(x)
    with torch.no_grad():
        network[-1].bias += torch.arange(10.0)
    assert torch.equal(found(x), before)


def test_items_may_be_sorted_by_class() -> None:
    order = items()["labels"][:900].argsort()
    found = freeze(model(), items()["known"][order], items()["held_out"], max_disagreement=0.05)
    left_after = found.passage(items()["test"]).left_after
    assert (left_after < len(found.blocks) - 1).float().mean() > 0.5


def test_exits_learn_what_a_block_returned_though_the_next_one_overwrites_it() -> None:
    network = nn.Sequential(nn.Linear(8, 4), nn.ReLU(inplace=True), nn.Linear(4, 3))
    x = torch.linspace(-1, 1, 80).reshape(10, 8)
    read, _ = _observed(split(network), x)
    assert torch.equal(read[0], network[0](x))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        pytest.param({"held_out": np.zeros((3, 8, 8))}, "held_out: must be at least 100", id="few"),
        pytest.param({"held_out": items()["known"][100:300]}, "must not overlap with the training items", id="overlap"),
        pytest.param({"blocks": ["0+1", "2"]}, "compute the same outputs as", id="blocks"),
        pytest.param({"max_disagreement": 1.5}, "must be between", id="disagreement"),
    ],
)
def test_what_cannot_be_frozen_is_refused(change: dict[str, object], said: str) -> None:
    arguments = {"items": items()["known"][:300], "held_out": items()["held_out"][:100]}
    with pytest.raises(InvalidInput, match=said):
        freeze(model(), **(arguments | change))  # type: ignore[arg-type]


# --- On disk and in a pool --------------------------------------------------------------------------------------------


def test_saved_and_loaded_it_says_the_same(tmp_path: Path) -> None:
    save(tmp_path / "frozen.safetensors", frozen())
    again = load(tmp_path / "frozen.safetensors", residual_conv(CHANNELS, BLOCKS))
    x = items()["test"][:80]
    one, two = frozen().passage(x), again.passage(x)
    assert torch.equal(one.left_after, two.left_after)
    assert torch.equal(one.log_probabilities, two.log_probabilities)


def test_a_member_of_a_pool_by_its_weights_alone(tmp_path: Path) -> None:
    save(tmp_path / "frozen.safetensors", frozen())
    member = Member(
        name="residual-frozen",
        model="coe.methods.freeze_inference:load_frozen",
        weights="frozen.safetensors",
        options={
            "base": "tests.support.freeze_case:residual_conv",
            "base_options": {"channels": CHANNELS, "blocks": BLOCKS},
        },
    )
    classes = tuple(str(i) for i in range(10))
    runner = make_runner(member, Pool(classes=classes, input_shape=(8, 8), members=(member,)), tmp_path)
    runner.load()
    x = items()["test"][:80]
    np.testing.assert_allclose(runner.predict(x.numpy()), frozen()(x).exp().numpy(), rtol=1e-4, atol=1e-6)
    runner.close()


@pytest.mark.parametrize(
    ("spoil", "blocks", "said"),
    [
        pytest.param(lambda path: path.write_bytes(b"not tensors"), BLOCKS, "not a safetensors file", id="damaged"),
        pytest.param(lambda path: save_file({"w": torch.zeros(3)}, path), BLOCKS, "does not match", id="other tensors"),
        pytest.param(Path.unlink, BLOCKS, "cannot be read", id="missing"),
        pytest.param(Path.exists, BLOCKS + 1, "does not match", id="other blocks"),
    ],
)
def test_a_file_that_is_not_of_this_network_is_refused(
    spoil: Callable[[Path], object], blocks: int, said: str, tmp_path: Path
) -> None:
    path = tmp_path / "frozen.safetensors"
    save(path, frozen())
    spoil(path)
    with pytest.raises(InvalidInput, match=said):
        load(path, residual_conv(CHANNELS, blocks))


def test_public_names(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in package.__all__:
        assert getattr(package, name).__name__ == name
    with pytest.raises(AttributeError):
        package.nothing  # noqa: B018  # asking is the test
    monkeypatch.delattr(package, "freeze")
    monkeypatch.setitem(sys.modules, "coe.methods.freeze_inference.freezing", None)  # as if it had no torch
    with pytest.raises(Unavailable, match="pip install"):
        package.freeze  # noqa: B018
