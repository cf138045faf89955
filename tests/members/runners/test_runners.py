"""Runners: what they answer, what they refuse, and how a declared accelerator's speed is kept."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.data.labels import Logits
from coe.io.storage.files import write_predictions
from coe.members.base import Checked, Runner, make_runner
from coe.members.code import fingerprint
from coe.members.predict import answered
from coe.members.shorthand import member_from
from coe.serving.cluster.labels import (
    is_encrypted,
    label_value,
    node_labels,
    replica_options,
    simulated_device,
    whole_node_options,
)
from coe.types import ABSTAINED, Member, Offer, Pool
from coe.types.tables import PredictionTable


@pytest.fixture(autouse=True)
def clean_imports() -> Iterator[None]:
    """A test's own modules and folders do not outlive it."""
    path, modules = list(sys.path), set(sys.modules)
    yield
    sys.path[:] = path
    for name in set(sys.modules) - modules:
        if getattr(sys.modules[name], "__file__", None) and "pytest-" in str(sys.modules[name].__file__):
            del sys.modules[name]


def pool(*members: Member, classes: int = 3, input_shape: tuple[int, ...] = (4,)) -> Pool:
    return Pool(classes=tuple(f"c{i}" for i in range(classes)), input_shape=input_shape, members=members)


def write_models(folder: Path, code: str) -> None:
    folder.mkdir(exist_ok=True)
    (folder / "my_models.py").write_text(textwrap.dedent(code))


UNIFORM = """
    import numpy as np
    def answer(batch, sharpness=0.0):
        probs = np.full((len(batch), 3), (1 - sharpness) / 3, dtype=np.float32)
        probs[:, 0] += sharpness
        return probs
"""


class Fixed:
    """Returns what it is given."""

    def __init__(self, outputs: Any) -> None:
        self.outputs = outputs

    def load(self) -> None: ...

    def close(self) -> None: ...

    def memory_gib(self) -> float:
        return 0.25

    def predict(self, batch: np.ndarray) -> np.ndarray:
        del batch
        return np.asarray(self.outputs)


# --- Checked outputs --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("outputs", "message"),
    [
        ([[0.5, 0.5, 0.0]], r"must return shape \(2, 3\).*got \(1, 3\)"),
        ([0.2, 0.8], r"must return shape \(2, 3\)"),
        ([[1, 0, 0], [0, 1, 0]], "must return floating point"),
        ([[1.0, 0.0, 0.0], [np.nan, 0.5, 0.5]], "must not return NaN.* in row 1 of 2"),
        ([[1.0, 0.0, 0.0], [np.inf, 0.5, 0.5]], "must not return NaN or infinity"),
        ([[1.0, 0.0, 0.0], [-0.5, 1.0, 0.5]], "must not return negative"),
        ([[3.0, 1.0, 0.2], [1.0, 0.0, 0.0]], "must return rows that sum to 1.*apply softmax"),
    ],
    ids=["one-row-short", "no-classes-axis", "whole-numbers", "nan", "infinity", "negative", "logits"],
)
def test_bad_outputs_are_refused_by_member(outputs: Any, message: str) -> None:
    with pytest.raises(InvalidInput, match=r"(?s)model 'm1': " + message):
        Checked(Fixed(outputs), "m1", pool(Member(name="m1"))).predict(np.zeros((2, 4)))


def test_good_outputs_pass_as_float32() -> None:
    outputs = Checked(Fixed(np.array([[0.2, 0.3, 0.5]])), "m1", pool(Member(name="m1"))).predict(np.zeros((1, 4)))
    assert outputs.dtype == np.float32
    np.testing.assert_allclose(outputs, [[0.2, 0.3, 0.5]])


def test_a_row_of_zeros_abstains() -> None:
    outputs = Checked(Fixed(np.array([[0.0, 0.0, 0.0], [0.2, 0.3, 0.5]])), "m1", pool(Member(name="m1"))).predict(
        np.zeros((2, 4))
    )
    assert answered(outputs).tolist() == [ABSTAINED, 2]


