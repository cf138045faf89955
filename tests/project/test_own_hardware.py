"""Projects on the user's own hardware: this machine, described servers, unlisted GPUs and mixed GPUs."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import yaml

import coe
from coe.cost.estimate import CoreTimes
from coe.errors import InvalidInput
from coe.members.code import fingerprint
from coe.project.stages import cpu_timer
from coe.types import BatchTiming, Profile, Profiles
from tests.support.nvidia_smi import install_gpus

GUIDE = Path(__file__).parents[2] / "docs/planning/own-hardware.md"
T4, L4, RTX_4070 = ("Tesla T4", 15360), ("NVIDIA L4", 23034), ("NVIDIA GeForce RTX 4070", 12282)
WORKSTATION = "{vcpus: 16, memory_gib: 64, accelerator: RTX-4070, accelerator_memory_gib: 12, usd_per_hour: 0.2}"
SLOW_ON_THE_FIRST_GPU = """
import os, time

def sign(x, fast=sign):
    if os.environ.get("CUDA_VISIBLE_DEVICES") == "0":
        time.sleep(0.05)
    return fast(x)
"""


@pytest.fixture(autouse=True)
def fixed_core_times(monkeypatch):
    """Replace the local timing of models by 1 ms per row."""

    def core_times(member, _pool, folder, *_, **__):
        seconds = {1: 0.001, 16: 0.016}
        code = fingerprint(member, folder)
        return CoreTimes(
            member=member.name, seconds=seconds, memory_gib=1, load_s=0, uses_gpu=False, machine="a CPU", code=code
        )

    monkeypatch.setattr(cpu_timer, "core_times", core_times)


def open_project(folder, keys, models=("large",)):
    values = np.random.default_rng(0).normal(size=600).round(3)
    (folder / "rows.csv").write_text("x,label\n" + "".join(f"{x},{'high' if x > 0 else 'low'}\n" for x in values))
    (folder / "signs.py").write_text("def sign(x):\n    return ['high' if v > 0 else 'low' for v in x[:, 0]]\n")
    forms = ", ".join(f'{name}: "signs:sign"' for name in models)
    (folder / "coe.yaml").write_text(
        f"models: {{{forms}}}\ndata: rows.csv\npromise: {{accuracy: within 5% of large, p99: 2 s, load: 5/s}}\n{keys}\n"
    )
    return coe.open(folder, go_on=lambda _: True)


def timings_on(*gpus):
    return "timings: {large: {" + ", ".join(f"{gpu}: {{1: 5 ms, 16: 20 ms}}" for gpu in gpus) + "}}"


def planned_devices(check):
    return {check.plan.offer(placement.node_type).accelerator for placement in check.plan.placements}


@pytest.mark.slow
@pytest.mark.parametrize("example", re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL))
def test_the_examples_of_the_guide_are_planned_on_their_own_machines(example, tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [])
    keys = yaml.safe_load(example)
    check = open_project(tmp_path, example + (timings_on("L4") if "placement" in keys else "")).check()

    entries = keys["machines"] if isinstance(keys["machines"], list) else [keys["machines"]]
    names = {name for entry in entries for name in entry}
    assert {offer.part_of or offer.node_type for offer in check.plan.offers} <= names


def test_a_machine_with_one_vcpu_is_a_whole_cluster(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [])
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {0}, raising=False)
    check = open_project(tmp_path, "machines: {here: 0.1}").check()
    assert check.as_dict()["machines"] == {"here": 1}
    assert check.plan.cost.usd_per_hour_allocation == pytest.approx(0.1)


@pytest.mark.slow
@pytest.mark.parametrize(("chosen", "other"), [("T4", "L4"), ("L4", "T4")])
def test_a_model_runs_on_the_chosen_gpu_type_and_pays_for_the_machine(chosen, other, tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [T4, L4])
    keys = f"machines: {{here: 0.9}}\nplacement: {{large: {chosen}}}\n{timings_on('T4', 'L4')}"
    check = open_project(tmp_path, keys).check()

    assert planned_devices(check) == {chosen}
    assert check.plan.cost.usd_per_hour_allocation == pytest.approx(0.9)
    assert "Nodes, running 24/7: 1 x here." in str(check)
    assert f"Unused GPU: 1 x {other} of this machine: with your `placement`" in check.details()
    assert f"Unused GPUs: 1 x {other} of this machine." in str(check)


@pytest.mark.slow
def test_an_unlisted_local_gpu_is_named_until_it_is_measured(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [RTX_4070])
    project = open_project(tmp_path, "machines: {here: 0.2}")
    before = project.check()
    assert planned_devices(before) == {"CPU-here"}
    assert re.search(r"1 x RTX-4070 of this machine: .*no datasheet.*coe plan --measure here", before.details())

    def profile_members(pool, folder, prices, *_, **__):
        (offer,) = prices.offers
        profile = Profile(
            member="large",
            accelerator=offer.accelerator,
            timings=(BatchTiming(batch_size=1, latency_p50_s=1e-4, latency_p99_s=1e-4),),
            memory_gib=1,
            origin="measured",
            source="a node",
            date="2026-12-01",
            code=fingerprint(pool.member("large"), folder),
        )
        return Profiles(profiles=(profile,))

    monkeypatch.setattr("coe.serving.cluster.profile.profile_members", profile_members)
    project.measure("a cluster")
    for after in (project.check(), coe.open(tmp_path).check()):
        assert planned_devices(after) == {"RTX-4070"}
        assert "Unused GPU" not in str(after)


@pytest.mark.long
@pytest.mark.serving
def test_each_local_gpu_type_is_measured_on_its_own_gpu(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [T4, RTX_4070])
    open_project(tmp_path, "machines: {here: 0.2}")
    with (tmp_path / "signs.py").open("a") as code:
        code.write(SLOW_ON_THE_FIRST_GPU)

    command = [sys.executable, "-m", "coe", "plan", "--measure", "here"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, result.stderr

    profiles = coe.read(tmp_path / ".coe" / "profiles.yaml")
    t4, rtx = profiles.find("large", "T4"), profiles.find("large", "RTX-4070")
    assert (t4.origin, rtx.origin) == ("measured", "measured")
    assert rtx.timings[0].latency_p50_s < 0.05 <= t4.timings[0].latency_p50_s
    assert "NVIDIA GeForce RTX 4070, driver" in rtx.source


def test_measuring_here_needs_a_gpu(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [])
    with pytest.raises(InvalidInput, match="--measure here: needs a local GPU"):
        open_project(tmp_path, f"machines: [{{workstation: {WORKSTATION}}}]").measure("here")


def test_a_described_gpu_without_a_datasheet_needs_timings(tmp_path):
    machines = f"machines: [{{workstation: {WORKSTATION}}}]\n"
    with pytest.raises(InvalidInput, match=r"large has no timing on RTX-4070.*coe plan --measure"):
        open_project(tmp_path, machines).check()

    check = open_project(tmp_path, machines + timings_on("NVIDIA GeForce RTX 4070")).check()
    assert planned_devices(check) == {"RTX-4070"}
    assert check.as_dict()["machines"] == {"workstation": 1}


def test_hidden_and_idle_gpus_are_named(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [T4, T4, L4])
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    warnings = open_project(tmp_path, f"machines: {{here: 0.9}}\n{timings_on('T4')}").check().warnings
    assert "Unused GPU: 1 x L4 of this machine: hidden by CUDA_VISIBLE_DEVICES='0,1'." in warnings
    assert "Unused GPU: 1 x T4 of this machine: the load needs no more than 1." in warnings


def test_timings_for_other_gpus_are_accepted_and_noted(tmp_path):
    check = open_project(tmp_path, f"machines: [aws/g4dn.xlarge]\n{timings_on('T4', 'A10G', 'T44')}").check()
    assert planned_devices(check) == {"T4"}
    assert [warning for warning in check.warnings if warning.startswith("timings")] == [
        "timings: the entries for A10G are not used, because `machines` has no A10G.",
        "timings: the entries for T44 are not used, because `machines` has no T44. Did you mean T4?",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("machines", ["[aws/g4dn.xlarge]", "{here: 0.5}"])
def test_cpu_model_runs_beside_the_gpu_of_the_only_machine(machines, tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [T4])
    timings = "timings: {small: {core: {1: 0.01 ms, 16: 0.02 ms}}, large: {core: {1: 9 s}, T4: {1: 50 ms, 16: 800 ms}}}"
    models = ("small", "other", "large")
    project = open_project(
        tmp_path,
        f"machines: {machines}\n{timings}\ncascade: [{{ask: [small, other], answer_if: all agree}}, large]",
        models=models,
    )

    check = project.check()
    assert [placement.on_vcpus for placement in check.plan.placements] == [True, True, False]
    assert [node.count for node in check.plan.nodes] == [1]
    assert "(vCPUs)" in str(check)


@pytest.mark.slow
def test_cpu_only_model_on_a_gpu_instance_gets_the_name_of_a_cpu_type(tmp_path):
    check = open_project(tmp_path, "machines: [aws/g6.xlarge]").check()

    assert check.plan.placements[0].on_vcpus
    assert re.search(r"aws/[cm]\d", str(check))


def test_placing_a_model_on_an_unmeasured_local_gpu_says_how_to_measure_it(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [RTX_4070])
    with pytest.raises(InvalidInput, match="coe plan --measure here"):
        open_project(tmp_path, "machines: {here: 0.2}\nplacement: {large: RTX-4070}").check()
