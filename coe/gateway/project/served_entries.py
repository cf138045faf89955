"""Models with `serve:` or `ray_llm:` in `coe.yaml`, as the gateway sees them. Needs neither Ray nor a plan."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coe.errors import Command as CoeCommand
from coe.errors import InvalidInput, Problem, Unavailable, did_you_mean
from coe.gateway.config import GatewayConfig
from coe.io.storage import files
from coe.members.servers.command import Command, command_problems, files_fingerprint
from coe.project.cache import digest
from coe.project.file import FILE
from coe.types import TokenPrice
from coe.types.servers import ServedModel, ServerPlan, is_served

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

OF_THE_GATEWAY = ("openai", "set", "drop", "timeout_s")
"""The keys of a hosted model that a served one has, too."""
SERVED_PLAN = "served-servers.yaml"
"""The file of the plan that is in service."""
TOKEN_ENV = "COE_TOKEN"


def served_model(name: str, form: Mapping[str, Any]) -> ServedModel:
    """The part of an entry that concerns its server. Raises `InvalidInput`."""
    own = {key: value for key, value in form.items() if key in ServedModel.model_fields}
    return files.validated(f"{FILE}: models.{name}", own, ServedModel)


def gateway_entry(name: str, form: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """The entry for the gateway's config, still without rent. Its address only names it. Raises `InvalidInput`."""
    where, model = f"{FILE}: models.{name}", served_model(name, form)
    problems = [*_unknown_keys(where, form)]
    if model.serve is not None:
        problems += command_problems(f"{where}.serve", model.serve, model.env)
    elif not _model_id(model):
        remedy = "write model_loading_config: {model_id: qwen, model_source: Qwen/Qwen3-4B}"
        problems.append(Problem(f"{where}.ray_llm", "must name its model", remedy=remedy))
    if problems:
        raise InvalidInput(problems)
    command = Command.read(model.serve or "", model.env)
    settings = json.dumps([command.words, command.env, model.ray_llm], sort_keys=True, default=str)
    return {
        "openai": command.served_as or _model_id(model) or name,
        **{key: form[key] for key in OF_THE_GATEWAY if key in form},
        "at": f"http://{digest(name)[:16]}.invalid/v1",
        "usd_per_hour": 0.0,
        "server": digest(settings, files_fingerprint(folder, model.serve or ""))[:16],
    }


def _unknown_keys(where: str, form: Mapping[str, Any]) -> Iterator[Problem]:
    known = [*ServedModel.model_fields, *OF_THE_GATEWAY, "usd_per_hour"]
    for key in form:
        if key not in known:
            remedy = did_you_mean(key, known) or f"remove it; valid keys: {', '.join(known)}"
            yield Problem(f"{where}.{key}", "is not a key of a self-hosted LLM", remedy=remedy)


def _model_id(model: ServedModel) -> str:
    loading = (model.ray_llm or {}).get("model_loading_config")
    return str(loading.get("model_id") or "") if isinstance(loading, Mapping) else ""


def hosted_prices(forms: Mapping[str, Any]) -> dict[str, TokenPrice]:
    """Model -> the price at a provider that its entry gives."""
    models = {name: served_model(name, form) for name, form in forms.items() if is_served(form)}
    return {name: model.hosted for name, model in models.items() if model.hosted is not None}


def rent_usd_per_hour(plan: ServerPlan, model: str) -> float:
    """The rent of all replicas of a model."""
    return sum(each.replicas * each.usd_per_hour for each in plan.of(model))


def through_gateway(project: ProjectFolder, config: GatewayConfig, needed: Collection[str]) -> GatewayConfig:
    """The config with which another program asks these models: those that `coe` serves through the running gateway.

    Raises `Unavailable` where they do not run.
    """
    served = [name for name in needed if config.models[name].server is not None]
    if not served:
        return config
    from coe.project.running import running  # which a gateway without Ray cannot import

    state, path = running(project), project.cache.path(SERVED_PLAN)
    plan = files.read(path, ServerPlan) if path.exists() else None
    if state is None or plan is None or not all(map(plan.of, served)):
        raise Unavailable(
            f"{', '.join(served)} must be running to be queried; first run: {CoeCommand('up', '--local')}"
        )
    there = {"at": (f"{state.url}/v1",), "key": TOKEN_ENV if config.access.tokens else None, "server": None}
    changes = {name: there | {"openai": name, "usd_per_hour": rent_usd_per_hour(plan, name)} for name in served}
    models = {name: model.model_copy(update=changes.get(name)) for name, model in config.models.items()}
    return config.model_copy(update={"models": models})