# --- Callable ---------------------------------------------------------------------------------------------------------


def test_a_function_beside_the_pool_file_is_a_member(tmp_path: Path) -> None:
    write_models(tmp_path, UNIFORM)
    member = Member(name="m", runner="callable", model="my_models:answer", options={"sharpness": 0.4})
    runner = make_runner(member, pool(member), tmp_path)
    runner.load()
    np.testing.assert_allclose(runner.predict(np.zeros((2, 4))), [[0.6, 0.2, 0.2]] * 2, rtol=1e-6)
    runner.close()


@pytest.mark.parametrize("said", ["['b', 'a']", "np.array([1, 0])"], ids=["names", "numbers of classes"])
def test_a_function_may_just_name_the_classes(said: str, tmp_path: Path) -> None:
    write_models(tmp_path, f"import numpy as np\ndef answer(batch):\n    return {said}\n")
    member = Member(name="m", runner="callable", model="my_models:answer")
    given = pool(member).model_copy(update={"classes": ("a", "b", "c")})
    runner = make_runner(member, given, tmp_path)
    runner.load()
    assert runner.predict(np.zeros((2, 4))).tolist() == [[0, 1, 0], [1, 0, 0]]


def test_two_pools_with_modules_of_the_same_name_do_not_mix(tmp_path: Path) -> None:
    member = Member(name="m", runner="callable", model="my_models:answer")
    answers = []
    for folder, sharp in (("a", 0.0), ("b", 0.9), ("a", 0.0)):
        write_models(tmp_path / folder, UNIFORM.replace("sharpness=0.0", f"sharpness={sharp}"))
        runner = make_runner(member, pool(member), tmp_path / folder)
        runner.load()
        answers.append(float(runner.predict(np.zeros((1, 4)))[0, 0]))
    assert answers == pytest.approx([1 / 3, 0.9 + 0.1 / 3, 1 / 3])


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"runner": "tensorflow"}, "cannot be run in this format.*export it to ONNX"),
        ({"model": ""}, "model 'm': runner 'callable' needs `model`"),
        ({"model": "my_models:nothing"}, "has no 'nothing'"),
        ({"model": "not_there:answer"}, "cannot be imported"),
    ],
    ids=["unknown-runner", "no-model", "no-attribute", "no-module"],
)
def test_members_that_cannot_run_are_refused(tmp_path: Path, changes: dict[str, Any], message: str) -> None:
    write_models(tmp_path, UNIFORM)
    keys: dict[str, Any] = {"name": "m", "runner": "callable", "model": "my_models:answer"}
    member = Member(**{**keys, **changes})
    with pytest.raises(InvalidInput, match=message):
        make_runner(member, pool(member), tmp_path).load()


def test_a_runner_by_dotted_path(tmp_path: Path) -> None:
    write_models(
        tmp_path,
        """
        import numpy as np
        class Mine:
            def __init__(self, member, pool, base_dir):
                self.classes = len(pool.classes)
            def load(self): pass
            def close(self): pass
            def memory_gib(self): return 2.0
            def predict(self, batch):
                return np.full((len(batch), self.classes), 1 / self.classes)
        """,
    )
    member = Member(name="m", runner="my_models:Mine")
    runner = make_runner(member, pool(member), tmp_path)
    assert runner.predict(np.zeros((2, 4))).shape == (2, 3)
    assert runner.memory_gib() == 2.0


# --- Table ------------------------------------------------------------------------------------------------------------


def table(probs: np.ndarray | None, answers: list[int]) -> PredictionTable:
    n = len(answers)
    return PredictionTable(
        members=("other", "m"),
        classes=("c0", "c1", "c2"),
        items=np.array([f"i{i}" for i in range(n)]),
        labels=np.zeros(n, dtype=np.int64),
        splits=np.array(["test"] * n),
        answers=np.stack([np.zeros(n, dtype=np.int64), np.array(answers)], axis=1),
        probs=probs,
    )


