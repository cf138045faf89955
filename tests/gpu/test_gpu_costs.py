"""The limits of a GPU node in plans and bills: memory, vCPUs, and turns on a shared device."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from coe.cost import accelerators, gpu_time
from coe.cost.capacity import SHARES, fits, on_node, replica_throughput_per_s, service_s
from coe.cost.estimate import CoreTimes, estimated, speed_of
from coe.cost.machines import offers, price_list
from coe.members.base import BatchReply
from coe.members.devices.assignment import Device
from coe.serving.batch_executor import BatchExecutor
from coe.types import Offer, Profile
from coe.types.variants import Variant, with_variants

RESNET = gpu_time.Work(calls=175, weights=25.6e6, flops=8.2e9, activations=80e6, peak_activations=2.4e6)
MACHINES = offers(["aws/g4dn.xlarge", "aws/g4dn.4xlarge"])
FOUR, SIXTEEN = MACHINES.offer("g4dn.xlarge"), MACHINES.offer("g4dn.4xlarge")


def resnet(work: gpu_time.Work = RESNET, host_item_s: float = 0.0) -> Profile:
    facts = {"member": "m", "memory_gib": 0.1, "load_s": 1, "uses_gpu": True, "machine": "", "code": ""}
    times = CoreTimes(seconds={1: 0.1}, work=work, host_item_s=host_item_s, decodes_in_threads=True, **facts)
    return estimated(times, FOUR, speed_of(FOUR), "2026-12-01")


def test_a_t4_has_15_gib_and_every_gpu_of_nvidia_a_capability() -> None:
    assert {o.accelerator_memory_gib for o in price_list().offers if o.accelerator == "T4"} == {15}
    assert accelerators.find("T4", 16) is accelerators.find("Tesla T4")
    assert [a.name for a in accelerators.ACCELERATORS if a.capability is None] == ["MI300X", "CPU-i9-10940X"]


@pytest.mark.parametrize(
    ("precision", "items", "published_s"), [("float32", 1, 0.0104), ("float32", 64, 0.0533), ("float16", 256, 0.0757)]
)
def test_resnet_on_a_v100_takes_about_what_nvidia_published(precision: str, items: int, published_s: float) -> None:
    found_s = gpu_time.batch_s(RESNET, accelerators.find("V100-16GB"), Variant(precision), items)
    assert found_s == pytest.approx(published_s, rel=0.3)


def test_a_batch_must_fit_with_its_activations_and_a_process_in_the_machine() -> None:
    large = resnet(RESNET.model_copy(update={"peak_activations": 1e7}))
    assert [fits(large, FOUR, 0.125, size) for size in (16, 64)] == [True, False]
    assert fits(large, FOUR, 0.5, 64)
    assert not fits(large, FOUR.model_copy(update={"memory_gib": 8}), 0.125, 1)


def test_decoding_needs_vcpus_and_overlaps_with_the_gpu() -> None:
    def per_s(offer: Offer, host_item_s: float) -> float:
        profile = resnet(host_item_s=host_item_s)
        return max(replica_throughput_per_s(on_node(profile, offer, s), 64, s) / s for s in SHARES)

    assert per_s(FOUR, 0.02) == pytest.approx(4 / 0.02)
    assert per_s(SIXTEEN, 0.02) == pytest.approx(per_s(FOUR, 0.0)), "enough vCPUs hide decoding altogether"


NEIGHBOUR = """
import fcntl, sys
with open(sys.argv[1], "r+") as file:
    fcntl.lockf(file, fcntl.LOCK_EX, 1, 0)
    print(flush=True)
    sys.stdin.read()
"""


def test_a_replica_pays_for_the_part_of_the_gpu_that_it_had(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class OneSecond:
        now_s = 0.0

        def ask(self, batch: np.ndarray) -> BatchReply:
            OneSecond.now_s += 1
            return BatchReply(batch)

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("coe.serving.batch_executor.time", type("Clock", (), {"perf_counter": lambda: OneSecond.now_s}))
    answer = partial(BatchExecutor("node", Device("T4", 0.125, 15)).run, OneSecond())
    batch = np.ones((1, 1))
    assert answer(batch).busy_s * 0.125 == 1, "alone it has the whole GPU"
    command = [sys.executable, "-S", "-c", NEIGHBOUR, *tmp_path.iterdir()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as neighbour:
        neighbour.stdout.readline()
        assert answer(batch).busy_s * 0.125 == 0.5
    assert answer(batch).busy_s * 0.125 == 1


def test_variants_are_named_by_what_differs_from_the_first() -> None:
    net = {"torch": "nets:net", "precision": ["float32", "float16"], "engine": ["torch", "compile"]}
    found = with_variants({"net": net})
    assert list(found) == ["net", "net.compile", "net.float16", "net.float16.compile"]
    assert found["net.float16.compile"] == {"torch": "nets:net", "precision": "float16", "engine": "compile"}
    with pytest.raises(ValueError, match="'net.float16' is the name of a variant"):
        with_variants({"net": net, "net.float16": "other.onnx"})


SMALL_NET = gpu_time.Work(calls=100, weights=1e6, flops=1e8, activations=1e6, peak_activations=1e5)


def test_large_batches_are_offered_while_they_gain_and_fit():
    def largest(work):
        return resnet(work).timings[-1].batch_size

    assert largest(RESNET) == 64
    assert largest(SMALL_NET) == 256
    assert largest(SMALL_NET.model_copy(update={"peak_activations": 1.5e7})) == 128


def test_each_pass_of_a_batch_pays_for_its_launches():
    one_pass = resnet(SMALL_NET)
    facts = {"member": "m", "memory_gib": 0.1, "load_s": 1, "uses_gpu": True, "machine": "", "code": ""}
    times = CoreTimes(seconds={1: 0.1}, work=SMALL_NET, gpu_passes={16: (10.0, 12.0)}, **facts)

    two_passes = estimated(times, FOUR, speed_of(FOUR), "2026-12-01")

    assert service_s(two_passes, 16) == pytest.approx(2 * service_s(one_pass, 16))


def test_tokenizing_ahead_hides_the_shorter_of_the_hosts_and_the_gpus_time():
    def batch_s(tokenizing_s, step_s):
        profile = resnet(host_item_s=tokenizing_s).model_copy(update={"decodes_in_threads": False, "step_s": step_s})
        return service_s(on_node(profile, FOUR), 64)

    gpu_s = service_s(resnet(), 64)

    assert batch_s(0.001, None) == pytest.approx(gpu_s + 0.064)
    assert batch_s(0.001, {"split": 0.001}) == pytest.approx(gpu_s)
    assert batch_s(0.01, {"split": 0.01}) == pytest.approx(0.64)
