"""The limit after which a replica counts as hung."""

import threading

import numpy as np
import pytest

from coe.members.base import BatchReply
from coe.serving.model_worker import LoadedModel, ModelWorker
from coe.serving.pipeline import Pipeline
from coe.serving.watchdog import Watchdog


@pytest.mark.parametrize(
    ("slo_s", "load_s", "calls", "is_hung"),
    [
        pytest.param(1, 1, [(1, 0.01), (1, 31)], True, id="a deadlock"),
        pytest.param(1, 1, [(1, 0.01), (1, 25)], False, id="a pause"),
        pytest.param(10, 1, [(1, 0.01), (1, 90)], False, id="a long SLO"),
        pytest.param(1, 1, [(1, 200)], False, id="a first call that compiles"),
        pytest.param(1, 1, [(1, 400)], True, id="a first call that hangs"),
        pytest.param(1, 80, [(1, 0.01), (2, 100)], False, id="a new shape compiles as the warm-up did"),
        pytest.param(1, 1, [(1, 0.5), (1000, 290)], False, id="a bulk request"),
        pytest.param(1, 1, [(1, 0.5), (10**6, 301)], True, id="a hang on the largest input so far"),
        pytest.param(1, 1, [(1000, 0.05), (1, 0.05), (1000, 31)], True, id="a hang on a long text after a short one"),
        pytest.param(1, 1, [(1, 20), (1, 190), (8, 370)], False, id="a slow CPU"),
    ],
)
def test_only_a_call_far_beyond_the_slo_and_the_usual_time_is_hung(slo_s, load_s, calls, is_hung):
    elapsed_s = []
    watchdog = Watchdog(slo_s, lambda: sum(elapsed_s))
    elapsed_s.append(load_s)
    watchdog.on_loaded()

    def is_hung_after(items, duration_s):
        return bool(watchdog.run(lambda: elapsed_s.append(duration_s) or watchdog.hang(), np.zeros(items)))

    assert [is_hung_after(*call) for call in calls] == [False] * (len(calls) - 1) + [is_hung]
    assert not watchdog.hang()


def test_a_shared_replica_is_hung_although_its_other_model_answers():
    elapsed_s = []
    watchdog = Watchdog(1.0, lambda: sum(elapsed_s))
    released = threading.Event()
    workers = [
        ModelWorker("stuck", lambda: LoadedModel((), lambda _: released.wait()), hung_after_s=0.01),
        ModelWorker("fine", lambda: LoadedModel((), lambda _: BatchReply(np.ones((1, 2))))),
    ]
    pipeline = Pipeline(workers, 2, lambda work, _: work(), watchdog=watchdog)

    try:
        assert list(pipeline.submit(np.zeros((1, 1))).result().model_errors) == ["stuck"]
        assert not watchdog.hang()
        elapsed_s.append(1000)
        assert watchdog.hang()
    finally:
        released.set()
