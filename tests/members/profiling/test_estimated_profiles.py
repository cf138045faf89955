"""Profiles without a cluster: what is timed here, and what is made of it for machines that are not here."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.cost.estimate import CoreTimes, estimated, simulated_speed, speed_of
from coe.cost.machines import laptop, offers
from coe.cost.model import usd_per_item
from coe.members.profiling.estimate import is_cpu_only, profiles_on
from coe.types import Member, Pool, Prices

MACHINES = offers(["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge", "gcp/a2-highgpu-1g"])
CODE = """
import time
import numpy as np

def uniform(batch):
    return np.full((len(batch), 2), 0.5, dtype=np.float32)

def busy(batch):
    until = time.process_time() + 0.002 * len(batch)
    while time.process_time() < until:
        pass
    return uniform(batch)
"""


def pool(folder: Path, *functions: str) -> Pool:
    (folder / "timed.py").write_text(CODE)
    members = tuple(Member(name=f, runner="callable", model=f"timed:{f}") for f in functions)
    return Pool(classes=("a", "b"), input_shape=(3,), members=members)


def times(core_s: float, uses_gpu: bool = True) -> CoreTimes:
    return times_of("m", {1: core_s, 16: 16 * core_s}, uses_gpu)


def times_of(member: str, seconds: dict[int, float], uses_gpu: bool = True) -> CoreTimes:
    return CoreTimes(
        member=member, seconds=seconds, memory_gib=0.1, load_s=1.0, uses_gpu=uses_gpu, machine="a CPU", code=""
    )


def test_small_models_are_cheapest_on_cpus_and_cheap_cards_and_large_ones_on_fast_cards() -> None:
    cheapest = []
    for core_s in (1e-5, 2e-3, 1e-1):
        usd = {}
        for offer in MACHINES.offers:
            speed = speed_of(offer)
            assert speed is not None
            usd[offer.accelerator] = usd_per_item(estimated(times(core_s), offer, speed, "2026-12-01"), offer, 16)
        gpus = {k: v for k, v in usd.items() if not k.startswith("CPU")}
        cheapest.append((min(usd, key=usd.__getitem__).partition("-")[0], min(gpus, key=gpus.__getitem__)))
    assert cheapest == [("CPU", "T4"), ("T4", "T4"), ("L4", "L4")]


def test_simulated_cards_differ_as_real_ones_do() -> None:
    """On the laptop's fleet a small network belongs on the T4 and a larger one on the L4, by the planner's own sums."""
    cards = [o for o in laptop().prices.offers if o.accelerators_per_node]
    cheapest = {}
    for name, call_s, item_s in (("small", 6e-5, 1e-6), ("large", 5e-4, 5e-4)):
        core = times_of(name, {size: call_s + size * item_s for size in (1, 4, 16)})
        speeds = {o.accelerator: (o, simulated_speed(o)) for o in cards}
        usd = {
            a: usd_per_item(estimated(core, o, s, "2026-12-01"), o, 4) for a, (o, s) in speeds.items() if s is not None
        }
        assert len(usd) == 3
        cheapest[name] = min(usd, key=usd.__getitem__)
    assert cheapest == {"small": "T4", "large": "L4"}


def test_an_estimate_says_so_and_its_p99_holds_the_error() -> None:
    t4 = MACHINES.offer("g4dn.xlarge")
    speed = speed_of(t4)
    assert speed is not None
    found = estimated(times(0.1), t4, speed, "2026-12-01")
    assert (found.origin, found.error_factor) == ("estimated", speed.error_factor)
    # one call, and a core's work over 50 cores
    assert found.timings[0].latency_p50_s == pytest.approx(0.002 + 0.1 / 50)


def test_torch_takes_main_memory_beside_a_model_but_none_on_its_gpu():
    plain = times(0.1)
    with_torch = plain.model_copy(update={"imports_torch": True})
    cpus, t4 = offers(["aws/c7i.xlarge"]).offers[0], MACHINES.offer("g4dn.xlarge")

    def memory_gib(core_times, offer):
        return estimated(core_times, offer, speed_of(offer), "2026-12-01").memory_gib

    assert memory_gib(with_torch, cpus) > plain.memory_gib + 0.48  # a small transformer's process, as measured
    assert memory_gib(with_torch, t4) == memory_gib(plain, t4)


@pytest.mark.parametrize("prices", [MACHINES, laptop().prices], ids=["rented", "simulated"])
def test_a_cpu_only_model_has_no_profile_on_a_gpu(prices: Prices) -> None:
    gpus = {offer.accelerator for offer in prices.offers if offer.accelerators_per_node}
    assert not gpus & {p.accelerator for p in profiles_on([times(0.1, uses_gpu=False)], prices).profiles}
    assert gpus <= {p.accelerator for p in profiles_on([times(0.1)], prices).profiles}


def test_a_network_stays_on_the_simulated_gpus_which_are_slower_than_the_cpus_beside_them() -> None:
    assert {p.accelerator for p in profiles_on([times(0.1)], laptop().prices).profiles} == {"T4", "L4", "A100"}


@pytest.mark.parametrize(("operator", "domain", "expected"), [("Relu", "", False), ("Scaler", "ai.onnx.ml", True)])
def test_an_onnx_graph_is_cpu_only_if_it_uses_a_classical_operator(tmp_path, operator, domain, expected):
    helper = pytest.importorskip("onnx.helper", reason="needs pip install onnx")
    graph = helper.make_graph([helper.make_node(operator, ["x"], ["y"], domain=domain)], "network", [], [])
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 2)]  # as in every export of tf2onnx
    (tmp_path / "m.onnx").write_bytes(helper.make_model(graph, opset_imports=opsets).SerializeToString())

    assert is_cpu_only(Member(name="m", runner="onnx", weights="m.onnx"), tmp_path) == expected