def table_runner(folder: Path, recorded: PredictionTable, **options: Any) -> Runner:
    write_predictions(folder / "p.npz", recorded)
    member = Member(name="m", runner="table", options={"predictions": "p.npz", **options})
    runner = make_runner(member, pool(member, input_shape=(1,)), folder)
    runner.load()
    return runner


def test_a_table_replays_answers_as_certainties(tmp_path: Path) -> None:
    runner = table_runner(tmp_path, table(None, [2, 0, 1]))
    rows = np.array([[1.0], [0.0], [1.0]], dtype=np.float32)
    np.testing.assert_array_equal(runner.predict(rows), [[1, 0, 0], [0, 0, 1], [1, 0, 0]])


@pytest.mark.parametrize("probs", [None, np.full((2, 2, 3), [0.2, 0.1, 0.7], dtype=np.float32)])
def test_a_table_replays_an_abstention_as_one(probs: np.ndarray | None, tmp_path: Path) -> None:
    found = table_runner(tmp_path, table(probs, [ABSTAINED, 2])).predict(np.array([[0], [1]]))
    assert answered(found).tolist() == [ABSTAINED, 2]


def test_a_table_with_some_of_the_probabilities_is_refused(tmp_path: Path) -> None:
    some = replace(
        table(None, [2, 0]), probs=np.full((2, 2, 1), 0.6, np.float32), top=np.array([[[0], [2]], [[0], [0]]])
    )
    with pytest.raises(
        InvalidInput, match="model 'm': .* every class, or only answers, got probabilities for 1 of 3 classes; import"
    ):
        table_runner(tmp_path, some)


def test_a_table_replays_probabilities_of_the_column_named(tmp_path: Path) -> None:
    probs = np.zeros((2, 2, 3), dtype=np.float32)
    probs[:, 0, 0] = 1
    probs[:, 1] = [[0.1, 0.2, 0.7], [0.5, 0.3, 0.2]]
    recorded = table(probs, [2, 0])
    np.testing.assert_array_equal(table_runner(tmp_path, recorded).predict(np.array([[1], [0]])), probs[[1, 0], 1])
    other = table_runner(tmp_path, recorded, member="other")
    np.testing.assert_array_equal(other.predict(np.array([[1], [0]])), probs[[1, 0], 0])


@pytest.mark.parametrize(
    ("batch", "message"),
    [
        ([[3]], "row numbers must be integers in 0..2, got 3"),
        ([[-1]], "row numbers must be integers"),
        ([[0.5]], "row numbers must be integers"),
        ([[np.nan]], "row numbers must be integers"),
        ([[0, 1]], "one row number per item"),
        ([[2]], "has no recorded answer for row 2"),
    ],
    ids=["beyond", "negative", "half", "nan", "two-numbers", "missing-vote"],
)
def test_rows_a_table_does_not_have_are_refused(tmp_path: Path, batch: Any, message: str) -> None:
    with pytest.raises(InvalidInput, match=f"model 'm': .*{message}"):
        table_runner(tmp_path, table(None, [2, 0, -1])).predict(np.array(batch))


def test_a_table_of_other_classes_is_refused(tmp_path: Path) -> None:
    write_predictions(tmp_path / "p.npz", table(None, [0]))
    member = Member(name="m", runner="table", options={"predictions": "p.npz"})
    with pytest.raises(InvalidInput, match="must match the pool's classes"):
        make_runner(member, pool(member, classes=2), tmp_path).load()


@pytest.mark.parametrize("options", [{}, {"predictions": "p.npz", "colum": "x"}], ids=["none", "misspelt"])
def test_table_options_are_checked(tmp_path: Path, options: dict[str, Any]) -> None:
    member = Member(name="m", runner="table", options=options)
    with pytest.raises(InvalidInput, match="takes the options predictions"):
        make_runner(member, pool(member), tmp_path)


# --- Torch ------------------------------------------------------------------------------------------------------------

