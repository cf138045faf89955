"""CUDA graphs answer as eager mode does, and a CPU knows which models get them. See `test_runners_on_a_gpu`."""

import numpy as np
import pytest
import torch

from coe.io.data import images
from coe.members.devices.assignment import CPU
from coe.members.engines import cuda_graphs
from coe.members.engines.in_torch import TorchEngine
from coe.members.images.options import with_fast_preprocessing
from coe.members.shorthand import member_from
from coe.serving.batch_executor import BatchExecutor
from coe.serving.model_loading import loaded, loaded_on
from coe.types import Member, Pool
from tests.gpu import engine_networks
from tests.gpu.gpu_case import ITEMS, placement, pool_of
from tests.gpu.test_runners_on_a_gpu import IS_REAL, WHOLE, gpu  # noqa: F401
from tests.members import tiny_models
from tests.support import torchscript

pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

X = np.random.default_rng(0).normal(size=(40, 8)).astype(np.float32)


@pytest.fixture(autouse=True)
def _graphs_by_default(monkeypatch):
    monkeypatch.setattr("coe.types.pool.GRAPHS_BY_DEFAULT", True)


def network_pool(name, module="engine_networks", **fields):
    member = Member(name="net", model=f"tests.gpu.{module}:build", options={"name": name}, **fields)
    return Pool(classes=("no", "yes"), input_shape=(8,), members=(member,))


def on_cpu(pool, folder):
    return loaded_on(CPU, pool.members[0], pool, folder)


def replica(pool, folder, request, batch_size=16):
    """Return a runner that is ready on the GPU, and its alerts."""
    request.getfixturevalue("gpu")
    alerts = []
    return loaded(pool, placement(batch_size), str(folder), WHOLE, alerts.append), alerts


def graphs_of(runner):
    inner = runner.inner
    return (inner._task.engine if hasattr(inner, "_task") else inner._engine).graphs


@pytest.mark.parametrize(
    ("name", "module"),
    [
        *((name, "networks") for name in ("mlp", "conv2d", "lstm", "gru", "attention", "embedding", "bert", "vit")),
        ("changed input", "engine_networks"),
    ],
)
def test_every_batch_size_is_answered_as_on_a_cpu(name, module, tmp_path, request):
    pool = network_pool(name, module)
    reference = on_cpu(pool, tmp_path)
    assert reference.inner.graph_use(X, [5]).buckets.shape_for(5).rows == 8
    expected = reference.predict(X)

    runner, alerts = replica(pool, tmp_path, request)

    assert (graphs_of(runner).buckets.rows, len(graphs_of(runner)), alerts) == ((1, 2, 4, 8, 16), 5, [])
    replies = [(size, runner.predict(X[size : 2 * size])) for size in range(20, 0, -1)]
    for size, probs in replies:
        assert probs == pytest.approx(expected[size : 2 * size], abs=1e-4)


@pytest.mark.parametrize("runner_name", ["torch", "transformers"])
@pytest.mark.parametrize("engine", ["torch", "cuda_graphs"])
def test_the_engine_selects_graphs_in_plans_and_replicas(engine, runner_name, tmp_path, request, monkeypatch):
    monkeypatch.setattr("coe.types.pool.GRAPHS_BY_DEFAULT", False)
    pool = network_pool("counted", engine=engine)
    batch = X
    if runner_name == "transformers":
        tiny_models.saved(tmp_path / "m")
        member = member_from("net", {"transformers": "m", "engine": engine}, tmp_path)
        pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
        batch = np.array(tiny_models.TEXTS)[:, None]
    use = on_cpu(pool, tmp_path).inner.graph_use(batch, [1])

    runner, alerts = replica(pool, tmp_path, request)

    assert (use is not None) == bool(graphs_of(runner)) == (engine == "cuda_graphs")
    assert (runner.inner.variant.engine, alerts) == ("torch", [])


def test_a_query_never_captures_and_only_a_batch_outside_the_buckets_calls_the_module(tmp_path, request):
    runner, _ = replica(network_pool("counted"), tmp_path, request, batch_size=6)
    calls = engine_networks.Counted.calls
    calls[0] = 0

    for size in range(1, 7):
        runner.predict(X[:size])
    assert calls == [0]

    runner.predict(X[:7])
    runner.predict(X[:7])
    assert calls == [2]


def test_the_buckets_end_where_a_replay_takes_longer_than_the_launches(tmp_path, request, monkeypatch):
    monkeypatch.setattr(cuda_graphs, "_time_s", lambda _: 0.005)
    monkeypatch.setattr(cuda_graphs, "_time_replay_s", lambda _, inputs: 0.001 * inputs.rows)
    runner, alerts = replica(network_pool("counted"), tmp_path, request)
    calls = engine_networks.Counted.calls
    calls[0] = 0

    for size in (3, 4, 5):
        runner.predict(X[:size])

    assert (len(graphs_of(runner)), calls, alerts) == (3, [1], [])


