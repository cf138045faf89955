"""The published builds of torch and ONNX Runtime for Linux on x86, and the GPUs that they run on.

torch lists its kernels in `torch.cuda.PYTORCH_RELEASES_CODE_CC`, and ends its build for CUDA 12.6 with release 2.14
(github.com/pytorch/pytorch/issues/190385). ONNX Runtime's kernels are those in the wheels of 1.26, 1.29 and 1.32.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from packaging.specifiers import SpecifierSet
from packaging.version import Version

from coe.cost.gpu_table import Accelerator

Package = Literal["torch", "onnxruntime"]


@dataclass(frozen=True)
class Build:
    """A package's build for one version of CUDA.

    Attributes:
        package: The package.
        releases: The releases that have this build, as a version specifier.
        cuda: The version of CUDA.
        kernels: The compute capabilities that it is compiled for. Each also serves later ones of its major version.
        has_ptx: Whether the driver can compile its last kernels for any later GPU.
        tag: Its name in torch's own index; empty for the build on PyPI.
    """

    package: Package
    releases: str
    cuda: str
    kernels: tuple[float, ...]
    has_ptx: bool = False
    tag: str = ""

    def runs_on(self, gpu: Accelerator) -> bool:
        """Return whether the build has code for a GPU."""
        if gpu.capability is None:
            return False
        if self.has_ptx and gpu.capability >= self.kernels[-1]:
            return True
        return any(int(gpu.capability) <= kernel <= gpu.capability for kernel in self.kernels)


BUILDS = (
    Build("torch", ">=2.11", "13", (7.5, 8.0, 9.0, 10.0, 12.0)),
    Build("torch", "<2.15", "12.6", (5.0, 6.0, 7.0, 8.0, 9.0), tag="cu126"),
    Build("torch", ">=2.8,<2.11", "12.8", (7.0, 8.0, 9.0, 10.0, 12.0)),
    Build("torch", "<2.8", "12", (5.0, 6.0, 7.0, 8.0, 9.0)),
    Build("onnxruntime", ">=1.27", "13", (7.5, 8.0, 9.0, 12.0)),
    Build("onnxruntime", "<1.27", "12", (6.0, 7.0, 8.0, 9.0), has_ptx=True),
)
"""The builds with the newest releases come first."""


def choose_build(package: Package, version: str, gpus: Iterable[Accelerator]) -> Build:
    """Return the build of a release for nodes with these GPUs. If none runs on all, the oldest GPU decides."""
    release = Version(version).base_version
    builds = [build for build in BUILDS if build.package == package and release in SpecifierSet(build.releases)]
    oldest_first = sorted(gpus, key=lambda gpu: gpu.capability or 0.0)
    return max(builds, key=lambda build: ([build.runs_on(gpu) for gpu in oldest_first], not build.tag))


def common_build(package: Package, gpus: Iterable[Accelerator]) -> Build | None:
    """Return a build of any release that runs on all of these GPUs, or None if there is none."""
    wanted = list(gpus)
    return next((build for build in BUILDS if build.package == package and all(map(build.runs_on, wanted))), None)
