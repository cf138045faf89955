"""Models that Ray Serve LLM runs, from an `LLMConfig`. Each is an application of its own, as its direct streaming demands."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pydantic import ValidationError

from coe.cost import accelerators
from coe.errors import InvalidInput, Problem, Unavailable
from coe.serving.cluster.applications import COMPANION, applications, companions, end, send_file
from coe.serving.cluster.cancellation import raise_if_cancelled
from coe.serving.cluster.service import POLL_S, rollout
from coe.types import Offer
from coe.types.servers import ServedModel, ServerPlacement

BUILDER = "ray.serve.llm:build_openai_app"
DIRECT_STREAMING = {"RAY_SERVE_LLM_ENABLE_DIRECT_STREAMING": "1"}
CLAIMED_CPUS = 4
"""The vCPUs to declare on this machine for each replica: its server, its worker and Ray's router all claim some."""


def llm_application(owner: str, model: ServedModel, placement: ServerPlacement, offer: Offer) -> dict[str, Any]:
    """Its entry in `serve.yaml`. The plan adds replicas and accelerator where the config has none. owner: the gateway's name."""
    config = dict(model.ray_llm or {})
    deployment = config.get("deployment_config") or {}
    if "autoscaling_config" not in deployment:
        config["deployment_config"] = {"num_replicas": placement.replicas, **deployment}
    if placement.gpus:
        config.pop("accelerator_type", None)  # the plan has followed it, and Ray takes only its own names
        if name_in_ray := accelerators.ray_type(offer.accelerator):
            config["accelerator_type"] = name_in_ray
    else:
        config.pop("accelerator_type", None)
        config.setdefault("accelerator_config", {"kind": "cpu"})
    if 0 < placement.gpus < 1:
        config.setdefault("placement_group_config", {"bundles": [{"GPU": placement.gpus}]})
        config["engine_kwargs"] = {"gpu_memory_utilization": placement.memory_share, **config.get("engine_kwargs", {})}
    name = COMPANION.join([owner, placement.model, placement.node_type]).replace("/", COMPANION)
    return {
        "name": name,
        "route_prefix": f"/{name}",
        "import_path": BUILDER,
        "runtime_env": {"env_vars": DIRECT_STREAMING | model.env},
        "args": {"llm_configs": [config]},
    }


def bring_companions(
    config: Mapping[str, Any], entries: Sequence[Mapping[str, Any]], notify: Callable[[str], None]
) -> None:
    """Deploy these applications of a `serve.yaml` one after the other, since they may share a card. Raises `Unavailable`."""
    new = {entry["name"] for entry in entries} - applications().keys()
    for entry in entries:
        notify(f"deploying {entry['name']} with Ray Serve LLM; `serve status` shows its progress")
        send_file({**config, "applications": [entry]})
        while not (now := rollout(entry["name"])).is_complete:
            if now.failure:
                for name in new:  # no gateway knows them, so nothing else would end them
                    end(name)
                raise Unavailable(f"{entry['name']}: {now.failure}")
            raise_if_cancelled()
            time.sleep(POLL_S)


def end_companions(owner: str, kept: Sequence[Mapping[str, Any]]) -> None:
    """End the applications of models that a gateway no longer has."""
    for name in companions(owner) - {entry["name"] for entry in kept}:
        end(name)


def check_llm_config(where: str, config: Mapping[str, Any]) -> None:
    """Raise `InvalidInput` for what Ray refuses in a config, and `Unavailable` where Ray Serve LLM is not installed."""
    try:
        from ray.serve.llm import LLMConfig
    except ImportError as error:
        remedy = 'pip install "ray[llm]" here and on the nodes, or write serve: "vllm serve MODEL --port {port}"'
        raise Unavailable(f"{where} needs Ray Serve LLM ({str(error).splitlines()[0]}); {remedy}") from None
    try:
        LLMConfig.model_validate(config)
    except ValidationError as error:
        places = ((".".join(map(str, [where, *each["loc"]])), each["msg"]) for each in error.errors())
        raise InvalidInput(Problem(place, rule, remedy="see Ray's LLMConfig") for place, rule in places) from None
