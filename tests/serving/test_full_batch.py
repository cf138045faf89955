"""What a replica measures after its warm-up, on a clock that only its model advances."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest

from coe.members.base import BatchReply
from coe.members.checks.self_check import CheckSample, sample_file
from coe.members.devices.assignment import CPU, Device
from coe.serving import batch_executor
from coe.serving.batch_executor import BatchExecutor
from coe.serving.full_batch import calibrate, typical_batch
from coe.serving.pipeline import build_pipeline
from coe.types import Member, Placement, Pool
from coe.types.sizes import SizeCurve

LAUNCH_S = 0.01
CHARACTER_S = 1e-4
MEAN_LENGTH = 100
PLACEMENT = Placement.model_construct(
    member="large", batch_size=16, work_by_length=SizeCurve(sizes=(1, MEAN_LENGTH), work=(1 / MEAN_LENGTH, 1))
)


class TextModel:
    """A call takes the longer of its launches and its kernels. Only kernels take turns with busy neighbors."""

    now_s = 0.0
    busy_replicas = 1

    def ask(self, batch):
        self.now_s += max(LAUNCH_S, self.busy_replicas * CHARACTER_S * sum(map(len, batch.ravel())))
        return BatchReply(np.full((len(batch), 2), 0.5))

    def preprocessing(self):
        return ()


@pytest.fixture
def model(monkeypatch):
    model = TextModel()
    turns = SimpleNamespace(begin=lambda: None, end=lambda: 1 / model.busy_replicas)
    monkeypatch.setattr(batch_executor, "time", SimpleNamespace(perf_counter=lambda: model.now_s))
    monkeypatch.setattr(batch_executor, "GpuTurns", lambda _gpu: turns)
    return model


def texts(*lengths):
    return np.array([["x" * length] for length in lengths])


def started(model, folder, lengths=(10, 20, 40, 300), *, origin="data", runner="onnx", device=CPU, is_pipelined=False):
    member = Member.model_construct(name="large", runner=runner)
    pool = Pool.model_construct(classes=("a", "b"), input_shape=(1,), input_dtype="text", members=(member,))

    path = folder / sample_file("large")
    path.parent.mkdir()
    path.write_text(CheckSample(None, texts(*lengths), np.zeros(0), np.zeros(0), origin=origin).to_json())

    executor = BatchExecutor("node", device)
    predict = partial(executor.run, model)
    if is_pipelined:
        predict = build_pipeline(lambda _name: model, pool, PLACEMENT, executor).submit

    calibrate(executor, predict, pool, PLACEMENT, folder)
    return executor


@pytest.mark.parametrize("is_pipelined", [False, True])
@pytest.mark.parametrize("lengths", [(10, 20, 40, 150), (50, 400, 900)], ids=["short rows", "long rows"])
def test_a_full_batch_has_the_planned_work(model, tmp_path, lengths, is_pipelined):
    timed = started(model, tmp_path, lengths, is_pipelined=is_pipelined).full_batch

    assert timed.items == 16
    assert timed.busy_s == pytest.approx(16 * MEAN_LENGTH * CHARACTER_S, rel=0.1)


@pytest.mark.parametrize("options", [{"origin": "synthetic"}, {"lengths": (10, 20)}, {"runner": "callable"}], ids=str)
def test_a_batch_that_may_be_faster_than_the_clients_is_not_timed(model, tmp_path, options):
    assert started(model, tmp_path, **options).full_batch is None


@pytest.mark.parametrize("length", [5, 1000], ids=["launches", "kernels"])
def test_busy_neighbors_do_not_change_the_time_on_a_shared_gpu(model, tmp_path, length):
    executor = started(model, tmp_path, device=Device("T4", 0.25))
    alone_s = executor.run(model, texts(length)).busy_s

    model.busy_replicas = 4

    assert executor.run(model, texts(length)).busy_s == pytest.approx(alone_s)


@pytest.mark.parametrize("dtype", ["float32", "int64"])
def test_a_gpu_is_timed_on_rows_of_the_data_or_else_on_random_ones(tmp_path, dtype):
    member = Member.model_construct(name="large", runner="onnx")
    pool = Pool.model_construct(classes=("a", "b"), input_shape=(4,), input_dtype=dtype, members=(member,))

    random = typical_batch(pool, PLACEMENT, Device("T4"), tmp_path)
    assert (random.shape, random.dtype) == ((16, 4), dtype)
    assert 0.3 < random.mean() < 0.7

    rows = np.arange(8, dtype=dtype).reshape(2, 4)
    path = tmp_path / sample_file("large")
    path.parent.mkdir()
    path.write_text(CheckSample(None, rows, np.zeros(0), np.zeros(0), origin="data").to_json())
    assert np.array_equal(typical_batch(pool, PLACEMENT, Device("T4"), tmp_path), np.tile(rows, (8, 1)))
