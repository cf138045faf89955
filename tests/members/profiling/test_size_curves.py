"""Size curves follow a model's real dependence on the size of its items."""

from __future__ import annotations

import io
from functools import partial

import numpy as np
import pytest
from PIL import Image

from coe.cost.gpu_time import Work
from coe.io.data.images import as_request_item
from coe.io.data.lengths import item_lengths, length_function
from coe.members.base import Checked, Runner
from coe.members.preprocessing import Step
from coe.members.profiling import size_curves
from coe.members.profiling.size_curves import profile_sizes
from coe.members.profiling.stopwatch import CallTime
from coe.types import Member, Pool
from coe.types.sizes import WorkBySize

TEXTS = Pool(classes=("a", "b"), input_shape=(1,), input_dtype="text", members=(Member(name="m", runner="table"),))
PHOTOS = TEXTS.model_copy(update={"input_dtype": "picture"})
LIMIT = 512


class Model(Runner):
    """Adds its time to a virtual clock: 1 ms per call, and `item_s` of each text's length."""

    def __init__(self, item_s):
        self.item_s = item_s
        self.now_s = 0.0

    def load(self): ...

    def close(self): ...

    def memory_gib(self):
        return 0.0

    def predict(self, batch):
        self.now_s += 0.001 + sum(self.item_s(len(text)) for (text,) in batch)
        return np.full((len(batch), 2), 0.5, dtype=np.float32)


class Transformer(Model):
    def token_counts(self, batch):
        return np.array([min(LIMIT, len(text.split())) for (text,) in batch])

    def work(self, batch):
        tokens = self.token_counts(batch).astype(float)
        flops = (1e6 * tokens + 300 * tokens**2).mean()
        return Work(calls=100, weights=1e6, flops=flops, activations=tokens.mean(), peak_activations=tokens.mean())


def profile(monkeypatch, model, rows, pool=TEXTS, *, is_counted=False, is_timed=True):
    def time_call(call):
        started_s = model.now_s
        call()
        return CallTime(model.now_s - started_s)

    monkeypatch.setattr(size_curves, "time_call", time_call)
    return profile_sizes(Checked(model, "m", pool), rows, pool, is_counted=is_counted, is_timed=is_timed)


def texts(words):
    return np.array([" ".join(["word"] * count) for count in words])[:, np.newaxis]


MIXED = texts(np.random.default_rng(0).lognormal(3, 1.3, 256).astype(int) + 1)


@pytest.mark.parametrize("item_s", [lambda n: 1e-7 * n, lambda n: 1e-3 + 1e-4 * n, lambda n: 1e-5 * min(n, 300)])
def test_a_timed_curve_gives_the_long_rows_their_share_of_the_time(monkeypatch, item_s):
    _, by_size = profile(monkeypatch, Model(item_s), MIXED)

    lengths = item_lengths(MIXED, TEXTS)
    is_long = lengths > np.quantile(lengths, 0.8)
    true_s = np.array([item_s(length) for length in lengths])
    work = by_size.network.at_each(lengths)
    assert work[is_long].sum() / work.sum() == pytest.approx(true_s[is_long].sum() / true_s.sum(), rel=0.1)


def test_a_model_that_ignores_the_length_has_no_curve(monkeypatch):
    assert profile(monkeypatch, Model(lambda _: 1e-4), MIXED) == (None, WorkBySize())


def test_equal_rows_and_stated_timings_run_nothing(monkeypatch):
    model = Model(lambda n: 1e-4 * n)

    assert profile(monkeypatch, model, texts([20, 21, 22])) == (None, None)
    assert profile(monkeypatch, model, MIXED, is_timed=False) == (None, WorkBySize())
    assert model.now_s == 0


@pytest.mark.parametrize("every", [8, 20, 100])
def test_operations_are_those_of_all_rows_however_rare_the_documents(monkeypatch, every):
    model = Transformer(lambda _: 0.0)
    rows = texts([800 if n % every == 0 else 10 + n % 13 for n in range(256)])

    work, by_size = profile(monkeypatch, model, rows, is_counted=True)

    assert work.flops == pytest.approx(model.work(rows).flops, rel=0.03)
    assert (by_size.network.unit, by_size.network.sizes[-1]) == ("tokens", LIMIT)
    assert by_size.host.sizes[-1] == len(rows[0, 0])


def png(side):
    file = io.BytesIO()
    Image.new("RGB", (side, side)).save(file, "PNG")
    return file.getvalue()


def test_only_the_decoding_of_an_image_follows_its_pixels(monkeypatch):
    model = Model(lambda _: 1.0)

    def decode(row):
        model.now_s += 1e-8 * length_function(PHOTOS)(row)

    model.preprocessing = partial(tuple, [Step("decode", decode)])
    files = np.array([png(side) for side in (20, 20, 20, 60, 200)], dtype=object)[:, np.newaxis]

    _, by_size = profile(monkeypatch, model, files, PHOTOS)

    assert by_size.network is None
    assert by_size.host.at(200**2) / by_size.host.at(20**2) == pytest.approx(100, rel=0.01)


def test_routers_and_plans_count_the_same_pixels():
    length_of = length_function(PHOTOS)

    assert length_of([as_request_item(png(30))]) == length_of([png(30)]) == 900
    assert length_of([b"no image"]) == 0
