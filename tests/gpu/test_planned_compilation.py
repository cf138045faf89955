"""`coe plan --measure` times networks compiled and side by side, and plans and replicas follow its result."""

from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch

import coe
from coe.cost.capacity import service_s
from coe.cost.shared_replicas import replica_profile
from coe.errors import Unavailable
from coe.members.devices.torch_device import stop_compiling
from coe.members.profiling.compilation import is_faster
from coe.members.shorthand import member_from
from coe.serving import fused_timing
from coe.serving.cluster import profile as profiler
from coe.serving.fused_timing import trial_placement
from coe.serving.model_loading import loaded
from coe.types import BatchTiming, Pool
from tests.gpu.gpu_case import ITEMS, pool_of, project
from tests.gpu.test_runners_on_a_gpu import IS_REAL, WHOLE, gpu  # noqa: F401
from tests.members import tiny_models

pytestmark = [pytest.mark.slow, pytest.mark.gpu, pytest.mark.filterwarnings("ignore")]

SIGN = {"torch": "gpu_nets:Sign", "precision": "float32"}
COMPILED = trial_placement(["net"], 4, compiled=["net"])
EAGER_S = 0.01


def timings(sizes, batch_s):
    return tuple(BatchTiming(batch_size=n, latency_p50_s=batch_s(n), latency_p99_s=batch_s(n)) for n in sizes)


def failing_compiler(_module, **_):
    def fail(*_):
        raise RuntimeError("no C compiler")

    return fail


COMPILERS = {
    "equal": lambda module, **_: module,
    "differs": lambda module, **_: lambda x: -module(x),
    "fails": failing_compiler,
}


class LocalProber:
    """Stands in for the Ray actor. Its tasks are functions, which `result_of` calls."""

    def __init__(self, *arguments):
        self._prober = profiler._Prober(*arguments)

    def __getattr__(self, name):
        return SimpleNamespace(remote=lambda *args, **kwargs: partial(getattr(self._prober, name), *args, **kwargs))


def result_of(task, *_):
    try:
        return task()
    except RuntimeError as error:
        raise Unavailable(str(error)) from error


@pytest.fixture
def measure(monkeypatch, request):
    """Return a function that measures a project in this process, where every batch takes a given time."""

    def measure_project(opened, compiler="equal", compiled_s=EAGER_S, together_s=EAGER_S):
        def time_alone(predict, _make_batch, sizes, **_):
            is_compiled = predict.__self__.inner.variant.engine == "compile"
            return timings(sizes, lambda n: n * (compiled_s if is_compiled else EAGER_S))

        def time_together(predict, make_batch, sizes, **_):
            predict(make_batch(2))
            return timings(sizes, lambda n: n * together_s)

        def load_in_thread(*arguments):
            device.__enter__()
            return loaded(*arguments)

        opened.plan()
        device = request.getfixturevalue("gpu")
        actors = SimpleNamespace(options=lambda **_: SimpleNamespace(remote=LocalProber))
        in_this_thread = nullcontext(SimpleNamespace(map=map))
        for name, value in {
            "connected": nullcontext,
            "ThreadPoolExecutor": lambda _: in_this_thread,
            "_offers_to_profile": lambda prices: [(prices.offer("g4dn.xlarge"), {})],
            "_hop_p99_s": lambda *_: 0.001,
            "_answer_of": result_of,
            "measure": time_alone,
            "describe_device": lambda: "a T4",
            "ray": SimpleNamespace(remote=lambda _: actors, kill=lambda _: None),
        }.items():
            monkeypatch.setattr(profiler, name, value)
        monkeypatch.setattr("coe.project.code_packages.packages", lambda *_: {})
        monkeypatch.setattr(fused_timing, "measure", time_together)
        monkeypatch.setattr(fused_timing, "loaded", load_in_thread)
        monkeypatch.setattr(torch, "compile", COMPILERS[compiler])
        monkeypatch.chdir(opened.folder)

        opened.measure("a cluster")
        return coe.open(opened.folder)

    return measure_project


