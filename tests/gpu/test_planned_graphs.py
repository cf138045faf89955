"""What a plan assumes of CUDA graphs and of its own precision, and the passes that it shares with the service."""

import itertools

import numpy as np
import pytest

import coe
from coe.cost import accelerators, gpu_time
from coe.cost.estimate import CoreTimes, estimated, speed_of
from coe.cost.machines import offers
from coe.members.hub.lengths import MAX_PADDED_TOKENS, bucket_groups, packed_groups
from coe.members.profiling import estimate
from coe.members.runners.torch_runner import TorchRunner
from coe.project.stages import cpu_timer
from coe.types.shapes import Buckets, GraphUse, PassCosts, Shape, packed_shape
from coe.types.variants import Variant
from tests.gpu.gpu_case import project

SMALL = gpu_time.Work(calls=120, weights=11e6, flops=5e8, activations=2e6, peak_activations=1e5)
FACTS = {"member": "net", "seconds": {1: 0.1}, "load_s": 1, "uses_gpu": True, "machine": "", "code": ""}
EAGER = CoreTimes(memory_gib=0.1, work=SMALL, **FACTS)
CAPTURED = EAGER.model_copy(update={"graphs": GraphUse(buckets=Buckets())})
T4 = offers(["aws/g4dn.xlarge"]).offer("g4dn.xlarge")


def on_a_t4(times):
    return {timing.batch_size: timing for timing in estimated(times, T4, speed_of(T4), "2026-12-01").timings}


def test_graphs_shorten_small_batches_pad_them_and_take_memory():
    eager, captured = on_a_t4(EAGER), on_a_t4(CAPTURED)

    assert captured[1].latency_p50_s < eager[1].latency_p50_s / 4
    assert captured[10].latency_p50_s == captured[16].latency_p50_s
    assert captured[64].latency_p50_s == eager[64].latency_p50_s, "its kernels take longer than their launches"
    assert all(captured[size].memory_gib > eager[size].memory_gib for size in (1, 16, 64))


def packed(times, share=1.0, buckets=None):
    """The times of texts with 32 tokens, which padding would double."""
    sizes = (1, 2, 4, 8, 16, 32, 64, 128, 256)
    passes = {size: (packed_shape(np.full(size, 32)),) for size in sizes}
    use = GraphUse(buckets=buckets or Buckets.for_packed_texts(), item_size=32, passes=passes, packed_share=share)
    return times.model_copy(update={"graphs": use, "gpu_passes": {size: (2.0 * size,) for size in sizes}})


@pytest.mark.parametrize("buckets", [None, Buckets(rows=(2048,), tokens=(8,))], ids=["graphs", "none is kept"])
def test_packed_texts_are_planned_without_their_padding_and_the_last_layer(buckets):
    whole, shortened = (on_a_t4(packed(EAGER, share, buckets))[64].latency_p50_s for share in (1.0, 0.75))

    assert whole == pytest.approx(on_a_t4(EAGER)[64].latency_p50_s)
    assert shortened < 0.8 * whole


def test_the_baseline_a_compiled_model_and_another_makers_gpu_keep_their_padding():
    times = packed(EAGER)

    assert on_a_t4(times.as_run_today())[64].latency_p50_s > 1.8 * on_a_t4(times)[64].latency_p50_s
    assert times.on(accelerators.find("T4")).graphs.is_packed
    assert times.on(accelerators.find("MI300X")).graphs is None
    assert times.model_copy(update={"engine": "compile"}).on(accelerators.find("T4")).graphs is None


@pytest.mark.parametrize("seed", range(5))
def test_joined_texts_take_few_passes_within_their_limits_and_little_padding(seed):
    lengths = np.random.default_rng(seed).lognormal(3, 0.7, 2000).astype(int) + 2
    lengths[0] = 5000
    buckets = Buckets.for_packed_texts()

    passes = [lengths[rows] for rows in packed_groups(lengths, 4096)]
    shapes = [buckets.shape_for(*packed_shape(own)) for own in passes]

    assert sorted(np.concatenate(passes)) == sorted(lengths)
    assert all(len(own) == 1 or own.sum() <= 4096 for own in passes)
    assert len(passes) <= lengths.sum() // 4096 + 1
    assert sum(shape.size for shape in shapes) < 1.1 * lengths.sum()


