"""The contents of the nodes' image beside Ray: the program, the packages that its models import, and a Dockerfile for both."""

from __future__ import annotations

import contextlib
import hashlib
import json
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from coe.cost.gpu_builds import choose_build, common_build
from coe.cost.gpu_table import Accelerator
from coe.deploy.hub_weights import HUB_MODELS, REQUIRE_ENV
from coe.deploy.wheel import WHEEL
from coe.errors import InvalidInput, Problem
from coe.members.servers.command import SERVERS_FOLDER
from coe.serving.cluster import capabilities
from coe.serving.cluster.needed_files import LOCK, REQUIREMENTS
from coe.serving.cluster.node_groups import FOLDER, ClusterSetup, cluster_name
from coe.serving.cluster.package import IN_IMAGE, NOT_CONTENT
from coe.types.servers import AnyPlan
from coe.utils.release import installed_version

PROGRAM = "coe"
"""The folder of the program beside the cluster files."""
PROJECT = "project"
"""The folder of the models beside the cluster files."""
PROJECT_URI = f"{IN_IMAGE}{FOLDER}/{PROJECT}"
"""The same folder on every node."""
WRITTEN_IMPORT_PATH = "coe.serve:planned"
MAKE_LOCK = (
    f"rm -f {LOCK} && coe plan --write cluster && uv pip compile cluster/{REQUIREMENTS} --generate-hashes "
    f"--python-version {sys.version_info.major}.{sys.version_info.minor} --python-platform linux -o {LOCK}"
)
"""The command that makes a lock in the project's folder."""
SERVERS = "servers.txt"
SERVER_PACKAGES = ("vllm", "sglang", "tensorrt-llm")
INSTALL_SERVERS = (
    f"python -m venv {SERVERS_FOLDER} && {SERVERS_FOLDER}/bin/pip install --no-cache-dir -r {FOLDER}/{SERVERS}"
)
INSTALL_PACKAGES = f"pip install --no-cache-dir -r {FOLDER}/{REQUIREMENTS}"
INSTALL_PROGRAM = f"pip install --no-index --no-deps {FOLDER}/{WHEEL}"
DOWNLOAD_WEIGHTS = f"python -m coe.deploy.hub_weights {FOLDER}/{HUB_MODELS} {FOLDER}/{PROJECT}"
INSTALL_COMPILER = "command -v g++ || (sudo apt-get update && sudo apt-get install -y --no-install-recommends g++)"
"""`torch.compile` needs a compiler, and some models call it themselves. Only Ray's CUDA images include one."""
TORCH_INDEX = "https://download.pytorch.org/whl"
_LOCKED = re.compile(r"^([\w.-]+)(?:\[[^]]*\])?==([^\s;\\]+)", re.MULTILINE)


def is_in_project_folder(uri: str) -> bool:
    """Return whether a URI is `PROJECT_URI`, or the subfolder that a project of a fleet has in it."""
    return PROJECT_URI in (uri, uri.rpartition("/")[0])


def for_installed_ray(config: dict[str, Any]) -> dict[str, Any]:
    """Return a Serve config in which the head node uploads the image's models, if Ray cannot read them in place."""

    def with_upload(application: dict[str, Any]) -> dict[str, Any]:
        environment = application.get("runtime_env", {})
        if environment.keys() != {"working_dir"} or not is_in_project_folder(environment["working_dir"]):
            return application

        rest = {key: value for key, value in application.items() if key != "runtime_env"}
        return rest | {"import_path": WRITTEN_IMPORT_PATH, "args": {"folder": FOLDER, **application["args"]}}

    if capabilities.NODE_FOLDERS.is_available:
        return config
    return config | {"applications": list(map(with_upload, config.get("applications", ())))}


