"""Voters in one process on a GPU: all launch before any waits, and each keeps its own vote, time and failure."""

import threading
import time

import numpy as np
import pytest
import torch

from coe.errors import Unavailable
from coe.members.devices.assignment import CPU
from coe.members.engines.in_torch import TorchEngine
from coe.members.shorthand import member_from
from coe.serving import fused_timing
from coe.serving.fused_timing import loaded_pipeline, time_pipeline, trial_placement
from coe.serving.model_loading import loaded, loaded_on
from coe.types import Member, Pool
from tests.gpu.gpu_case import ITEMS, NETS
from tests.gpu.test_runners_on_a_gpu import IS_REAL, WHOLE, gpu  # noqa: F401
from tests.members import tiny_models

pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

TIMEOUT_S = 60.0
NETWORKS = ("mlp", "gru", "attention")
X = np.random.default_rng(0).normal(size=(40, 8)).astype(np.float32)

each_engine = pytest.mark.parametrize("engine", ["torch", "cuda_graphs"])


@pytest.fixture(autouse=True)
def _graphs_only_if_written(monkeypatch):
    monkeypatch.setattr("coe.types.pool.GRAPHS_BY_DEFAULT", False)


@pytest.fixture
def fused(tmp_path, request, monkeypatch):
    """Return a function that loads all models of a pool into one replica on the GPU."""

    def load_pool(pool):
        device = request.getfixturevalue("gpu")

        def load_in_thread(*arguments):
            device.__enter__()  # for the life of the model's thread
            return loaded(*arguments)

        monkeypatch.setattr(fused_timing, "loaded", load_in_thread)
        return loaded_pipeline(pool, trial_placement([member.name for member in pool.members], 8), tmp_path, WHOLE)

    return load_pool


def network_pool(engine):
    members = (Member(name=n, model="tests.gpu.networks:build", options={"name": n}, engine=engine) for n in NETWORKS)
    return Pool(classes=("no", "yes"), input_shape=(8,), members=tuple(members))


def sign_pool(folder, engine, *networks):
    (folder / "gpu_nets.py").write_text(NETS)
    members = (Member(name=name.lower(), model=f"gpu_nets:{name}", engine=engine) for name in networks)
    return Pool(classes=("no", "yes"), input_shape=(4,), members=tuple(members))


def alone_on_cpu(pool, folder, batch):
    return np.stack([loaded_on(CPU, member, pool, folder).predict(batch) for member in pool.members])


def ask(pipeline, batch):
    """Return the reply, with probabilities of shape (models, items, classes)."""
    reply = pipeline.submit(batch).result(TIMEOUT_S)
    return reply._replace(probs=reply.probs.reshape(-1, len(batch), reply.probs.shape[1]))


def observe_engines(monkeypatch, on_launch=lambda _: None, on_collect=lambda _: None):
    """Call these functions with a model's name, in its thread, before each pass starts and before it is collected."""
    launch = TorchEngine._launch

    def observed(engine, inputs, rows):
        name = threading.current_thread().name.removesuffix("_0")
        on_launch(name)
        collect = launch(engine, inputs, rows)
        return lambda: on_collect(name) or collect()

    monkeypatch.setattr(TorchEngine, "_launch", observed)


@each_engine
def test_networks_without_a_common_step_vote_as_they_do_alone(engine, fused, tmp_path):
    pool = network_pool(engine)
    expected = alone_on_cpu(pool, tmp_path, X)
    pipeline = fused(pool)

    for start, size in 5 * [(0, 8), (8, 1), (9, 5), (14, 8)]:
        rows = slice(start, start + size)
        assert ask(pipeline, X[rows]).probs == pytest.approx(expected[:, rows], abs=1e-3)