def test_one_long_text_does_not_widen_the_arrays_of_many_short_ones():
    lengths = np.array([*[5] * 2000, 8000])

    assert max(len(rows) * lengths[rows].max() for rows in packed_groups(lengths, 32_768)) <= MAX_PADDED_TOKENS


def test_a_faster_gpu_has_larger_buckets():
    t4, h100 = (CAPTURED.on(accelerators.find(name)).buckets.shapes()[-1] for name in ("T4", "H100"))

    assert t4.rows < h100.rows == 256


@pytest.mark.parametrize(("precision", "on_t4"), [("float16", "float16"), ("bfloat16", "float32")])
def test_the_plans_precision_is_estimated_as_a_written_one_where_the_gpu_has_it(precision, on_t4):
    planned = CAPTURED.model_copy(update={"gpu_precision": precision})
    written = CAPTURED.model_copy(update={"precision": on_t4, "memory_gib": 0.1 if on_t4 == "float32" else 0.05})

    assert on_a_t4(planned) == on_a_t4(written)
    assert planned.variant_on(None) == Variant()
    assert planned.as_run_today() == EAGER == EAGER.as_run_today()


@pytest.mark.parametrize("seed", range(20))
def test_texts_are_grouped_at_the_least_cost_of_any_division_between_buckets(seed):
    random = np.random.default_rng(seed)
    lengths = random.choice([16, 32, 64, 128, 700], random.integers(1, 40))
    buckets = Buckets.for_texts(512).up_to(size=2048)
    costs = PassCosts(replay=random.choice([10, 300]), launches=2048)

    def cost(groups):
        shapes = [Shape(len(group), max(group)) for group in groups]
        padded = [buckets.shape_for(*shape) for shape in shapes]
        return sum(
            costs.replay + bucket.size if bucket else max(costs.launches, costs.replay + shape.size)
            for shape, bucket in zip(shapes, padded, strict=True)
        )

    rising = np.sort(lengths)
    steps = np.flatnonzero(np.diff(rising)) + 1
    divisions = (cuts for count in range(len(steps) + 1) for cuts in itertools.combinations(steps, count))
    passes = bucket_groups(lengths, buckets, costs, 10**6)

    assert sorted(np.concatenate(passes)) == list(range(len(lengths)))
    assert cost([lengths[rows] for rows in passes]) == min(cost(np.split(rising, cuts)) for cuts in divisions)


def test_no_pass_exceeds_its_limit_of_tokens():
    lengths = np.array([*[100] * 50, 900, 3])

    passes = bucket_groups(lengths, Buckets.for_texts(512), PassCosts(10**6, 10**6), 800)

    assert all(len(rows) == 1 or len(rows) * lengths[rows].max() <= 800 for rows in passes)


@pytest.mark.slow
def test_stored_times_gain_their_graphs_without_being_measured_again(tmp_path, monkeypatch):
    def untested(*args, **options):
        return estimate.core_times(*args, **options).model_copy(update={"graphs": None})

    monkeypatch.setattr(TorchRunner, "work", lambda *_: SMALL)
    with monkeypatch.context() as earlier:
        earlier.setattr(cpu_timer, "core_times", untested)
        earlier.setattr(cpu_timer, "lacks_graph_test", lambda _: False)
        before = project(tmp_path, {"torch": "gpu_nets:Sign", "engine": "cuda_graphs"}).profiles().find("net", "T4")

    monkeypatch.setattr(cpu_timer, "core_times", None)
    after = coe.open(tmp_path).profiles().find("net", "T4")

    assert ("CUDA graphs" in before.source, "CUDA graphs" in after.source) == (False, True)
    assert after.timings[0].latency_p50_s < before.timings[0].latency_p50_s / 4