TORCH = """
    import torch
    def linear(inputs=4, classes=3):
        return torch.nn.Linear(inputs, classes)
    def images(classes):
        return torch.nn.Unflatten(1, (1, 4))
    def sure():
        return torch.nn.Sequential(torch.nn.Linear(4, 3), torch.nn.Softmax(dim=1))
    def not_a_module():
        return 5
"""


def torch_member(folder: Path, **changes: Any) -> Member:
    """A linear model whose logits are the first three features, doubled."""
    torch = pytest.importorskip("torch", reason="the torch runner is an extra")
    from safetensors.torch import save_file

    write_models(folder, TORCH)
    save_file({"weight": 2 * torch.eye(3, 4), "bias": torch.zeros(3)}, folder / "w.safetensors")
    keys: dict[str, Any] = {"name": "m", "model": "my_models:linear", "weights": "w.safetensors"}
    return Member(**{**keys, **changes})


@pytest.mark.slow
def test_a_torch_member_gives_softmax_of_its_logits(tmp_path: Path) -> None:
    member = torch_member(tmp_path)
    runner = make_runner(member, pool(member), tmp_path)
    runner.load()
    batch = np.array([[1.0, 0.0, 0.0, 9.0], [0.0, 0.0, 0.0, 0.0]])
    batch.flags.writeable = False
    expected = np.exp([2.0, 0.0, 0.0]) / np.exp([2.0, 0.0, 0.0]).sum()
    outputs = runner.predict(batch)
    assert outputs.dtype == np.float32
    np.testing.assert_allclose(outputs, [expected, [1 / 3] * 3], rtol=1e-6)
    assert runner.memory_gib() == pytest.approx(15 * 4 / 2**30)
    runner.close()
    assert runner.memory_gib() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"weights": "gone.safetensors"}, "the weights file .*gone.safetensors does not exist"),
        ({"weights": "my_models.py"}, "is not a safetensors file"),
        ({"options": {"classes": 4}}, "do not match my_models:linear, got .*size mismatch"),
        ({"options": {"layers": 4}}, "does not accept the given options"),
        ({"model": "my_models:not_a_module"}, "must return a torch.nn.Module, got int"),
    ],
    ids=["no-file", "not-safetensors", "other-shape", "unknown-option", "no-module"],
)
def test_torch_members_that_cannot_load_are_refused(tmp_path: Path, changes: dict[str, Any], message: str) -> None:
    member = torch_member(tmp_path, **changes)
    with pytest.raises(InvalidInput, match=f"model 'm': .*{message}"):
        make_runner(member, pool(member), tmp_path).load()


TIED = """
    import torch
    class Tied(torch.nn.Module):
        def __init__(self):
            super().__init__()
            self.first = torch.nn.Linear(4, 4, bias=False)
            self.second = torch.nn.Linear(4, 4, bias=False)
            self.second.weight = self.first.weight
            self.norm = torch.nn.BatchNorm1d(4)
            self.register_buffer("position_ids", torch.arange(4), persistent=KEPT)
        def forward(self, batch):
            return self.norm(self.second(self.first(batch))) + self.position_ids
"""


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "_orig_mod.", "module.", "model."])
@pytest.mark.parametrize(("is_kept", "is_in_file"), [(True, False), (False, True)])
def test_weights_are_read_however_the_same_module_was_saved(
    tmp_path: Path, prefix: str, is_kept: bool, is_in_file: bool
) -> None:
    """Compiled, parallel, with one name for tied weights, and with or without buffers that the module makes itself."""
    torch = pytest.importorskip("torch", reason="the torch runner is an extra")
    from safetensors.torch import save_file

    write_models(tmp_path, TIED.replace("KEPT", str(is_kept)))
    saved = {"first.weight": 2 * torch.eye(4), **torch.nn.BatchNorm1d(4).state_dict(prefix="norm.")}
    saved |= {"position_ids": torch.arange(4)} if is_in_file else {}
    save_file({prefix + name: tensor for name, tensor in saved.items()}, tmp_path / "w.safetensors")
    member = Member(name="m", runner="torch", model="my_models:Tied", weights="w.safetensors")
    runner = make_runner(member, pool(member, classes=4), tmp_path)
    runner.load()
    logits = 4 * np.eye(4) + np.arange(4)
    expected = np.exp(logits) / np.exp(logits).sum(axis=1, keepdims=True)
    np.testing.assert_allclose(runner.predict(np.eye(4)), expected, rtol=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("saved", "message"),
    [
        ({"weight": (3, 4)}, 'Missing key.*"bias"'),
        ({"weight": (3, 4), "bias": (3,), "scale": (3,)}, 'Unexpected key.*"scale"'),
        ({"head.weight": (3, 4), "tail.bias": (3,)}, 'Missing key.*"weight", "bias"'),
    ],
)
def test_weights_with_other_names_than_the_module_are_refused(tmp_path: Path, saved: Any, message: str) -> None:
    member = torch_member(tmp_path)
    import torch
    from safetensors.torch import save_file

    save_file({name: torch.ones(shape) for name, shape in saved.items()}, tmp_path / "w.safetensors")
    with pytest.raises(
        InvalidInput, match=f"do not match my_models:linear.*{message}.*; save the weights of the module"
    ):
        make_runner(member, pool(member), tmp_path).load()


