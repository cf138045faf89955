"""A GPU that is planned and cannot be used: the replica, the profiler and `coe doctor` say why."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import onnxruntime
import pytest
import torch

from coe.cost.machines import offers
from coe.deploy import doctor, gpu_check
from coe.errors import Unavailable
from coe.members.devices import onnx_session
from coe.members.devices.assignment import CPU, Device, placed_on
from coe.serving.cluster.profile import _Measurement, measured_on
from coe.serving.model_loading import device_of, loaded
from coe.types import Member
from tests.gpu.gpu_case import ITEMS, placement, pool_of
from tests.gpu.stand_in import StandIn

pytestmark = pytest.mark.slow

T4 = offers(["aws/g4dn.xlarge"]).offer("g4dn.xlarge")


@pytest.fixture(autouse=True)
def _old_driver(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A T4 with driver 570, under torch for CUDA 13."""
    (tmp_path / "nvidia-smi").write_text("#!/bin/sh\necho 'Tesla T4, 570.86.15, 15360'\n")
    (tmp_path / "nvidia-smi").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.version, "cuda", "13.0")


OLD = "the driver is 570.86.15, and CUDA 13.0 needs 580"


def test_a_replica_does_not_start_and_nothing_is_measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pool, device = pool_of(tmp_path, "Sign"), device_of(T4, 1.0)
    with pytest.raises(Unavailable, match=rf"net is planned for a GPU \(T4\) and cannot use it: {OLD}"):
        loaded(pool, placement(), str(tmp_path), device)
    with pytest.raises(Unavailable, match=OLD):
        measured_on(device, pool.members[0], _Measurement(pool, tmp_path, (1,), 3, 0.1, "2026-12-01", ITEMS), tmp_path)
    function = pool.model_copy(update={"members": (Member(name="net", runner="callable", model="numpy:ones_like"),)})
    with pytest.raises(Unavailable, match=OLD):
        loaded(function, placement(), str(tmp_path), device)
    monkeypatch.setattr(torch.version, "cuda", None)
    with pytest.raises(Unavailable, match="was built without CUDA.*COE_CPU_SHARE=1"):
        loaded(pool, placement(), str(tmp_path), device)


def test_a_gpu_is_simulated_only_where_the_node_or_the_offer_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    assert device_of(T4, 0.5) == Device("T4", 0.5, 15.0, threads=2)
    assert device_of(T4.model_copy(update={"market": "simulated"}), 0.5) == CPU
    monkeypatch.setenv("COE_CPU_SHARE", "1")
    assert device_of(T4, 0.5) == CPU


def test_a_t4_has_no_bfloat16(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with StandIn(monkeypatch), pytest.raises(Unavailable, match="bfloat16 needs compute capability 8.0"):
        loaded(pool_of(tmp_path, "Sign", precision="bfloat16"), placement(), str(tmp_path), device_of(T4, 1.0))


def test_a_session_that_has_fallen_back_to_the_cpu_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Any] = []

    def session(*arguments: Any, **keywords: Any) -> Any:
        asked.extend([dict(arguments[2][:1]), keywords])
        return SimpleNamespace(get_providers=lambda: [onnx_session.CPU])

    monkeypatch.setattr(onnxruntime, "get_available_providers", lambda: [onnx_session.CUDA, onnx_session.CPU])
    monkeypatch.setattr(onnxruntime, "preload_dlls", lambda: None)
    monkeypatch.setattr(onnxruntime, "InferenceSession", session)
    with placed_on(device_of(T4, 0.5)), pytest.raises(Unavailable, match="did not load its libraries"):
        onnx_session.session_of(tmp_path / "net.onnx")
    options = asked[0][onnx_session.CUDA]
    assert (options["cudnn_conv_algo_search"], options["use_tf32"]) == ("HEURISTIC", "0")
    assert (int(options["gpu_mem_limit"]), asked[1]) == (7 * 2**30, {"enable_fallback": 0})


def test_doctor_names_driver_memory_and_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "Tesla T4, 15360 MiB, driver 570.86.15" in str(*gpu_check.tried_gpus(1))
    monkeypatch.setattr(onnxruntime, "get_available_providers", lambda: [onnx_session.CPU])
    monkeypatch.setattr(doctor, "tried_gpus", lambda count: (gpu_check.tried(),) * count)
    report = doctor.examine()
    assert not report.is_healthy
    assert "GPU       1 × Tesla T4, 15360 MiB, driver 570.86.15" in report.text
    assert OLD in report.text
    negation = onnxruntime.InferenceSession(gpu_check.NEGATION, providers=[onnx_session.CPU])
    assert negation.run(None, {"x": np.ones(1, np.float32)})[0] == -1
