"""The table of GPUs against the price list, and its builds against torch's own list."""

from __future__ import annotations

import pytest

import coe
from coe.cost.accelerators import ACCELERATORS, accelerator
from coe.cost.gpu_builds import choose_build, common_build
from coe.cost.gpu_rates import RATES
from coe.cost.price_list import shipped_prices
from coe.cost.router_types import with_cpu_nodes

WITH_GPUS = [offer for offer in shipped_prices().offers if offer.accelerators_per_node]


@pytest.mark.parametrize("name", sorted({offer.accelerator for offer in WITH_GPUS}))
def test_each_gpu_of_the_price_list_has_a_complete_row(name):
    gpu = accelerator(name)

    assert gpu.capability
    assert gpu.bandwidth_gb_per_s
    assert 0 < RATES.flops_per_s(gpu, "float32") <= gpu.peak_flops_per_s("fp32")
    assert RATES.flops_per_s(gpu, "float32") < RATES.flops_per_s(gpu, "float16") <= gpu.peak_flops_per_s("fp16")
    assert common_build("torch", [gpu])
    assert common_build("onnxruntime", [gpu])

    for offer in (offer for offer in WITH_GPUS if offer.accelerator == name):
        assert accelerator(name, offer.accelerator_memory_gib).name == name
        assert gpu.google_type or offer.provider != "gcp"


@pytest.mark.slow
@pytest.mark.parametrize(("cuda", "oldest"), [("12.6", "V100-16GB"), ("13.0", "T4")])
def test_the_builds_of_torch_run_where_torch_says(cuda, oldest):
    import torch

    build = choose_build("torch", "2.13.0", [accelerator(oldest)])
    kernels = torch.cuda.PYTORCH_RELEASES_CODE_CC[cuda]["x86_64"]

    for gpu in (gpu for gpu in ACCELERATORS if gpu.capability):
        expected = any(round(10 * gpu.capability) in torch.cuda.DEVICE_REQUIREMENT[kernel] for kernel in kernels)
        assert build.runs_on(gpu) == expected, gpu.name


@pytest.mark.parametrize("name", ["gcp/a3-highgpu-1g", "aws/m5.xlarge", "azure/NV36ads-A10-v5"])
def test_some_types_are_planned_only_by_name(name):
    cloud, node_type = name.split("/")

    assert coe.machines([name]).offer(node_type)
    assert node_type not in {offer.node_type for offer in coe.machines([cloud]).offers}


@pytest.mark.parametrize("keys", [{}, {"region": "westeurope", "usd_per_hour": 9.08}])
def test_the_router_of_an_azure_cluster_is_on_azure(keys):
    offers = with_cpu_nodes(coe.machines([{"azure/Standard_NC40ads_H100_v5": keys}])).offers

    assert [offer.provider for offer in offers] == ["Azure", "Azure"]


def test_a_complete_description_keeps_its_meaning_when_its_type_is_listed():
    keys = {"vcpus": 48, "memory_gib": 440, "usd_per_hour": 7.0, "accelerators": {"A100-80GB": 2}}

    listed, unlisted = (coe.machines([{f"azure/Standard_NC48ads_A100_{v}": keys}]).offers[0] for v in ("v4", "v9"))

    assert listed.model_dump_json().replace("v4", "v9") == unlisted.model_dump_json()


def test_the_sizes_of_an_azure_cpu_family_have_one_price_per_vcpu():
    """The source has outliers: its D2as v5 costs more than its D4as v5, and is therefore not listed."""
    for family in ("F*s-v2", "D*as-v5", "D*[0-9]s-v5"):
        usd = [offer.usd_per_hour / offer.vcpus for offer in coe.machines([f"azure/{family}"]).offers]
        assert max(usd) == pytest.approx(min(usd), rel=0.01)
