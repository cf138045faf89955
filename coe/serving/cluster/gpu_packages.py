"""Finds the GPUs of a plan on which its packages or its image cannot run, for `coe check` and the cluster files."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from coe.cost import accelerators
from coe.cost.gpu_builds import Package, choose_build, common_build
from coe.cost.gpu_table import Accelerator
from coe.cost.mig import whole_gpu
from coe.members.hub.source import in_onnxruntime
from coe.types import Member, Offer, Plan
from coe.types.servers import AnyPlan
from coe.utils.release import installed_version

IMAGE_HOST = "amd64"
"""The CPU architecture that the image is built for."""


def planned_gpus(plan: AnyPlan) -> list[Accelerator]:
    """Return the known GPUs of a plan's instance types, including its standbys."""
    return _gpus_of((*plan.offers, *(plan.standby_offers if isinstance(plan, Plan) else ())))


def packages_on_gpus(plan: Plan, folder: Path | None) -> dict[Package, list[Offer]]:
    """Return the packages that run a plan's networks on GPUs, each with its instance types."""
    offers: dict[Package, list[Offer]] = defaultdict(list)
    for placement in plan.placements:
        device = plan.device(placement)
        for name in placement.members if device.accelerators_per_node else ():
            if package := _package_of(plan.pool.member(name), folder or Path(plan.python_path or ".")):
                offers[package].append(device)
    return dict(offers)


def build_warnings(plan: AnyPlan, folder: Path | None, trial: Offer | None = None) -> Iterator[tuple[str, str]]:
    """Yield the name of each GPU that the generated image cannot use, with the cause and a remedy."""
    tried = [] if trial is None else [trial]
    gpus = list(dict.fromkeys([*planned_gpus(plan), *_gpus_of(tried)]))
    for gpu in gpus:
        if gpu.host != IMAGE_HOST:
            cause = f"the {gpu.name} has an {gpu.host} host, but the image is built for {IMAGE_HOST}"
            yield gpu.name, f"{cause}; build it with --platform linux/{gpu.host} for those nodes"

    if not isinstance(plan, Plan):
        return

    for package, offers in packages_on_gpus(plan, folder).items():
        if (version := installed_version(package)) is None:
            continue

        build = choose_build(package, version, planned_gpus(plan))
        for gpu in _gpus_of([*offers, *plan.standby_offers, *tried]):
            if not build.runs_on(gpu):
                cause = f"{package} {version.partition('+')[0]} for CUDA {build.cuda} cannot run on the {gpu.name}"
                yield gpu.name, f"{cause}; {_remedy(package, gpu, gpus)}"


def _remedy(package: Package, gpu: Accelerator, gpus: Collection[Accelerator]) -> str:
    if gpu.maker == "AMD" and package == "torch":
        return "install its ROCm build in the nodes' image"

    removal = f"remove the {gpu.name} from `machines`"
    build = common_build(package, gpus)
    return removal if build is None else f"{removal}, or plan again after: pip install '{package}{build.releases}'"


def _package_of(member: Member, folder: Path) -> Package | None:
    """Return the package that runs a model on a GPU; None for functions and servers, which bring their own."""
    if member.traits.loads_onnx_graph or member.engine in ("onnxruntime", "tensorrt"):
        return "onnxruntime"
    if member.traits.loads_hub_model and in_onnxruntime(member, folder):
        return "onnxruntime"
    return "torch" if member.traits.is_network else None


def _gpus_of(offers: Iterable[Offer]) -> list[Accelerator]:
    gpus = (
        whole_gpu(offer.accelerator) or accelerators.find(offer.accelerator, offer.accelerator_memory_gib or None)
        for offer in offers
        if offer.accelerators_per_node
    )
    return list(dict.fromkeys(filter(None, gpus)))