def test_graphs_give_way_to_a_full_batch_that_needs_their_memory(tmp_path, request, monkeypatch):
    launch = TorchEngine.launch

    def launch_within_memory(engine, inputs, rows):
        if rows > 256 and engine.graphs:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return launch(engine, inputs, rows)

    monkeypatch.setattr(TorchEngine, "launch", launch_within_memory)
    runner, (alert,) = replica(network_pool("counted"), tmp_path, request, batch_size=512)

    assert "its CUDA graphs do not fit in its GPU memory" in alert
    assert (graphs_of(runner), runner.max_batch_size) == (None, None)


def test_passes_that_are_launched_together_keep_their_own_outputs(tmp_path, request):
    runner, _ = replica(network_pool("counted"), tmp_path, request)
    engine = runner.inner._engine
    expected = [engine.run(part) for part in np.split(X, 10)]

    launched = [engine.launch(part) for part in np.split(X, 10)]

    assert np.array_equal([pending.result().values for pending in launched], expected)


@pytest.mark.parametrize("name", engine_networks.EAGER)
def test_the_plan_knows_a_model_that_runs_eagerly(name, tmp_path, request):
    pool = network_pool(name)
    reference = on_cpu(pool, tmp_path)
    use = reference.inner.graph_use(X, [1])
    items = X[:5] * 200
    expected = reference.predict(items)

    runner, alerts = replica(pool, tmp_path, request)

    assert not alerts or (not IS_REAL and name in ("tolist", "upload")), "the stand-in's copies are no operations"
    assert use.buckets is None
    assert engine_networks.EAGER[name][0] in use.obstacle
    assert graphs_of(runner) is None
    assert runner.predict(items) == pytest.approx(expected, abs=1e-3)


@pytest.mark.parametrize(
    ("name", "reason"), [("other in a capture", "differs from eager mode"), ("waiting from four rows", "synchronizing")]
)
def test_a_failure_that_the_plan_did_not_foresee_falls_back_with_an_alert(name, reason, tmp_path, request):
    pool = network_pool(name)
    expected = on_cpu(pool, tmp_path).predict(X[:5] * 200)

    runner, (alert,) = replica(pool, tmp_path, request)

    assert "net runs in eager mode on g4dn.xlarge" in alert
    assert reason in alert
    assert runner.predict(X[:5] * 200) == pytest.approx(expected, abs=1e-3)
    assert len(graphs_of(replica(network_pool("counted"), tmp_path, request)[0])) == 5, "later captures still work"


def test_the_emulation_of_float16_on_a_cpu_is_no_obstacle(tmp_path):
    pool = network_pool("reshaping", precision="float16")

    assert loaded_on(None, pool.members[0], pool, tmp_path).inner.graph_use(X, [1]).obstacle == ""


def test_torchscript_is_captured(tmp_path, request):
    from tests.gpu.networks import build

    torchscript.trace(build("conv2d"), (torch.tensor(X),)).save(tmp_path / "net.pt")
    member = Member(name="net", weights="net.pt", options={"pickle": True})
    pool = Pool(classes=("no", "yes"), input_shape=(8,), members=(member,))
    reference = on_cpu(pool, tmp_path)
    assert reference.inner.graph_use(X, [1]).buckets is not None

    if IS_REAL:  # the stand-in cannot see into TorchScript
        runner, alerts = replica(pool, tmp_path, request)
        assert (len(graphs_of(runner)), alerts) == (5, [])
        assert runner.predict(X[:5]) == pytest.approx(reference.predict(X[:5]), abs=1e-4)


def test_an_index_outside_an_embedding_fails_its_item_alone_and_no_later_batch(tmp_path, request):
    runner, _ = replica(pool_of(tmp_path, "Embedded"), tmp_path, request)
    executor = BatchExecutor("node", WHOLE, ITEMS[:1])

    probs = executor.run(runner, np.array([*ITEMS, ITEMS[0], [1, 77, 0, 0]], dtype=np.float32)).probs

    assert len(graphs_of(runner)) == 5
    assert np.isnan(probs[:, 0]).tolist() == [False, False, False, True]
    assert runner.predict(ITEMS[[0, 1, 0]]).argmax(axis=1).tolist() == [1, 0, 1]


