"""Keeps unchanged deployments on the packages that they are running from.

Ray Serve restarts a deployment if its `runtime_env` changes, and the commands ship the same model under different URIs:
in a package of its own, in one with all models, or in a folder on every node. Each deployment therefore records a
digest of its own content. As long as that digest stays the same, the deployment keeps its URI.

The self-check's rows are not part of the content, so neither new data nor a clone without data restarts a model. But no
model may keep rows that have since become private. A digest thus has the form `CONTENT:DEPLOYED:ALLOWED`, with the
exposure of the package's own sample, and the highest that a running model may keep.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import ray

from coe.deploy.image import PROJECT_URI
from coe.members.checks import self_check
from coe.router.balancing import ROUTER
from coe.serving.cluster import applications
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.contents import Contents, files_below
from coe.serving.cluster.deployment_packages import file_references, shares
from coe.serving.cluster.package import IN_IMAGE
from coe.serving.cluster.private_api import replica_counts
from coe.serving.cluster.versions import RELEASE_ENV
from coe.serving.router_config import item_format
from coe.types import Plan
from coe.utils.release import release_id

DIGEST_ENV = "COE_CONTENT"
_DIGEST = re.compile(r"(?P<content>\w+):(?P<deployed>\d):(?P<allowed>\d)")
_EXPOSURE = {None: 0, "synthetic": 1, "private data": 2, "data": 3}
"""How much a self-check's sample reveals, by its origin. None stands for no sample."""

RuntimeEnv = dict[str, Any]


def content_digests(
    plan: Plan,
    folder: Path,
    paths: Iterable[Path],
    samples: Collection[str],
    tokens: str | None = None,
    origin: self_check.Origin = "data",
    *,
    keeps_deployed_rows: bool = False,
) -> dict[str, str]:
    """Return a digest of each deployment's models and files.

    Args:
        plan: The plan.
        folder: The folder with its files.
        paths: The files that are deployed, relative to `folder`.
        samples: The paths of the self-check's samples.
        tokens: The tokens file, if it is deployed with the router.
        origin: The origin of the samples.
        keeps_deployed_rows: Whether running models may keep their samples, whatever the origin.
    """
    deployed = Contents(tuple(paths), (), ())
    share_of = shares(folder, deployed, file_references(plan, tokens))
    models_of = {placement.deployment: placement.members for placement in plan.all_placements}

    # Any pickle may import a module that no other code does.
    modules = {path for path in deployed.travelling if path.suffix == ".py"}
    unclaimed_modules = modules.difference(*(share.needed for share in share_of.values()))

    @cache
    def hash_file(path: Path) -> str:
        with (folder / path).open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    digests = {}
    for name, share in share_of.items():
        files = {path.as_posix(): hash_file(path) for path in {*share.travelling, *unclaimed_modules}}
        models = models_of.get(name, ())
        facts: list[Any] = [release_id(), item_format(plan, with_examples=not models), files]
        facts += [plan.pool.member(model).model_dump(mode="json") for model in models]
        content = hashlib.sha256(json.dumps(facts, sort_keys=True).encode()).hexdigest()

        has_sample = any(self_check.sample_file(model) in samples for model in models)
        exposure = _EXPOSURE[origin if has_sample else None]
        digests[name] = f"{content}:{exposure}:{_EXPOSURE['data'] if keeps_deployed_rows else exposure}"
    return digests


def package_digests(plan: Plan, package: Path) -> dict[str, str]:
    """Return `content_digests` for a folder in which the files of all deployments have been staged."""
    paths = {path.relative_to(package) for path in files_below(package, ())}
    samples = {path for path in paths if path.is_relative_to(self_check.FOLDER)}
    origin = self_check.stored_origin(package / min(samples)) if samples else "data"
    return content_digests(plan, package, paths - samples, {path.as_posix() for path in samples}, origin=origin)


def running_envs(application: str) -> dict[str, RuntimeEnv]:
    """Return the `runtime_env` of each of an application's deployments that has a running replica to keep."""
    if not uses_private_apis() or not ray.is_initialized() or application not in applications.applications():
        return {}

    replicas = replica_counts(application)
    return {name: env for name, env in submitted_envs(application).items() if replicas.get(name)}


def reuse_packages(
    plan: Plan,
    code: Mapping[str, str],
    digests: Mapping[str, str],
    running: Mapping[str, RuntimeEnv],
    default_env: RuntimeEnv | None = None,
) -> dict[str, Any]:
    """Return the `code` and `runtime_envs` of `CascadeArgs` with which only the changed deployments restart.

    Args:
        plan: The new plan.
        code: The URIs of its packages, by deployment.
        digests: The result of `content_digests`. A deployment without one is identified by its URI.
        running: The result of `running_envs`.
        default_env: The application's `runtime_env`. A deployment with its own package gets only the variables.
    """
    default_env = default_env or {}
    uris = {}
    envs = {}
    for name in file_references(plan):
        env = {} if name in code else dict(default_env)
        uri = env.pop("working_dir", code.get(name))
        digest = digests.get(name, uri or "")

        old_env = running.get(name, {})
        old_uri = old_env.get("working_dir")
        old_digest = old_env.get("env_vars", {}).get(DIGEST_ENV)
        if old_digest is not None and _may_stay(old_digest, digest) and _store_of(old_uri) == _store_of(uri):
            uri = old_uri
            digest = old_digest

        env["env_vars"] = {**default_env.get("env_vars", {}), RELEASE_ENV: release_id(), DIGEST_ENV: digest}
        envs[name] = env
        if uri is not None:
            uris[name] = uri

    return {"code": uris, "runtime_envs": envs}


def submitted_envs(application: str) -> dict[str, RuntimeEnv]:
    """Return the `runtime_env` of each of an application's deployments, whatever their status."""
    return {
        deployment.name: (deployment.ray_actor_options or {}).get("runtime_env") or {}
        for deployment in applications.submitted_deployments(application)
    }


def with_kept_envs(envs: Mapping[str, RuntimeEnv], running: Mapping[str, RuntimeEnv]) -> dict[str, RuntimeEnv]:
    """Add what others have set in the running deployments' `runtime_env`. A new one gets that of the router."""
    merged = {}
    for name, env in envs.items():
        kept = dict(running.get(name, running.get(ROUTER, {})))
        kept.pop("working_dir", None)
        merged[name] = {**kept, **env, "env_vars": {**kept.get("env_vars", {}), **env.get("env_vars", {})}}
    return merged


def _may_stay(running: str, new: str) -> bool:
    """Return whether a running package can stand in for a new one, given their digests."""
    old_parts, new_parts = _DIGEST.fullmatch(running), _DIGEST.fullmatch(new)
    if old_parts is None or new_parts is None:  # such as a URI
        return running == new

    gains_self_check = old_parts["deployed"] == "0" != new_parts["deployed"]
    is_allowed = old_parts["deployed"] <= new_parts["allowed"]
    return old_parts["content"] == new_parts["content"] and is_allowed and not gains_self_check


def _store_of(uri: str | None) -> str | None:
    """Return the `service.code` that a URI belongs to, or None for the default. A former store may be deleted."""
    if uri is None or uri == PROJECT_URI or uri.startswith("gcs://"):
        return None
    return uri if uri.startswith(IN_IMAGE) else uri.rpartition("/")[0]