@each_engine
def test_text_models_vote_as_they_do_alone(engine, fused, tmp_path):
    tiny_models.saved(tmp_path / "m")
    entry = {"transformers": "m", "engine": engine}
    members = (
        member_from(name, entry, tmp_path).model_copy(update={"tokenization": tokenization})
        for name, tokenization in (("a", "pipelined"), ("b", "pipelined"), ("c", "inline"))
    )
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=tuple(members))
    texts = np.array([[" ".join(["good", "bad", "film"] * count)] for count in (1, 9, 2, 4)], dtype=object)
    expected = alone_on_cpu(pool, tmp_path, texts)

    assert ask(fused(pool), texts).probs == pytest.approx(expected, abs=1e-3)


@each_engine
def test_all_are_launched_before_any_is_collected(engine, fused, monkeypatch):
    pipeline = fused(network_pool(engine))
    events = []
    observe_engines(monkeypatch, lambda name: events.append(f"launch {name}"), events.append)

    ask(pipeline, X[:4])

    assert events == [*(f"launch {name}" for name in NETWORKS), *NETWORKS]


@pytest.mark.parametrize(("engine", "n_streams"), [("torch", 0), ("cuda_graphs", 3)])
def test_each_voter_gets_a_stream_only_together_with_graphs(engine, n_streams, fused, monkeypatch):
    pipeline = fused(network_pool(engine))
    assert sum(worker.model.stream is not None for worker in pipeline._workers) == n_streams

    if IS_REAL:
        streams = set()
        observe_engines(monkeypatch, lambda _: streams.add(torch.cuda.current_stream().cuda_stream))
        ask(pipeline, X[:4])
        assert len(streams) == max(1, n_streams)


@each_engine
def test_the_time_of_a_slow_voter_is_its_own(engine, fused, monkeypatch):
    pipeline = fused(network_pool(engine))
    ask(pipeline, X[:4])
    observe_engines(monkeypatch, lambda name: time.sleep(1.0 if name == "gru" else 0.0))

    shares = ask(pipeline, X[:4]).model_shares

    assert np.argmax(shares) == NETWORKS.index("gru")
    assert sum(shares) <= 1


@each_engine
def test_an_index_out_of_range_costs_one_vote_on_one_item(engine, fused, tmp_path):
    pipeline = fused(sign_pool(tmp_path, engine, "Embedded", "Sign"))
    items = ITEMS.copy()
    items[1, 1] = 99

    assert np.isnan(ask(pipeline, items).probs).any(axis=2).tolist() == [[False, True], [False, False]]
    assert not np.isnan(ask(pipeline, ITEMS).probs).any()


@pytest.mark.parametrize("step", ["on_launch", "on_collect"])
def test_a_voter_that_raises_has_its_own_error_and_is_not_timed(step, fused, tmp_path, monkeypatch):
    def fail(name):
        if name == "sign":
            raise ValueError("a bad weight")

    pipeline = fused(sign_pool(tmp_path, "torch", "Sign", "Fine"))
    observe_engines(monkeypatch, **{step: fail})

    reply = ask(pipeline, ITEMS)

    assert reply.model_errors == {"sign": "ValueError: a bad weight"}
    assert reply.probs[1].argmax(axis=1).tolist() == [1, 0]
    with pytest.raises(Unavailable, match="sign failed"):
        time_pipeline(pipeline, lambda size: ITEMS[:size], [2], min_runs=3, max_s=0.1)


@pytest.mark.parametrize("step", ["on_launch", "on_collect"])
def test_a_voter_that_hangs_is_skipped_until_it_returns(step, fused, tmp_path, monkeypatch):
    monkeypatch.setattr("coe.serving.pipeline.HUNG_S", 2.0)
    pipeline = fused(sign_pool(tmp_path, "torch", "Sign", "Fine"))
    released = threading.Event()

    def hang(name):
        if name == "sign":
            released.wait(TIMEOUT_S)

    observe_engines(monkeypatch, **{step: hang})

    assert [list(ask(pipeline, ITEMS).model_errors) for _ in range(2)] == [["sign"], ["sign"]]

    released.set()
    pipeline._workers[0]._latest_call.result(TIMEOUT_S)
    assert not ask(pipeline, ITEMS).model_errors