def requirements(extras: Collection[str]) -> tuple[str, ...]:
    """The packages that the program needs with these extras, in the versions that are installed here.

    scikit-learn reads estimators reliably only in the version that wrote them, so these are the versions that were certified.
    """
    found: set[str] = set()
    for need in map(Requirement, metadata.requires("coe") or ()):
        if need.marker is not None and not any(need.marker.evaluate({"extra": extra}) for extra in ("", *extras)):
            continue
        if need.name == "coe":
            found.update(requirements(need.extras))
            continue
        options = f"[{','.join(sorted(need.extras))}]" if need.extras else ""
        found.add(f"{need.name}{options}=={_version(need.name)}")
    return tuple(sorted(found))


def _version(package: str) -> str:
    if (version := installed_version(package)) is None:
        rule = "must be installed here, because the nodes are pinned to the local version"
        raise InvalidInput(Problem(package, rule, remedy=f"pip install {package}"))
    return version.partition("+")[0]


@dataclass(frozen=True)
class Needs:
    """The properties of a plan that change its packages."""

    onnx_on_gpu: bool = False
    exports: bool = False
    """True where a torch module is exported to ONNX when it loads."""
    gpus: tuple[Accelerator, ...] = ()
    ray_llm: bool = False
    has_servers: bool = False
    """True where commands start language-model servers."""


def _for_plan(pins: Iterable[str], needs: Needs) -> Iterator[str]:
    """The lines for these pins, with the builds that the plan's GPUs need."""
    for pin in [*pins, *([f"onnx=={_version('onnx')}"] if needs.exports else [])]:
        name, _, version = pin.partition("==")
        if (
            name == "onnxruntime" and needs.onnx_on_gpu
        ):  # the two builds overwrite each other, and this one runs on CPUs too
            yield f"onnxruntime-gpu[cuda,cudnn]=={version}"
        elif name == "torch" and needs.gpus:
            yield from _torch_for(needs.gpus, version)
        elif needs.ray_llm and name.startswith("ray["):
            yield f"ray[llm,serve]=={version}"
        elif needs.ray_llm:  # vLLM runs in Ray's processes, and pins numba, numpy and others itself
            yield name + str(_bounds()[name.partition("[")[0]])
        else:
            yield pin


def _torch_for(gpus: Collection[Accelerator], version: str) -> list[str]:
    """Return the lines that install a release of torch, or raise `InvalidInput` if it has dropped one of the GPUs."""
    build = choose_build("torch", version, gpus)
    for gpu in gpus:
        is_dropped = gpu.capability is not None and gpu.capability < min(build.kernels)
        if is_dropped and (older := common_build("torch", [gpu])):
            rule = f"must be older for this plan, because this release has no build for a {gpu.family or gpu.name}"
            remedy = f"pip install 'torch{older.releases}', or remove the {gpu.name} from `machines`"
            raise InvalidInput(Problem("torch", rule, version, remedy))

    if not build.tag:
        return [f"torch=={version}"]
    return [f"--extra-index-url {TORCH_INDEX}/{build.tag}", f"torch=={version}+{build.tag}"]


def _bounds() -> dict[str, SpecifierSet]:
    return {need.name: need.specifier for need in map(Requirement, metadata.requires("coe") or ())}


def servers_text(project: Path | None, needs: Needs) -> str:
    """The text of servers.txt: the project's own packages where they include a server that pins those of ours; else empty."""
    own = _own(project)
    is_apart = any(canonicalize_name(need.name) in SERVER_PACKAGES for need in _parsed(own))
    return own if is_apart and needs.has_servers and not needs.ray_llm else ""


def _own(project: Path | None) -> str:
    own = None if project is None else project / REQUIREMENTS
    return own.read_text(encoding="utf-8") if own is not None and own.is_file() else ""


