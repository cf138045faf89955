"""The gateway's configuration, from the models and routes of `coe.yaml`.

models:
  mini: {openai: gpt-5.4-mini, key: OPENAI_API_KEY}
  dear: {openai: gpt-5.5, key: OPENAI_API_KEY}
routes:
  gpt-5.5: {ask: [mini], else: dear, worse: at most 2%}
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coe.cost.hosted import ADDRESSES, listed_price, moves_on, no_price, refuse_half_price
from coe.errors import Command, InvalidInput, Problem
from coe.gateway.config import OPENAI, GatewayConfig, LanguageModel, key_of, read_config
from coe.gateway.judges import judge_for
from coe.gateway.project.served_entries import gateway_entry
from coe.gateway.routes.config import Route, route_from
from coe.io.web.tokens import TokenList
from coe.members.code import make_importable
from coe.project.file import FILE, ProjectFile
from coe.types import TokenPrice
from coe.types.servers import is_served

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

STATE = "gateway"
_PRICE = tuple(TokenPrice.model_fields)


def gateway_config(project: ProjectFolder) -> GatewayConfig:
    """Models with their addresses and prices, and the routes between them. Prices that the file does not give come from the list
    in the package. Raises `InvalidInput` naming every mistake."""
    make_importable(project.folder)  # routes may name functions
    forms, problems = project.file.models, list[Problem]()
    models = {name: _tried(problems, _priced, name, form, project.folder) for name, form in forms.items()}
    for name, form in project.file.routes.items():
        _tried(problems, route_from, name, form, forms)
    problems += _not_of_a_gateway(project.file)
    if problems:
        raise InvalidInput(problems)
    host, access = project.file.service.host, project.file.service.access
    if access.tokens is not None:
        access = access.model_copy(update={"tokens": str((project.folder / access.tokens).resolve())})
    return read_config(
        {
            "models": models,
            "routes": project.file.routes,
            "folder": str(project.cache.path(STATE).resolve()),
            "access": access.model_dump(mode="json"),
            "ledger": project.file.service.ledger.model_dump(mode="json"),
            "redis": project.file.service.redis,
            "project": "" if project.file.service.redis is None else project.name,
            "is_project_named": project.file.service.redis is not None and project.file.name is not None,
            "is_local": host in ("127.0.0.1", "localhost", "::1"),
        }
    )


def _not_of_a_gateway(file: ProjectFile) -> Iterator[Problem]:
    """The settings that only a service of classifiers has."""
    settings = file.service
    given = ["sites"] if file.sites is not None else []
    given += [f"service.{key}" for key in ("grpc_port", "scaling", "audits", "tracing") if getattr(settings, key)]
    given += ["service.degraded"] if settings.degraded == "answer" else []
    given += ["service.ledger.input_rows"] if settings.ledger.input_rows else []
    given += ["service.readiness"] if settings.readiness == "all_tiers" else []
    given += ["service.access.max_items"] if "max_items" in settings.access.model_fields_set else []
    for key in given:
        yield Problem(f"{FILE}: {key}", "applies to classifiers, not to an LLM gateway", "", "remove it")


def complete_config(project: ProjectFolder) -> GatewayConfig:
    """The config, where all that it names is here, too. `InvalidInput` names every missing key, judge and file of tokens."""
    config, problems = gateway_config(project), list[Problem]()
    for name, model in config.models.items():
        _tried(problems, key_of, model, f"{FILE}: models.{name}")
    for route in config.read_routes().values():
        for judge in sorted(judge for judge in route.judges if ":" in judge):
            _tried(problems, judge_for, judge, {})  # imports the function
    if config.access.tokens is not None:
        _tried(problems, TokenList, config.access.tokens)
    if problems:
        raise InvalidInput(problems)
    return config


def standalone_config(project: ProjectFolder) -> GatewayConfig:
    """The complete config of a gateway without a cluster. `InvalidInput` also for models whose servers are to be started."""
    config = complete_config(project)
    if served := [name for name, model in config.models.items() if model.server is not None]:
        rule = "is a self-hosted server that coe runs on Ray, which `coe gateway` does not use"
        remedy = (
            f"run `{Command('up', '--local')}`; or start it yourself, and write `openai`, `at` and "
            f"`usd_per_hour` instead"
        )
        raise InvalidInput(Problem(f"{FILE}: models.{name}", rule, remedy=remedy) for name in served)
    return config


def _tried(problems: list[Problem], read: Callable[..., Any], *arguments: Any) -> Any:
    """The result; or None, with its mistakes added to `problems`."""
    try:
        return read(*arguments)
    except InvalidInput as error:
        problems += error.problems
        return None


def found_routes(config: GatewayConfig) -> str:
    """Each route with the models that it asks, and the price of every model, a line each."""
    lines = [f"{name}: {_asked(route)}" for name, route in config.read_routes().items()]
    width = max(map(len, config.models))
    return "\n".join([*lines, "", *(f"  {name:<{width}}  {_price(model)}" for name, model in config.models.items())])


def _asked(route: Route) -> str:
    """``mini and llama first, else dear; at most 2% of the replies may be worse``."""
    *others, last = route.members
    cheap = f"{', '.join(others)} and {last}" if others else last
    return f"{cheap} first, then {route.expensive}; at most {100 * route.worse:.3g}% of responses may be worse"


def _price(model: LanguageModel) -> str:
    """The model's name at its provider, and its price in words."""
    if model.server is not None:
        return f"{model.openai}: self-hosted, at the node cost in the plan"
    if model.price is None:
        return f"{model.openai}: ${model.usd_per_hour:g} per hour"
    price = model.price
    tokens = (
        f"${price.usd_per_million_prompt_tokens:g} per million input tokens, "
        f"${price.usd_per_million_completion_tokens:g} per million output tokens"
    )
    parts = [tokens] if price.is_by_token else []
    parts += [f"${price.usd_per_call:g} per call"] if price.usd_per_call else []
    listed = listed_price(model.openai, model.at)
    parts += [f"retired by its provider on {listed.ends}"] if listed is not None and listed.ends else []
    parts += ["an alias that moves to newer models with different prices"] if moves_on(model.openai) else []
    return f"{model.openai}: {', '.join(parts) or 'free'}"


