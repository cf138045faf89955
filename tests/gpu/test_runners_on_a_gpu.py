"""Runners and replicas on a GPU: the real one where torch has one, else the stand-in. `make test-gpu` runs these."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from coe.deploy import gpu_check
from coe.errors import Unavailable
from coe.io.data import images
from coe.members.devices.assignment import CPU, Device, placed_on
from coe.members.engines.in_torch import TorchEngine
from coe.members.hub import checkpoint
from coe.members.images.options import with_fast_preprocessing
from coe.members.shorthand import member_from
from coe.router.queries import DeviceLost
from coe.serving.batch_executor import BatchExecutor
from coe.serving.cluster.profile import _Measurement, measured_on
from coe.serving.model_loading import loaded, loaded_on
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaClosing, ReplicaConnection
from coe.types import MISSING_VOTE, BatchTiming, Pool
from tests.gpu.gpu_case import ITEMS, graph, placement, pool_of
from tests.gpu.stand_in import StandIn
from tests.members import reply_case, tiny_models

pytestmark = [pytest.mark.slow, pytest.mark.gpu]

IS_REAL = torch.cuda.is_available() or "COE_REAL_GPU" in os.environ
"""`make test-gpu` sets the variable where there is a GPU, so that one that torch cannot use fails the tests."""
WHOLE = Device("T4", 1.0, 15.0)
SMALL = Device("T4", 0.125, 6.0)
"""A share that leaves a model 256 MiB."""


@pytest.fixture
def gpu(monkeypatch: pytest.MonkeyPatch) -> Iterator[AbstractContextManager[Any]]:
    """The GPU, in this thread; other threads enter it themselves."""
    with (device := nullcontext() if IS_REAL else StandIn(monkeypatch)):
        yield device
        torch.cuda.set_per_process_memory_fraction(1.0)


@pytest.mark.usefixtures("gpu")
@pytest.mark.parametrize("precision", ["float32", "float16"])
def test_the_placement_decides_the_device_and_the_member_the_precision(tmp_path: Path, precision: str) -> None:
    pool = pool_of(tmp_path, "Sign", precision=precision)
    for device, kind in ((WHOLE, "cuda"), (CPU, "cpu")):
        runner = loaded_on(device, pool.members[0], pool, tmp_path)
        weight = runner.inner._engine.module.sides
        assert (weight.device.type, weight.dtype) == (kind, getattr(torch, precision))
        assert runner.predict(ITEMS).argmax(axis=1).tolist() == [1, 0]
    assert not torch.backends.cudnn.allow_tf32
    assert not torch.backends.cuda.cudnn_sdp_enabled()


def test_a_model_of_the_hub_answers_on_a_gpu_as_its_pipeline(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    tiny_models.saved(tmp_path / "m")
    request.getfixturevalue("gpu")
    member = member_from("net", {"transformers": "m", "precision": "float16"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    runner = loaded(pool, placement(), str(tmp_path), WHOLE)
    assert runner.compare().startswith("matches")
    assert (runner.inner._task.device, runner.inner._task.dtype) == ("cuda", torch.float16)
    assert runner.memory_gib() > 0


@pytest.mark.parametrize("decoding", ["likelihood", "greedy"])
def test_a_language_model_loads_straight_onto_a_gpu_and_answers_as_on_a_cpu(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, decoding: str
) -> None:
    reply_case.save_random(tmp_path)
    names = [
        f"{first} {second} {third}"
        for first in ("a", "my", "the")
        for second in ("late", "dull")
        for third in ("card", "film")
    ]

    def answer_on(device: Device) -> Any:
        with placed_on(device):
            runner, x = reply_case.runner_of(tmp_path, names, reply_case.texts(6), decoding=decoding)
            runner.load()
        assert runner.inner._task.shares_prefix
        return runner.predict(x)

    expected = answer_on(CPU)
    request.getfixturevalue("gpu")
    read_weights = checkpoint.read_weights
    devices = set()

    def noting_devices(*arguments: Any) -> Any:
        result = read_weights(*arguments)
        devices.update(weight.device.type for weight in result[0].parameters())
        return result

    monkeypatch.setattr(checkpoint, "read_weights", noting_devices)
    assert answer_on(WHOLE) == pytest.approx(expected, abs=1e-3)
    assert devices == {"cuda"}


@pytest.mark.parametrize("fitting_tokens", [10**6, 300], ids=["enough-memory", "little-memory"])
def test_no_pass_of_texts_exceeds_those_of_the_warm_up(
    tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, fitting_tokens: int
) -> None:
    shapes = []
    launch = TorchEngine.launch

    def launch_within_memory(engine: TorchEngine, inputs: Any) -> Any:
        if inputs["input_ids"].size > fitting_tokens:
            raise torch.OutOfMemoryError("CUDA out of memory")
        shapes.append((*inputs["input_ids"].shape, inputs["input_ids"].size))
        return launch(engine, inputs)

    tiny_models.saved(tmp_path / "m")
    request.getfixturevalue("gpu")
    monkeypatch.setattr(TorchEngine, "launch", launch_within_memory)
    member = member_from("net", {"transformers": "m"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    runner = loaded(pool, placement(16), str(tmp_path), WHOLE)
    warm_shapes = np.array(shapes)

    for text in (" ", "film " * 1000):
        runner.predict(np.full((16, 1), text))

    assert (np.array(shapes) <= warm_shapes.max(axis=0)).all()
    assert (np.array(shapes) >= warm_shapes.min(axis=0)).all()


def test_images_are_normalized_on_a_gpu_as_on_a_cpu(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    tiny_models.vit(tmp_path / "m")
    request.getfixturevalue("gpu")
    member = with_fast_preprocessing(member_from("net", {"transformers": "m", "precision": "float16"}, tmp_path))
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="picture", members=(member,))
    batch = np.array([[images.made_up(number)] for number in range(3)], dtype=object)

    on_gpu = loaded(pool, placement(), str(tmp_path), WHOLE)

    assert on_gpu.predict(batch) == pytest.approx(loaded_on(CPU, member, pool, tmp_path).predict(batch), abs=0.02)


@pytest.mark.usefixtures("gpu")
def test_a_graph_runs_on_the_gpu_or_says_which_provider_it_lacks(tmp_path: Path) -> None:
    import onnxruntime

    graph(tmp_path / "net.onnx")
    pool = Pool(classes=("no", "yes"), input_shape=(4,), members=(member_from("net", "net.onnx", tmp_path),))
    if "CUDAExecutionProvider" in onnxruntime.get_available_providers():
        assert loaded(pool, placement(), str(tmp_path), WHOLE).predict(ITEMS).argmax(axis=1).tolist() == [1, 0]
    else:
        with pytest.raises(Unavailable, match="has no CUDAExecutionProvider.*onnxruntime-gpu"):
            loaded(pool, placement(), str(tmp_path), WHOLE)


@pytest.mark.usefixtures("gpu")
def test_every_batch_size_is_warm(tmp_path: Path) -> None:
    pool = pool_of(tmp_path, "Wide")
    loaded(pool, placement(8, 0.125), str(tmp_path), SMALL)
    assert sys.modules["gpu_nets"].SIZES[-8:] == [8, 1, 2, 3, 4, 5, 6, 7]


@pytest.mark.usefixtures("gpu")
def test_a_replica_starts_with_the_batch_that_fits_and_raises_an_alert(tmp_path: Path) -> None:
    alerts: list[str] = []
    runner = loaded(pool_of(tmp_path, "Wide"), placement(64, 0.125), str(tmp_path), SMALL, alerts.append)
    sizes = sys.modules["gpu_nets"].SIZES
    sizes.clear()

    reply = BatchExecutor("node", SMALL, ITEMS[:1]).run(runner, np.tile(ITEMS, (20, 1)))

    assert reply.probs.argmax(axis=1).tolist() == [1, 0] * 20
    assert sizes == [16, 16, 8]
    assert ["runs batches of 16" in alert for alert in alerts] == [True]


@pytest.mark.usefixtures("gpu")
def test_weights_may_exceed_their_planned_memory_only_by_the_margin(tmp_path: Path) -> None:
    alerts: list[str] = []
    device = replace(SMALL, memory_gib=4.25)  # 32 MiB, or 86 with the margin

    def start(mib: int) -> Any:
        pool = pool_of(tmp_path, "Sign", options={"spare": mib * 2**18})
        return loaded(pool, placement(), str(tmp_path), device, alerts.append)

    assert start(40).predict(ITEMS).argmax(axis=1).tolist() == [1, 0]
    assert ["10% more GPU memory" in alert for alert in alerts] == [True]
    with pytest.raises(torch.OutOfMemoryError):
        start(100)


@pytest.mark.usefixtures("gpu")
def test_a_batch_that_runs_out_of_memory_is_halved(tmp_path: Path) -> None:
    pool = pool_of(tmp_path, "Wide")
    answer = partial(BatchExecutor("node", SMALL, ITEMS[:1]).run, loaded_on(SMALL, pool.members[0], pool, tmp_path))
    assert answer(np.tile(ITEMS, (32, 1))).probs.argmax(axis=1).tolist() == [1, 0] * 32
    assert sys.modules["gpu_nets"].SIZES == [64, 32, 16, 16, 32, 16, 16]


@pytest.mark.usefixtures("gpu")
def test_a_module_that_leaves_a_tensor_on_the_cpu_is_repaired(tmp_path: Path) -> None:
    runner = loaded(pool_of(tmp_path, "Scaled"), placement(), str(tmp_path), WHOLE)
    assert runner.predict(ITEMS).argmax(axis=1).tolist() == [1, 0]


@pytest.mark.usefixtures("gpu")
def test_an_index_outside_an_embedding_fails_its_item_alone(tmp_path: Path) -> None:
    pool = pool_of(tmp_path, "Embedded")
    answer = partial(BatchExecutor("node", WHOLE, ITEMS[:1]).run, loaded_on(WHOLE, pool.members[0], pool, tmp_path))
    probs = answer(np.array([ITEMS[0], [1, 77, 0, 0], ITEMS[1]], dtype=np.float32)).probs
    assert np.where(np.isnan(probs[:, 0]), MISSING_VOTE, probs.argmax(axis=1)).tolist() == [1, MISSING_VOTE, 0]


def lose_the_device(folder: Path, enter: Callable[[], object] = bool) -> None:
    """Send a replica an index that no guard sees."""
    pool = pool_of(folder, "Embedded", options={"is_function": True})

    def load() -> Any:
        enter()
        return partial(BatchExecutor("node", WHOLE, ITEMS[:1]).run, loaded(pool, placement(), str(folder), WHOLE))

    async def asked() -> None:
        server = ReplicaServer("replica", "127.0.0.1", load)
        router = ReplicaConnection(await server.address("127.0.0.1"))
        await router.predict(ITEMS)
        server.check_health()
        with pytest.raises(DeviceLost, match="device-side assert"):
            await router.predict(np.array([ITEMS[0], [1, 77, 0, 0]], dtype=np.float32))
        with pytest.raises(RuntimeError, match="is being replaced.*device-side assert"):
            server.check_health()
        with pytest.raises(ReplicaClosing):  # so the router takes other batches to other replicas
            await router.predict(ITEMS)
        router.close()
        await server.close()

    asyncio.run(asked())


def test_after_a_device_side_assert_the_replica_fails_its_health_check(tmp_path: Path, gpu: Any) -> None:
    if not IS_REAL:
        lose_the_device(tmp_path, gpu.__enter__)
        return
    with ProcessPoolExecutor(
        1, multiprocessing.get_context("spawn")
    ) as apart:  # the error lasts as long as its process
        apart.submit(lose_the_device, tmp_path).result()


@pytest.mark.usefixtures("gpu")
def test_memory_is_measured_for_each_model_and_batch_and_the_rows_are_repeated(tmp_path: Path) -> None:
    large, wide = pool_of(tmp_path, "Sign", options={"spare": 2**25}), pool_of(tmp_path, "Wide")
    work = _Measurement(large, tmp_path, (1, 8, 64), 3, 0.01, "2026-12-01", ITEMS, rows=np.tile(ITEMS, (10, 1)))
    first = measured_on(WHOLE, large.members[0], work, tmp_path)
    second = measured_on(SMALL, wide.members[0], replace(work, pool=wide), tmp_path)
    assert first.memory_gib >= 1 / 8 > second.memory_gib, "the peak of the model before does not count"
    assert [t.batch_size for t in second.timings] == [1, 8], "64 do not fit"
    assert second.timings[1].memory_gib >= 8 * 12 / 1024 > second.timings[0].memory_gib
    assert second.repeated.answers.tolist() == [1, 0] * 10


@pytest.mark.usefixtures("gpu")
def test_larger_batches_are_measured_while_they_gain_and_fit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def launch_bound_up_to_16(_predict: Any, _make_batch: Any, sizes: list[int], **_: Any) -> tuple[BatchTiming, ...]:
        return tuple(BatchTiming(batch_size=n, latency_p50_s=max(16, n), latency_p99_s=max(16, n)) for n in sizes)

    def largest(network: str, device: Device) -> int:
        pool = pool_of(tmp_path, network)
        work = _Measurement(pool, tmp_path, (1, 2), 3, 0.01, "2026-12-01", ITEMS, tries_larger=True)
        return measured_on(device, pool.members[0], work, tmp_path).timings[-1].batch_size

    monkeypatch.setattr("coe.serving.cluster.profile.measure", launch_bound_up_to_16)

    assert largest("Sign", WHOLE) == 32
    assert largest("Wide", SMALL) < 32


@pytest.mark.usefixtures("gpu")
def test_doctor_computes_on_the_gpu() -> None:
    report = gpu_check.tried()
    assert report.is_usable
    assert f"torch {torch.__version__} with CUDA" in str(report)