def requirements_text(extras: Collection[str], project: Path | None, needs: Needs) -> str:
    """The text of requirements.txt: the program's packages, and those in the project's own file unless servers have them.

    A `coe.lock` of the project, which has all of them with their hashes, takes its place. Raises `InvalidInput` for one
    that lacks a package or has another version.
    """
    more = "" if servers_text(project, needs) else _own(project)
    wanted = "\n".join(dict.fromkeys(_for_plan(requirements(extras), needs))) + "\n" + more
    lock = None if project is None else project / LOCK
    if lock is None or not lock.is_file():
        return wanted
    text = lock.read_text(encoding="utf-8")
    locked: dict[str, str] = {canonicalize_name(name): version for name, version in _LOCKED.findall(text)}
    missing = [str(need) for need in _parsed(wanted) if not _has(locked, need)]
    if missing:
        raise InvalidInput(
            Problem(
                LOCK,
                f"is missing packages that the plan needs: {', '.join(missing)}",
                remedy=f"regenerate it: {MAKE_LOCK}",
            )
        )
    return text


def _has(locked: Mapping[str, str], need: Requirement) -> bool:
    version = locked.get(canonicalize_name(need.name))
    return version is not None and need.specifier.contains(version, prereleases=True)


def _parsed(text: str) -> Iterator[Requirement]:
    """The packages that a requirements.txt names, without options and addresses."""
    for line in text.splitlines():
        with contextlib.suppress(InvalidRequirement):
            need = Requirement(line.partition(" #")[0].strip())
            if need.marker is None or need.marker.evaluate():
                yield need


def dockerfile(base: str, copied: Collection[str], *, has_servers: bool = False, needs_compiler: bool = False) -> str:
    """The text of a Dockerfile for program, packages and models. copied: the files and folders beside it that go into the image.

    The user of Ray's images owns them, whoever may read them here.
    """
    lines = (f"COPY --chown=1000:100 {json.dumps([name, f'{FOLDER}/{name}'])}\n" for name in copied)
    servers = f"COPY --chown=1000:100 {SERVERS} {FOLDER}/{SERVERS}\nRUN {INSTALL_SERVERS}\n" if has_servers else ""
    compiler = f"RUN {INSTALL_COMPILER}\n" if needs_compiler else ""

    # A secret mount keeps the token out of the image's layers.
    with_token = "--mount=type=secret,id=HF_TOKEN,mode=0444 HF_TOKEN_PATH=/run/secrets/HF_TOKEN"
    weights = f"ARG {REQUIRE_ENV}=0\nRUN {with_token} {DOWNLOAD_WEIGHTS}\n" if HUB_MODELS in copied else ""
    return (
        f"ARG BASE={base}\n"
        "FROM ${BASE}\n"
        f"{compiler}"
        f"COPY --chown=1000:100 requirements.txt {FOLDER}/requirements.txt\n"
        f"RUN {INSTALL_PACKAGES}\n"
        f"{servers}{''.join(lines)}"
        f"RUN {INSTALL_PROGRAM}\n"
        f"{weights}"
    )


def own_image(plan: AnyPlan, setup: ClusterSetup) -> str:
    """Return the name of the image that the user builds from the Dockerfile."""
    name = setup.built_image or f"coe-{cluster_name(plan)}"
    is_pinned = ":" in name.rpartition("/")[2]
    return name if is_pinned else f"{name}:{setup.content}"


TAG_DIGITS = 12


def content_tag(texts: Iterable[str], folders: Iterable[Path]) -> str:
    """The tag of an image with this content. Another load or price has the same, and so needs no new image."""
    digest = hashlib.sha256()
    for text in texts:
        digest.update(hashlib.sha256(text.encode()).digest())
    for folder in folders:
        for path in sorted(folder.rglob("*")):
            if path.is_file() and set(NOT_CONTENT).isdisjoint(path.parts):
                with path.open("rb") as file:
                    content = hashlib.file_digest(file, "sha256").digest()
                digest.update(path.relative_to(folder).as_posix().encode() + b"\0" + content)
    return digest.hexdigest()[:TAG_DIGITS]