def _in_routes(form: object) -> str:
    """The way to write a language model beside routes, also for one whose provider stands in place of `openai`."""
    provider = next((name for name in form if name in ADDRESSES), None) if isinstance(form, Mapping) else None
    if provider is None:
        return "write {openai: gpt-5.5, key: OPENAI_API_KEY}"
    address = ADDRESSES[provider]
    key = f", key: {provider.upper()}_API_KEY" if address.startswith("https:") else ""
    return f"write `openai` instead of `{provider}`, and add: at: '{address}'{key}"


def _priced(name: str, form: object, folder: Path) -> dict[str, Any]:
    """The entry of a model with its price."""
    where = f"{FILE}: models.{name}"
    if isinstance(form, Mapping) and is_served(form):
        return gateway_entry(name, form, folder)
    if isinstance(form, Mapping) and "server" in form:
        raise InvalidInput(Problem(f"{where}.server", "is not a model key", remedy="did you mean 'serve'?"))
    if not isinstance(form, Mapping) or not isinstance(form.get("openai"), str):
        remedy = f"{_in_routes(form)}; classifiers need a separate project"
        # a value may be the key itself
        found = f"an entry with {', '.join(form)}" if isinstance(form, Mapping) else ""
        raise InvalidInput(Problem(where, "must be an LLM, because the project has routes", found, remedy))
    price = {key: value for key, value in form.items() if key in _PRICE}
    entry = {key: value for key, value in form.items() if key not in price}
    refuse_half_price(where, price)
    if "price" in entry or "usd_per_hour" in entry:
        return entry
    if not price:
        at = form.get("at", OPENAI)
        known = listed_price(form["openai"], [str(address) for address in (at if isinstance(at, list) else [at])])
        if known is None:
            remedy = (
                "add usd_per_million_prompt_tokens and usd_per_million_completion_tokens, or usd_per_hour for a "
                "self-hosted server"
            )
            raise InvalidInput(Problem(where, no_price(form["openai"]), form["openai"], remedy))
        price = known.model_dump(include=set(TokenPrice.model_fields), exclude_none=True)
    return {**entry, "price": price}
