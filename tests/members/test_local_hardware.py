"""The GPUs of this machine, from the output of `nvidia-smi`."""

from __future__ import annotations

import pytest

from coe.cost.accelerators import is_called
from coe.cost.own_machines import GpuGroup
from coe.members.devices import local_hardware
from tests.support.nvidia_smi import install_gpus

# The names are those in the README of NVIDIA's open-gpu-kernel-modules, and of older Tesla GPUs.
NAMES = [
    ("Tesla T4", 15360, "T4"),
    ("Tesla V100-SXM2-32GB", 32768, "V100-32GB"),
    ("Tesla V100-PCIE-16GB", 16384, "V100-16GB"),
    ("Tesla V100S-PCIE-32GB", 32768, "V100S-PCIE-32GB"),
    ("NVIDIA A10", 23028, "A10"),
    ("NVIDIA A10G", 23028, "A10G"),
    ("NVIDIA A100-PCIE-40GB", 40960, "A100-40GB"),
    ("NVIDIA A100 80GB PCIe", 81920, "A100-80GB"),
    ("NVIDIA A100-SXM4-80GB", 81920, "A100-80GB"),
    ("NVIDIA H100 80GB HBM3", 81559, "H100-80GB"),
    ("NVIDIA H100 PCIe", 81559, "H100-PCIe"),
    ("NVIDIA H100 NVL", 95830, "H100-NVL"),
    ("NVIDIA H200 NVL", 143771, "H200-NVL"),
    ("NVIDIA GH200 480GB", 97871, "GH200-96GB"),
    ("NVIDIA L4", 23034, "L4"),
    ("NVIDIA L40", 46068, "L40"),
    ("NVIDIA L40S", 46068, "L40S"),
    ("NVIDIA RTX A4000", 16376, "A4000"),
    ("NVIDIA RTX A4000 Laptop GPU", 8192, "RTX-A4000-Laptop"),
    ("Quadro RTX 6000", 24576, "RTX-6000"),
    ("NVIDIA RTX 6000 Ada Generation", 49140, "RTX-6000-Ada"),
    ("NVIDIA RTX 5000 Ada Generation Laptop GPU", 16376, "RTX-5000-Ada-Laptop"),
    ("NVIDIA RTX PRO 6000 Blackwell Server Edition", 97887, "RTX-PRO-6000"),
    ("NVIDIA GeForce RTX 4070", 12282, "RTX-4070"),
    ("NVIDIA GeForce RTX 4070 Ti SUPER", 16376, "RTX-4070-Ti-SUPER"),
    ("NVIDIA GeForce RTX 4090", 24564, "RTX-4090"),
    ("NVIDIA GeForce RTX 4090", 49140, "RTX-4090-48GB"),
    ("NVIDIA GeForce RTX 4090 Laptop GPU", 16376, "RTX-4090-Laptop"),
    ("NVIDIA TITAN RTX", 24576, "TITAN-RTX"),
]


@pytest.mark.parametrize(("printed", "memory_mib", "name"), NAMES)
def test_a_gpu_is_identified_and_matches_the_type_that_ray_detects(printed, memory_mib, name, tmp_path, monkeypatch):
    nvidia = pytest.importorskip("ray._private.accelerators.nvidia_gpu")
    install_gpus(tmp_path, monkeypatch, [(printed, memory_mib)])

    (gpu,) = local_hardware.visible_gpus()

    assert gpu.accelerator == name
    assert 0.95 * memory_mib <= 1024 * gpu.memory_gib <= memory_mib
    assert is_called(name, nvidia.NvidiaGPUAcceleratorManager._gpu_name_to_accelerator_type(printed))


@pytest.mark.parametrize(
    ("name", "label"),
    [
        ("A10", "A10G"),
        ("L40", "L40S"),
        ("L4", "L40"),
        ("T4", "T400"),
        ("RTX-4070", "GeForce-RTX-4070-Ti"),
        ("RTX-4090", "GeForce-RTX-4090-Laptop-GPU"),
    ],
)
def test_similar_names_do_not_match(name, label):
    assert not is_called(name, label)
    assert not is_called(label, name)


def test_gpus_are_grouped_by_type(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [("Tesla T4", 15360), ("NVIDIA L4", 23034), ("Tesla T4", 15360)])
    assert local_hardware.hardware().gpus == (GpuGroup("T4", 2, 15), GpuGroup("L4", 1, 22.35))


@pytest.mark.parametrize(
    ("allowed", "device_ids"),
    [("2,0", ["2", "0"]), ("", []), ("-1", []), ("1,7,2", ["1"]), ("GPU-0001", ["1"]), ("GPU-000", [])],
)
def test_cuda_visible_devices_selects_gpus_as_cuda_does(allowed, device_ids, tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [("Tesla T4", 15360)] * 3)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", allowed)
    assert [gpu.device_id for gpu in local_hardware.visible_gpus()] == device_ids


def test_memory_that_the_driver_does_not_report_comes_from_the_datasheet_or_is_unknown(tmp_path, monkeypatch):
    install_gpus(tmp_path, monkeypatch, [("NVIDIA L4", "[N/A]"), ("NVIDIA GB10", "[N/A]")])
    assert [gpu.memory_gib for gpu in local_hardware.visible_gpus()] == [22.35, 0]


def test_a_partitioned_gpu_is_replaced_by_its_mig_instances(tmp_path, monkeypatch):
    instances = "  MIG 3g.20gb     Device  0: (UUID: MIG-aa)\n  MIG 1g.5gb      Device  1: (UUID: MIG-bb)\n"
    gpus = [("NVIDIA A100-SXM4-40GB", "[Insufficient Permissions]"), ("NVIDIA A100-SXM4-40GB", 40960)]
    install_gpus(tmp_path, monkeypatch, gpus, mig_of_first=instances)

    assert [(gpu.device_id, gpu.accelerator, gpu.memory_gib) for gpu in local_hardware.visible_gpus()] == [
        ("MIG-aa", "A100-40GB-MIG-3g.20gb", 19),
        ("MIG-bb", "A100-40GB-MIG-1g.5gb", 4.75),
        ("1", "A100-40GB", 40),
    ]