@pytest.mark.slow
def test_torch_outputs_that_are_not_logits_are_refused(tmp_path: Path) -> None:
    member = torch_member(tmp_path, model="my_models:images", weights=None, options={"classes": 3})
    runner = make_runner(member, pool(member), tmp_path)
    runner.load()
    with pytest.raises(InvalidInput, match=r"must return logits of shape \(items, classes\), got \(2, 1, 4\)"):
        runner.predict(np.zeros((2, 4)))


@pytest.mark.slow
def test_a_module_that_ends_with_softmax_keeps_its_probabilities(tmp_path: Path) -> None:
    member = torch_member(tmp_path, model="my_models:sure", weights=None)
    runner = make_runner(member, pool(member), tmp_path)
    runner.load()
    batch = np.arange(8, dtype=np.float32).reshape(2, 4)
    assert runner.predict(batch) == pytest.approx(runner.inner.logits(batch), abs=1e-6)


def test_a_probability_for_each_class_by_itself_is_no_logit() -> None:
    sigmoids = np.random.default_rng(0).random((8, 3))
    with pytest.raises(InvalidInput, match="an independent probability for each class.*remove the final sigmoid"):
        Logits().probabilities(sigmoids, "model 'm'", "")
    assert Logits().probabilities(sigmoids - 0.5, "model 'm'", "").shape == (8, 3)


# --- Fingerprints -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_fingerprint_changes_with_everything_that_decides_the_answers(tmp_path: Path) -> None:
    member = torch_member(tmp_path)
    seen = {"as it is": fingerprint(member, tmp_path)}
    assert fingerprint(member, tmp_path) == seen["as it is"], "and with nothing else"
    assert fingerprint(member.model_copy(update={"description": "new"}), tmp_path) == seen["as it is"]

    seen["options"] = fingerprint(member.model_copy(update={"options": {"classes": 5}}), tmp_path)
    seen["model"] = fingerprint(member.model_copy(update={"model": "my_models:images"}), tmp_path)
    seen["runner"] = fingerprint(member.model_copy(update={"runner": "callable"}), tmp_path)
    (tmp_path / "w.safetensors").write_bytes((tmp_path / "w.safetensors").read_bytes()[:-1] + b"x")
    seen["weights"] = fingerprint(member, tmp_path)
    write_models(tmp_path, TORCH + "\n    # changed\n")
    seen["source"] = fingerprint(member, tmp_path)
    assert len(set(seen.values())) == len(seen)


