"""Networks on several vCPUs."""

import numpy as np
import pytest
import torch
from safetensors.torch import save_file

from coe.members.devices.assignment import Device, placed_on
from coe.members.devices.onnx_session import session_options
from coe.members.profiling import threads
from coe.types import Member, Pool

pytestmark = pytest.mark.slow

NETWORK = """
import torch

class Network(torch.nn.Linear):
    def __init__(self):
        super().__init__(4, 2)

    def forward(self, x):
        torch.test_clock_s += 0.02 + 0.08 / torch.get_num_threads()
        return super().forward(x)
"""


def test_speedups_are_measured_with_the_threads_that_a_replica_gets(tmp_path, monkeypatch):
    (tmp_path / "threaded.py").write_text(NETWORK)
    save_file(torch.nn.Linear(4, 2).state_dict(), tmp_path / "net.safetensors")
    member = Member(name="net", runner="torch", model="threaded:Network", weights="net.safetensors")
    pool = Pool(members=(member,), classes=("a", "b"), input_shape=(4,))
    monkeypatch.setattr(torch, "test_clock_s", 0.0, raising=False)
    monkeypatch.setattr(threads.time, "perf_counter", lambda: torch.test_clock_s)
    monkeypatch.setattr(threads, "thread_counts", lambda: [2, 4])

    measured = threads.measure_thread_speedups(member, pool, tmp_path, np.zeros((8, 4), dtype=np.float32))

    assert measured.speedups == pytest.approx({2: 0.1 / 0.06, 4: 0.1 / 0.04})
    assert torch.get_num_threads() == 1


@pytest.mark.parametrize(("share", "count"), [(0.25, 1), (4, 4), (32, 8)])
def test_onnx_runtime_gets_one_thread_for_each_vcpu(share, count):
    with placed_on(Device(share=share)):
        assert session_options().intra_op_num_threads == count
