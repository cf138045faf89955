"""Counted operations, variants and their certificates, in projects that plan GPUs from a machine without one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch.utils.flop_counter import FlopCounterMode

import coe
from coe.cost.gpu_time import Work
from coe.errors import InvalidInput, Unavailable
from coe.io.storage import files
from coe.members.base import BatchReply
from coe.members.devices import onnx_work, torch_work
from coe.members.devices.assignment import CPU, placed_on
from coe.members.devices.float16_on_cpu import evaluation_mode
from coe.members.profiling import estimate, stopwatch
from coe.members.profiling.importers import import_profiles
from coe.members.profiling.importers.options import ProfileOptions
from coe.members.runners.torch_runner import TorchRunner
from coe.opening import kind_of
from coe.project.stages import cpu_timer
from coe.types import Profiles
from tests.gpu.gpu_case import project

pytestmark = pytest.mark.slow

SIGN = {"torch": "gpu_nets:Sign"}
RESNET = Work(calls=175, weights=25.6e6, flops=8.2e9, activations=80e6, peak_activations=2.4e6)


@pytest.fixture(autouse=True)
def _quick(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_timer, "TIMING_S", 0.01)
    monkeypatch.setattr(estimate, "forget_caches", lambda: bool)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))


def as_large_as_resnet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TorchRunner, "work", lambda *_: RESNET)
    monkeypatch.setattr(estimate, "time_call", lambda _: stopwatch.CallTime(1.0))


@pytest.mark.filterwarnings("ignore")
def test_operations_are_counted_as_torch_counts_them_and_alike_in_onnx(tmp_path: Path) -> None:
    nn, x = torch.nn, torch.rand(4, 3, 16, 16)
    net = nn.Sequential(
        nn.Conv2d(3, 8, 3), nn.ReLU(), nn.Conv2d(8, 8, 3, groups=8), nn.Flatten(), nn.Linear(1152, 2)
    ).eval()
    with FlopCounterMode(display=False) as theirs:
        net(x)
    torch.onnx.export(net, (x,), str(tmp_path / "net.onnx"), input_names=["x"], dynamo=False)
    with torch.inference_mode():
        in_torch = torch_work.counted(net, lambda: net(x), 4)
    in_onnx = onnx_work.counted(tmp_path / "net.onnx", lambda session: session.run(None, {"x": x.numpy()}), 4)
    for work in (in_torch, in_onnx):
        assert (work.calls, work.flops + work.depthwise_flops) == (4, theirs.get_total_flops() / 4)
        assert work.depthwise_flops == 2 * 9 * 1152
        assert work.weights == pytest.approx(sum(p.numel() for p in net.parameters()))
        assert work.activations == pytest.approx(768 + 4 * 1568 + 2 * 1152 + 2)


def test_estimates_are_the_same_from_a_slower_laptop_and_count_activations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = []
    for cpu_s in (0.001, 0.2):
        monkeypatch.setattr(estimate, "time_call", lambda _, cpu_s=cpu_s: stopwatch.CallTime(cpu_s))
        (folder := tmp_path / str(cpu_s)).mkdir()
        found.append(
            project(folder, {"torch": "gpu_nets:Wide", "precision": "float32"}).profiles().find("net", "T4").timings
        )
    assert found[0] == found[1]
    assert 1 <= found[0][-1].memory_gib / (found[0][-1].batch_size * 12 / 1024) <= 2


def test_check_names_an_unknown_operator_and_widens_the_range(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    as_large_as_resnet(monkeypatch)
    work = RESNET.model_copy(update={"unknown_flops": 8e9, "unknown_operators": ("shop::scan",)})
    monkeypatch.setattr(TorchRunner, "work", lambda *_: work)
    opened = project(tmp_path, SIGN, "100/s")

    (note,) = (note for note in opened.check().notes if note.code == "operators_uncounted")

    assert "shop::scan" in str(note)
    assert opened.profiles().find("net", "T4").error_factor == 3


def test_check_warns_of_a_build_that_cannot_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    as_large_as_resnet(monkeypatch)
    server = {"vcpus": 8, "memory_gib": 64, "usd_per_hour": 1, "accelerator": "MI300X"}

    for machine, is_missing in (("aws/g4dn.xlarge", False), ({"server": server}, True)):
        notes = project(tmp_path, SIGN, "100/s", machines=[machine]).check().notes
        assert any(note.code == "gpu_build_missing" for note in notes) == is_missing


def test_an_earlier_releases_counts_are_replaced_and_its_times_kept(tmp_path, monkeypatch):
    def as_before(*args, **options):
        return estimate.core_times(*args, **options).model_copy(update={"version": 1})

    with monkeypatch.context() as earlier:
        as_large_as_resnet(earlier)
        earlier.setattr(cpu_timer, "core_times", as_before)
        earlier.setattr(cpu_timer.CpuTimer, "_recounted", lambda _, times, *__, **___: times)
        before = project(tmp_path, SIGN).profiles()

    after = coe.open(tmp_path).profiles()

    assert after.find("net", "T4").timings[0].latency_p50_s < before.find("net", "T4").timings[0].latency_p50_s / 5
    assert after.find("net", "CPU-g4dn.xlarge").timings[0] == before.find("net", "CPU-g4dn.xlarge").timings[0]


def test_a_failed_model_does_not_lose_the_timings_of_the_others(tmp_path, monkeypatch):
    opened = project(
        tmp_path, SIGN, models={"net": SIGN | {"precision": "float32"}, "other": {"torch": "gpu_nets:Fine"}}
    )
    offer = opened.prices.offer("g4dn.xlarge")
    timed = [opened.profiles().find("net", "T4").model_copy(update={"origin": "measured", "error_factor": None})]

    def profile_members(pool, *_, skip, **__):
        skip(pool.member("other"), offer, Unavailable("no CUDA provider"))
        return Profiles(profiles=tuple(timed))

    monkeypatch.setattr("coe.serving.cluster.profile.profile_members", profile_members)
    stage = kind_of(opened).results.stages.timings
    assert stage.measure_type("127.0.0.1:1", offer) == timed

    with pytest.raises(Unavailable, match="no CUDA provider"):
        stage.measure("127.0.0.1:1")
    assert coe.open(tmp_path).profiles().find("net", "T4").origin == "measured"


def test_check_names_a_tensor_that_stays_on_the_cpu(tmp_path: Path) -> None:
    assert "net may be slower on a GPU than estimated: the tensor spread stays" in " ".join(
        str(project(tmp_path, {"torch": "gpu_nets:Scaled"}).check()).split()
    )
    assert "slower on a GPU" not in str(project(tmp_path, SIGN).check())


def test_each_listed_precision_is_a_model_of_its_own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    as_large_as_resnet(monkeypatch)
    net = {"torch": "gpu_nets:Fine"}
    opened = project(tmp_path, net | {"precision": ["float32", "float16", "bfloat16"]}, "2000/s")
    table, plan = opened.predictions(), opened.plan()
    right = dict(zip(table.members, (table.answers == table.labels[:, None]).mean(axis=0), strict=True))
    assert right["net"] == 1 > right["net.float16"] > right["net.bfloat16"], "each is predicted in its own precision"
    assert opened.profiles().find("net.bfloat16", "T4") is None
    assert plan.pool.members[0].precision == "float16"
    assert plan.cascade.certificate is not None
    assert coe.monthly(plan).saved > 0.4


def test_a_precision_that_loses_too_much_is_not_served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    as_large_as_resnet(monkeypatch)
    net = {"torch": "gpu_nets:Fine", "precision": ["float32", "bfloat16"]}
    assert project(tmp_path, net, "2000/s", machines=["aws/g6.xlarge"]).plan().cascade.tiers[-1].members == ("net",)


def test_a_module_runs_in_onnx_runtime_with_the_same_answers(tmp_path: Path) -> None:
    opened = project(tmp_path, SIGN | {"engine": ["torch", "onnxruntime"]})
    table = opened.predictions()
    assert table.members == ("net", "net.onnxruntime")
    assert table.probs[:, 0] == pytest.approx(table.probs[:, 1], abs=1e-5)
    assert "float32 with onnxruntime" in opened.profiles().find("net.onnxruntime", "T4").source


def test_imported_times_count_only_for_their_precision(tmp_path: Path) -> None:
    columns = "model,hw,precision,img_size,batch_size,samples_per_s,step_ms,params_m,gmacs,macts"
    (tmp_path / "timm.csv").write_text(f"{columns}\nnet,T4,amp,224,64,1165,54.94,25.56,4.11,11.11\n")
    imported, _ = import_profiles("timm", [tmp_path / "timm.csv"], ProfileOptions(day="2021-03-01", p99_factor=1.1))
    files.write(tmp_path / "known.yaml", imported)
    with pytest.raises(InvalidInput, match="were measured in float16 with torch, but the model runs in float32"):
        project(tmp_path, SIGN | {"precision": "float32"}, timings="known.yaml").profiles()
    profiles = project(tmp_path, SIGN | {"precision": ["float32", "float16"]}, timings="known.yaml").profiles()
    assert [profiles.find(name, "T4").origin for name in ("net", "net.float16")] == ["estimated", "imported"]


@pytest.mark.parametrize("timed_on", [None, "simulated_node"])
def test_measuring_reports_changed_decisions_and_keeps_no_simulated_times(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, timed_on: str | None
) -> None:
    opened = project(tmp_path, SIGN)
    profile = (
        opened.profiles()
        .find("net", "T4")
        .model_copy(update={"origin": "measured", "source": "T4", "timed_on": timed_on})
    )

    def on_the_cluster(*_: Any, rows: Any, repeated: Any, **__: Any) -> Profiles:
        answers = (rows[:, 0] > 0) ^ (np.arange(len(rows)) < 3)
        repeated(profile, BatchReply(np.eye(2, dtype=np.float32)[answers.astype(int)], answers=answers.astype(int)))
        return Profiles(profiles=(profile,))

    monkeypatch.setattr("coe.serving.cluster.profile.profile_members", on_the_cluster)
    assert opened.measure("cluster").find("net", "T4").origin == ("measured" if timed_on is None else "estimated")
    assert "With net on T4, 3 of " in " ".join(opened.check().notes)


def test_check_names_a_gpu_without_published_measurements(tmp_path):
    def notes(gpu):
        box = {"vcpus": 8, "memory_gib": 32, "accelerators": {gpu: 1}, "usd_per_hour": 1.0}
        opened = project(tmp_path, SIGN, machines=[{"box": box}], placement={"net": gpu})
        return " ".join(map(str, opened.check().notes))

    assert "no published measurement of the A5000 in float16" in notes("A5000")
    assert "no published measurement" not in notes("A10G")


def test_float16_is_evaluated_on_a_cpu_with_the_results_of_its_own_kernels():
    torch.manual_seed(0)
    net = torch.nn.Sequential(torch.nn.Conv2d(3, 8, 3), torch.nn.Flatten(), torch.nn.Linear(288, 16)).half()
    images = torch.rand(64, 3, 8, 8).half()
    mode = evaluation_mode("cpu", torch.float16, "torch")

    with torch.inference_mode():
        native = net(images)
        with mode():
            emulated = net(images)
            with pytest.raises(RuntimeError):
                net(images.float())
    with placed_on(CPU):
        assert evaluation_mode("cpu", torch.float16, "torch") is not mode, "a served model keeps torch's kernels"

    assert emulated.dtype == torch.float16
    assert (emulated == native).float().mean() > 0.9
    assert torch.allclose(emulated, native, atol=1e-3)


def test_a_small_network_is_planned_with_large_batches(tmp_path, monkeypatch):
    """Its tier also has a model on CPUs, which was timed only up to 64."""
    small = Work(calls=400, weights=1e6, flops=1e8, activations=1e6, peak_activations=1e5)
    monkeypatch.setattr(TorchRunner, "work", lambda *_: small)
    (tmp_path / "rules.py").write_text("import numpy as np\ndef sign(x):\n    return np.eye(2)[(x[:, 0] > 0) * 1]\n")
    opened = project(
        tmp_path,
        SIGN,
        models={"net": SIGN, "first": SIGN, "rule": {"function": "rules:sign"}},
        cascade=[{"ask": ["first", "rule"], "answer_if": "all agree"}, "net"],
        placement={"first": "T4"},
        promise={"accuracy": "within 5% of net", "p99": "2 s", "load": "12000/s"},
    )

    (batch_size,) = {placement.batch_size for placement in opened.plan().placements if placement.member != "net"}

    assert batch_size > 128