@pytest.mark.parametrize(
    ("entry", "compiler", "compiled_s", "is_chosen"),
    [
        pytest.param(SIGN, "equal", EAGER_S / 2, True, id="faster"),
        pytest.param(SIGN, "equal", EAGER_S / 1.05, False, id="within-noise"),
        pytest.param(SIGN, "differs", EAGER_S / 2, False, id="other-outputs"),
        pytest.param(SIGN, "fails", EAGER_S / 2, False, id="no-compiler"),
        pytest.param(SIGN | {"engine": "torch"}, "equal", EAGER_S / 2, False, id="written-engine"),
    ],
)
def test_a_plan_compiles_a_network_if_that_was_faster_and_equal(
    entry, compiler, compiled_s, is_chosen, measure, tmp_path
):
    opened = measure(project(tmp_path, entry, placement={"net": "T4"}), compiler, compiled_s)

    assert opened.plan().placements[0].compiled == (("net",) if is_chosen else ())
    assert service_s(opened.profiles().find("net", "T4"), 1) == (compiled_s if is_chosen else EAGER_S)


def test_the_voters_of_a_tier_get_a_timing_of_their_own(measure, tmp_path):
    keys = {
        "models": dict.fromkeys(("a", "b", "net"), SIGN),
        "cascade": [{"ask": ["a", "b"], "answer_if": "all agree"}, "net"],
        "placement": dict.fromkeys(("a", "b", "net"), "T4"),
    }
    opened = measure(project(tmp_path, SIGN, "200/s", **keys), together_s=1.25 * EAGER_S)

    assert service_s(replica_profile(["b", "a"], "T4", opened.profiles()), 8) == pytest.approx(8 * 1.25 * EAGER_S)
    assert opened.plan().placements[0].members == ("a", "b")

    apart = project(tmp_path, SIGN, "200/s", **keys, share_replicas=False)
    assert not any(placement.shared for placement in apart.plan().placements)


def test_a_gain_in_small_batches_does_not_outweigh_a_lower_throughput():
    eager = timings((1, 2, 64), lambda n: 1 + n / 64)

    assert is_faster(timings((1, 2, 64), lambda n: 0.1 + n / 64), eager)
    assert not is_faster(timings((1, 2, 64), lambda n: 0.1 + n / 16), eager)


def test_a_replica_that_cannot_compile_runs_eagerly_with_an_alert(tmp_path, monkeypatch, request):
    monkeypatch.setattr(torch, "compile", failing_compiler)
    request.getfixturevalue("gpu")
    alerts = []

    runner = loaded(pool_of(tmp_path, "Sign"), COMPILED, str(tmp_path), WHOLE, alerts.append)

    assert runner.predict(ITEMS).argmax(axis=1).tolist() == [1, 0]
    assert "could not be compiled (no C compiler)" in alerts[-1]


def test_a_replica_compiles_a_model_of_the_hub_as_planned(tmp_path, monkeypatch, request):
    tiny_models.saved(tmp_path / "m")
    member = member_from("net", {"transformers": "m"}, tmp_path)
    pool = Pool(classes=tiny_models.NAMES, input_shape=(1,), input_dtype="text", members=(member,))
    texts = np.array([["good film"], ["bad bad bad film"]], dtype=object)
    if not IS_REAL:
        monkeypatch.setattr(torch, "compile", COMPILERS["equal"])
    request.getfixturevalue("gpu")

    eager, compiled = (loaded(pool, p, str(tmp_path), WHOLE) for p in (trial_placement(["net"], 4), COMPILED))

    assert compiled.inner._task.engine.name == "compile"
    assert compiled.predict(texts) == pytest.approx(eager.predict(texts), abs=1e-3)


def test_a_new_shape_waits_for_no_compiler():
    graphs = []
    double = torch.compile(lambda x: 2 * x, backend=lambda graph, _: graphs.append(graph) or graph, dynamic=False)
    double(torch.ones(2))

    with torch.compiler.set_stance("default"):  # which restores the stance
        stop_compiling()
        assert double(torch.ones(3)).tolist() == [2, 2, 2]
    assert len(graphs) == 1