@pytest.mark.parametrize(("name", "is_channels_last"), [("reshaping", True), ("viewing", False)])
def test_convolutions_in_float16_get_channels_last_if_the_module_allows_it(name, is_channels_last, tmp_path, request):
    pool = network_pool(name, gpu_precision="float16")
    expected = on_cpu(pool, tmp_path).predict(X)

    runner, alerts = replica(pool, tmp_path, request)

    assert runner.inner._engine.module.layer.weight.is_contiguous() != is_channels_last
    assert runner.predict(X) == pytest.approx(expected, abs=0.01)
    assert not alerts


@pytest.mark.parametrize("kind", ["bert", "distilbert", "gpt2"])
def test_texts_with_and_without_padding_are_answered_as_alone(kind, tmp_path, request):
    texts = [*tiny_models.texts(20), "film " * 14, "film " * 15, "film " * 99]
    expected = tiny_models.alone(*tiny_models.saved(tmp_path / "m", kind), texts)
    member = member_from("net", {"transformers": "m", "engine": "torch"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    batch = np.array(texts)[:, None]
    use = on_cpu(pool, tmp_path).inner.graph_use(batch, [1, 16])

    runner, alerts = replica(pool, tmp_path, request)
    calls = []
    runner.inner._task.engine.module.register_forward_hook(lambda *_: calls.append(1))

    assert (use.obstacle, use.buckets.tokens, sum(shape.rows for shape in use.passes[16])) == ("", (16, 32), 16)
    assert (len(graphs_of(runner)), alerts) == (10, [])
    for rows in ([20], [21], [22], [20, 20], [0, 22, 1], list(range(7, 23))):
        assert runner.predict(batch[rows]) == pytest.approx(expected[rows], abs=1e-4)
    assert not calls


def test_a_model_that_padding_changes_runs_eagerly(tmp_path, request):
    expected = tiny_models.alone(*tiny_models.saved(tmp_path / "m", "fnet"))
    member = member_from("net", {"transformers": "m", "engine": "torch"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    batch = np.array(tiny_models.TEXTS)[:, None]
    assert on_cpu(pool, tmp_path).inner.graph_use(batch, [1]).obstacle == "padding changes its outputs"

    runner, alerts = replica(pool, tmp_path, request)

    assert (graphs_of(runner), alerts) == (None, [])
    assert runner.predict(batch) == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize(("runner_name", "passes"), [("transformers", [64, 8]), ("torch", [128])])
def test_images_are_normalized_inside_the_graph(runner_name, passes, tmp_path, request):
    member = network_pool("images", image={"resize": 8, "crop": 8, "mean": [0.5] * 3, "std": [0.2] * 3}).members[0]
    classes = ("no", "yes")
    if runner_name == "transformers":
        tiny_models.vit(tmp_path / "m")
        member = with_fast_preprocessing(member_from("net", {"transformers": "m", "engine": "torch"}, tmp_path))
        classes = tiny_models.NAMES

    pool = Pool(classes=classes, input_shape=(1,), input_dtype="picture", members=(member,))
    batch = np.array([[images.made_up(number)] for number in range(3)], dtype=object)
    reference = on_cpu(pool, tmp_path)
    use = reference.inner.graph_use(batch, [70])
    assert [use.buckets.shape_for(*shape).rows for shape in use.passes_of(70)] == passes
    expected = reference.predict(batch)

    runner, alerts = replica(pool, tmp_path, request)

    assert (len(graphs_of(runner)), alerts) == (5, [])
    assert runner.predict(batch) == pytest.approx(expected, abs=1e-4)


@pytest.mark.skipif(not IS_REAL, reason="needs a real GPU")
def test_a_compiled_module_is_captured_and_guarded(tmp_path, request):
    runner, alerts = replica(pool_of(tmp_path, "Embedded", engine="compile"), tmp_path, request)

    assert (runner.inner.variant.engine, len(graphs_of(runner)), alerts) == ("compile", 5, [])
    for size in (3, 40):
        assert runner.predict(np.resize(ITEMS, (size, 4))).argmax(axis=1).tolist() == ([1, 0] * 20)[:size]
        with pytest.raises(IndexError):
            runner.predict(np.full((size, 4), 77, dtype=np.float32))


def test_a_repair_that_ends_compilation_raises_an_alert(tmp_path, request, monkeypatch):
    if not IS_REAL:  # the compiler cannot trace the stand-in
        monkeypatch.setattr(torch, "compile", lambda module, **_: module)

    runner, (alert,) = replica(pool_of(tmp_path, "Scaled", engine="compile"), tmp_path, request)

    assert "rules out `engine: compile`" in alert
    assert runner.inner.variant.engine == "torch"
    assert runner.predict(ITEMS).argmax(axis=1).tolist() == [1, 0]