def test_a_fingerprint_follows_imports_from_the_folder_and_the_file_that_a_function_reads(tmp_path: Path) -> None:
    parts = {
        "models.py": "from parts.layers import scale\nimport numpy as np\ndef large(batch): return scale(batch)\n",
        "parts/__init__.py": "",
        "parts/layers.py": "def scale(batch):\n    from . import sizes\n    return batch * sizes.TWO\n",
        "parts/sizes.py": "TWO = 2\n",
        "large.npz": "weights",
        "unrelated.py": "",
    }
    (tmp_path / "parts").mkdir()
    for name, text in parts.items():
        (tmp_path / name).write_text(text)
    member = member_from("large", {"function": "models:large", "weights": "large.npz"}, tmp_path)
    before = fingerprint(member, tmp_path)
    for name, text in parts.items():
        (tmp_path / name).write_text(text + " ")
        assert (fingerprint(member, tmp_path) != before) == (name != "unrelated.py"), name
        (tmp_path / name).write_text(text)
    assert fingerprint(member, tmp_path) == before


def test_a_table_members_fingerprint_follows_its_predictions(tmp_path: Path) -> None:
    member = Member(name="m", runner="table", options={"predictions": "p.npz"})
    write_predictions(tmp_path / "p.npz", table(None, [2, 0, 1]))
    before = fingerprint(member, tmp_path)
    write_predictions(tmp_path / "p.npz", table(None, [2, 0, 0]))
    assert fingerprint(member, tmp_path) != before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "message"),
    [({"weights": "gone"}, "gone cannot be read"), ({"model": "not_there:x"}, "not_there cannot be found")],
    ids=["weights", "module"],
)
def test_a_fingerprint_of_something_missing_is_refused(tmp_path: Path, changes: dict[str, Any], message: str) -> None:
    member = torch_member(tmp_path, **changes)
    with pytest.raises(InvalidInput, match=f"model 'm': .*{message}"):
        fingerprint(member, tmp_path)


# --- What the cluster is told -----------------------------------------------------------------------------------------


def offer(**changes: Any) -> Offer:
    keys: dict[str, Any] = {"node_type": "t4", "accelerator": "T4", "vcpus": 4, "memory_gib": 16, "usd_per_hour": 0.5}
    return Offer(**{**keys, "source": "test", "date": "2026-08-01", **changes})


def test_replicas_ask_for_their_share_and_their_node_type() -> None:
    selector = {"coe.dev/node-type": "t4"}
    assert replica_options(offer(), 0.25) == {"num_cpus": 0, "num_gpus": 0.25, "label_selector": selector}
    cpu_only = offer(accelerators_per_node=0)
    assert replica_options(cpu_only, 0.25) == {"num_cpus": 0.25, "num_gpus": 0, "label_selector": selector}
    assert whole_node_options(cpu_only)["num_cpus"] == cpu_only.vcpus
    assert "ray.io/accelerator-type" not in node_labels(cpu_only)


@pytest.mark.parametrize("name", ["a/b", "-a", "a-", "x" * 64, ""])
def test_node_types_that_ray_cannot_label_are_refused(name: str) -> None:
    with pytest.raises(InvalidInput, match="rename it"):
        label_value(name)


def test_speed_of_a_simulated_accelerator() -> None:
    device = simulated_device({"COE_CPU_SHARE": "0.2", "COE_CALL_S": "0.002"})
    assert device is not None
    assert device.seconds(0.01) == pytest.approx(0.052)
    assert simulated_device({}) is None
    with pytest.raises(InvalidInput, match="COE_CALL_S"):
        simulated_device({"COE_CPU_SHARE": "1", "COE_CALL_S": "-1"})
    for bad in ("0", "2", "fast", "nan"):
        with pytest.raises(InvalidInput, match="COE_CPU_SHARE"):
            simulated_device({"COE_CPU_SHARE": bad})


def test_replicas_have_no_ports_of_their_own_where_ray_encrypts() -> None:
    """`1` and `true` are what Ray takes for yes."""
    told = {said: is_encrypted({"RAY_USE_TLS": said}) for said in ("1", "true", "True", "0", "false", "")}
    assert [said for said, is_so in told.items() if is_so] == ["1", "true", "True"]
    assert not is_encrypted({})
