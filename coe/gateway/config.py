"""The configuration of a gateway: models, each with its addresses, key and price, and the routes between them.

    models:
      mini: {openai: gpt-5.4-mini, key: OPENAI_API_KEY}
      llama: {openai: llama-3.1-8b, at: http://vllm:8000/v1, usd_per_hour: 0.80}
      dear: {openai: gpt-5.5, key: OPENAI_API_KEY, price: {...}}
    routes:
      gpt-5.5: {ask: [mini, llama], else: dear}

A key is the name of an environment variable, or the path of a file of secrets; the key itself is refused.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, ClassVar, Self

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from coe.errors import InvalidInput, Problem
from coe.gateway.routes.config import Route, route_from
from coe.io.storage import files
from coe.io.storage.migrations.project_file import migrate_route
from coe.io.web.api_keys import clean_key, key_in_variable
from coe.members.servers.status import ServerStatus
from coe.types import Access, FrozenModel, LedgerLimits, Name, NotNegative, Positive, TokenPrice
from coe.types.base import ExtendedModel
from coe.types.redis_address import RedisAddress
from coe.types.servers import ServerPlan

LIVE = ("models", "routes", "rental")
"""Parts of the config that may change while the gateway runs."""
NOT_CHANGED = frozenset({"model", "messages", "stream"})
"""Fields of a chat completion that no entry sets or drops."""
OPENAI = "https://api.openai.com/v1"
_ADDRESS = re.compile(r"https?://[^/\s@]+(/\S*)?")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,99}")
_KEY_LINE = re.compile(
    r"""(?:(?:export\s+|set\s+|\$env:)?[A-Za-z_]\w*\s*=(?!=|$)\s*|(?![A-Z]+_[A-Z_]+=))"""
    r"""(?P<quote>["']?)(?P<key>[^\s"']+)(?P=quote)(?:\s+#.*)?"""
)
"""The line of a file with a key. An equals sign at its end is the padding of Base64."""
_LOOKS_SECRET = re.compile(r"^(sk|gsk|xai|coe|AIza|Bearer)[-_ ]|[A-Za-z0-9]{32,}")


def _several(value: object) -> tuple[object, ...]:
    """The value as a tuple; a single address needs no brackets."""
    return tuple(value) if isinstance(value, list | tuple) else (value,)


def _address(value: object) -> str:
    """The address without a slash at its end. The message never repeats it, since it may hold a password."""
    if isinstance(value, str) and _ADDRESS.fullmatch(value):
        return value.rstrip("/")
    raise ValueError("must be a base URL such as http://vllm:8000/v1, without a user name or password")


def _place_of_key(value: object) -> str:
    """The value, if it is a variable's name or a path. The message never repeats it, since it may be a key."""
    place = value if isinstance(value, str) else ""
    if ("/" in place or _VARIABLE.fullmatch(place)) and not _LOOKS_SECRET.search(Path(place).name):
        return place
    raise ValueError("must be the name of an environment variable or the path of a file, never the key itself")


def _fields(fields: Any) -> Any:
    """The fields, if a model's entry may change them."""
    if kept := NOT_CHANGED.intersection(fields):
        raise ValueError(f"must not change {', '.join(sorted(kept))}")
    return fields


class LanguageModel(ExtendedModel):
    """An LLM behind an OpenAI-compatible API."""

    added: ClassVar = ("set", "drop", "server")

    openai: Annotated[str, Field(min_length=1)]
    """The provider's model name."""
    at: Annotated[
        tuple[Annotated[str, BeforeValidator(_address)], ...],
        BeforeValidator(_several),
        Field(min_length=1),
    ] = (OPENAI,)
    """One or more base URLs, in failover order."""
    key: Annotated[str, BeforeValidator(_place_of_key)] | None = None
    """The environment variable or file with the API key, never the key itself."""
    timeout_s: Positive = 600.0
    """Read timeout in seconds, before and during a reply. The default matches the OpenAI client."""
    price: TokenPrice | None = None
    """Token prices, such as `usd_per_million_prompt_tokens` and `usd_per_million_completion_tokens`, which the model's
    entry also accepts directly. Defaults to the bundled price list."""
    usd_per_hour: NotNegative | None = None
    """The hourly cost of a self-hosted model, instead of `price`."""
    set: Annotated[dict[str, Any], AfterValidator(_fields)] = Field(default={})
    """Fields to override in every chat completion request, such as `{reasoning_effort: low}`."""
    drop: Annotated[tuple[str, ...], BeforeValidator(_several), AfterValidator(_fields)] = ()
    """Fields to remove from every chat completion request, such as `[store]`."""
    server: str | None = None
    """Written by `coe` for a model with `serve`: the fingerprint of its command and files."""

    @model_validator(mode="after")
    def _has_one_price(self) -> Self:
        if (self.price is None) == (self.usd_per_hour is None):
            raise ValueError("needs a price: set either price (per token) or usd_per_hour (for a self-hosted model)")
        return self


class Rental(FrozenModel):
    """The servers that `coe` runs for a gateway."""

    plan: ServerPlan = ServerPlan(placements=(), machines=())
    fixed: tuple[ServerStatus, ...] = ()
    """Those that send no heartbeats, since Ray Serve LLM runs them."""


class GatewayConfig(ExtendedModel):
    """The whole configuration. It contains no key, so it may appear in files and logs."""

    added: ClassVar = ("rental", "project", "is_project_named")

    models: dict[Name, LanguageModel] = Field(default_factory=dict)
    routes: dict[str, Annotated[dict[str, Any], AfterValidator(migrate_route)]] = Field(default_factory=dict)
    """The model's name that applications send -> an entry for `coe.gateway.routes.config.route_from`. Requests without a route go
    to the provider of the first route's expensive model."""
    rental: Rental | None = None
    folder: str | None = None
    """Folder for ledgers and the state of the routes, on the gateway's node; None keeps neither. Gateways with the same folder
    share what they learn."""
    redis: RedisAddress | None = None
    """The address of a Redis through which gateways on several machines do so."""
    project: str = ""
    """The name that keeps this project apart from others in that Redis."""
    is_project_named: bool = False
    """False if that is only the name of a folder, which may differ between machines."""
    ledger: LedgerLimits = LedgerLimits()
    access: Access = Access()
    """The gateway's own tokens and rate limits. A key of the expensive model's provider is as good as a token."""
    is_local: bool = False
    """True where only this machine can reach the gateway: its programs need no key."""

    @property
    def project_names(self) -> tuple[str, ...]:
        """The names by which gateways find each other in a Redis. Without a chosen one, equal routes count too."""
        if not self.project:
            return ()

        routes = hashlib.sha256(json.dumps(self.routes, sort_keys=True).encode()).hexdigest()
        return (self.project,) if self.is_project_named else (self.project, routes)

    def read_routes(self) -> dict[str, Route]:
        """The routes by their names. `InvalidInput` names every mistake."""
        problems = (
            []
            if self.routes
            else [Problem("routes", "must contain at least one route", remedy="write gpt-5.5: {ask: ...}")]
        )
        found = {}
        for name, form in self.routes.items():
            try:
                found[name] = route_from(name, form, self.models)
            except InvalidInput as error:
                problems += error.problems
        if problems:
            raise InvalidInput(problems)
        return found


def serve_entry(config: GatewayConfig, name: str = "gateway", route_prefix: str = "/") -> dict[str, Any]:
    """The entry of `applications` in a `serve.yaml` for this gateway. `InvalidInput` for routes that cannot be served.

    Models and routes are in `user_config`, which Ray Serve changes without a restart.
    """
    config.read_routes()
    data = config.model_dump(mode="json", exclude_none=True)
    live = {key: data.pop(key) for key in LIVE if key in data}
    return {
        "name": name,
        "route_prefix": route_prefix,
        "import_path": "coe.gateway.app:build",
        "args": data,
        "deployments": [{"name": "gateway", "user_config": live}],
    }


def read_config(config: Mapping[str, Any]) -> GatewayConfig:
    """The config in a mapping. `InvalidInput` names every mistake in it."""
    return files.validated("gateway", config, GatewayConfig)


def key_of(model: LanguageModel, where: str) -> str | None:
    """The operator's key for a model. `InvalidInput` names the variable or file without one, and never a key."""
    if model.key is None:
        return None
    if "/" in model.key:
        if not Path(model.key).exists():
            remedy = "mount the secrets file where the gateway runs"
            raise InvalidInput(Problem(f"{where}.key", f"{model.key}: No such file or directory", remedy=remedy))
        line = _key_in(files.read_text(Path(model.key)), f"{where}.key", model.key)
        key = clean_key(line, f"{where}.key", model.key)
    else:
        key = key_in_variable(model.key, f"{where}.key")
    if not key:
        remedy = "set it in the environment of the gateway (for Ray Serve: on the cluster's nodes, before Ray starts)"
        raise InvalidInput(Problem(f"{where}.key", f"{model.key} does not contain a key", remedy=remedy))
    return key


def _key_in(text: str, where: str, path: str) -> str:
    """The key in a file: alone, in quotes, or as ``NAME="value"``. Empty lines and comments do not count."""
    lines = [line.strip() for line in text.splitlines() if line.strip() and not line.lstrip().startswith("#")]
    found = _KEY_LINE.fullmatch(lines[0]) if len(lines) == 1 else None
    if lines and found is None:
        remedy = 'write a single line: either the key alone or NAME="key"'
        raise InvalidInput(Problem(where, f"{path} must contain one key and nothing else", remedy=remedy))
    return "" if found is None else found["key"]
