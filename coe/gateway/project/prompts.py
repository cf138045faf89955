"""Who gets the prompts that clients send to a gateway, beside the model that they ask."""

from __future__ import annotations

from collections.abc import Iterable

from coe.gateway.config import GatewayConfig


def who_gets_prompts(config: GatewayConfig) -> str:
    """A line for those who run the gateway, before its first request."""
    routes = config.read_routes().values()
    judges = [route.judge for route in routes if route.judge in config.models]
    cheap = _at(config, (name for route in routes for name in route.members))
    told = f"In shadow mode, every comparable request is also sent to: {cheap}."
    if judges:
        told += f" If the responses differ, it is also sent to the judge: {_at(config, judges)}."
    return f"{told} To opt a request out, send the header x-coe-only: expensive."


def _at(config: GatewayConfig, models: Iterable[str | None]) -> str:
    """Models with their servers: ``mini at api.openai.com, llama at vllm:8000``."""
    found = []
    for name in dict.fromkeys(filter(None, models)):
        servers = dict.fromkeys(address.partition("://")[2].partition("/")[0] for address in config.models[name].at)
        found.append(f"{name} (self-hosted)" if config.models[name].server else f"{name} at {' and '.join(servers)}")
    return ", ".join(found)
