"""Language models behind one address, as in `coe.yaml`: the service's config, and a check of a log against the first route.

models:
  mini: {openai: gpt-5.4-mini, key: OPENAI_API_KEY}
  dear: {openai: gpt-5.5, key: OPENAI_API_KEY}
routes:
  gpt-5.5: {ask: [mini], else: dear, worse: at most 2%}
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import orjson

from coe.cost.hosted import ADDRESSES, listed_price, moves_on, no_price, refuse_half_price
from coe.errors import InvalidInput, Problem, Unavailable
from coe.gateway.accounting import retention
from coe.gateway.accounting.billing import Billing
from coe.gateway.calls import ProviderRequest, Unreachable
from coe.gateway.config import OPENAI, GatewayConfig, LanguageModel, key_of, read_config
from coe.gateway.judges import Pair, judge_for
from coe.gateway.providers import Pools, Provider
from coe.gateway.replication.store import store_of
from coe.gateway.routes.answers import Json
from coe.gateway.routes.check import Judge as LogJudge
from coe.gateway.routes.check import LogCheck, Survey
from coe.gateway.routes.logs import read_log
from coe.gateway.routes.money import is_of
from coe.gateway.routes.proof import Judgement
from coe.gateway.routes.report import RoutesReport, routes_report, sections
from coe.gateway.routes.route import Route, route_from
from coe.members.base import make_importable
from coe.project.file import FILE, ServiceSettings
from coe.project.gateway.log_files import entries
from coe.project.ledgers import gateway_ledger
from coe.project.served_entries import gateway_entry, hosted_prices, through_gateway
from coe.report.money import dollars
from coe.report.text import in_text
from coe.storage import files
from coe.types import TokenPrice
from coe.types.servers import is_served
from coe.web.access import TokenList
from coe.web.clock import now_s

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

STATE = "gateway"
AT_ONCE = 16
"""Requests in flight while a log is checked."""
ON_OTHER_MACHINES = (
    "Calls that gateways on other machines have made are missing here; the sums by route and client have them."
)
EXAMPLES = ("gpt-5.4-mini", "gemini-2.5-flash-lite")
"""Cheap models that `coe init --llm` names."""
MAX_MODELS = 5
"""The most models that the overview of a log names."""
_PRICE = tuple(TokenPrice.model_fields)

Ask = Callable[[str], bool]
"""A function that is shown the cost of a step, and returns True to go on."""


def gateway_config(project: ProjectFolder) -> GatewayConfig:
    """Models with their addresses and prices, and the routes between them. Prices that the file does not give come from the list
    in the package. Raises `InvalidInput` naming every mistake."""
    make_importable(project.folder)  # routes may name functions
    forms, problems = project.file.models, list[Problem]()
    models = {name: _tried(problems, _priced, name, form, project.folder) for name, form in forms.items()}
    for name, form in project.file.routes.items():
        _tried(problems, route_from, name, form, forms)
    problems += _not_of_a_gateway(project.file.service)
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
            "is_local": host in ("127.0.0.1", "localhost", "::1"),
        }
    )


def _not_of_a_gateway(settings: ServiceSettings) -> Iterator[Problem]:
    """The settings that only a service of classifiers has."""
    given = [f"service.{key}" for key in ("grpc_port", "scaling", "audits", "tracing") if getattr(settings, key)]
    given += ["service.access.max_items"] if "max_items" in settings.access.model_fields_set else []
    for key in given:
        yield Problem(
            f"{FILE}: {key}", "is for classifiers, and these are routes between language models", "", "leave it out"
        )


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
        rule = "is a server that coe runs on Ray, and `coe gateway` has none"
        remedy = "run `coe up --local`; or start it yourself, and write `openai`, `at` and `usd_per_hour` instead"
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
    lines = [f"{name}: asks {_asked(route)}" for name, route in config.read_routes().items()]
    width = max(map(len, config.models))
    return "\n".join([*lines, "", *(f"  {name:<{width}}  {_price(model)}" for name, model in config.models.items())])


def _asked(route: Route) -> str:
    """``mini and llama first, else dear; at most 2% of the replies may be worse``."""
    *others, last = route.members
    cheap = f"{', '.join(others)} and {last}" if others else last
    return f"{cheap} first, else {route.expensive}; at most {100 * route.worse:.3g}% of the replies may be worse"


def _price(model: LanguageModel) -> str:
    """The model's name at its provider, and its price in words."""
    if model.server is not None:
        return f"{model.openai}: a server of your own, at the rent of the plan"
    if model.price is None:
        return f"{model.openai}: ${model.usd_per_hour:g} an hour"
    price = model.price
    tokens = (
        f"${price.usd_per_million_prompt_tokens:g} for a million tokens in, "
        f"${price.usd_per_million_completion_tokens:g} out"
    )
    parts = [tokens] if price.is_by_token else []
    parts += [f"${price.usd_per_call:g} a call"] if price.usd_per_call else []
    listed = listed_price(model.openai, model.at)
    parts += [f"switched off by its provider on {listed.ends}"] if listed is not None and listed.ends else []
    parts += ["a name that goes to newer models, at other prices"] if moves_on(model.openai) else []
    return f"{model.openai}: {', '.join(parts) or 'free'}"


def _in_routes(form: object) -> str:
    """The way to write a language model beside routes, also for one whose provider stands in place of `openai`."""
    provider = next((name for name in form if name in ADDRESSES), None) if isinstance(form, Mapping) else None
    if provider is None:
        return "write {openai: gpt-5.5, key: OPENAI_API_KEY}"
    address = ADDRESSES[provider]
    key = f", key: {provider.upper()}_API_KEY" if address.startswith("https:") else ""
    return f"write `openai` for `{provider}`, and beside the model's name: at: '{address}'{key}"


def _priced(name: str, form: object, folder: Path) -> dict[str, Any]:
    """The entry of a model with its price."""
    where = f"{FILE}: models.{name}"
    if isinstance(form, Mapping) and is_served(form):
        return gateway_entry(name, form, folder)
    if isinstance(form, Mapping) and "server" in form:
        raise InvalidInput(Problem(f"{where}.server", "is no key of a model", remedy="did you mean 'serve'?"))
    if not isinstance(form, Mapping) or not isinstance(form.get("openai"), str):
        remedy = f"{_in_routes(form)}; classifiers belong into a project of their own"
        # a value may be the key itself
        found = f"an entry with {', '.join(form)}" if isinstance(form, Mapping) else ""
        raise InvalidInput(Problem(where, "must be a language model, since there are routes", found, remedy))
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
                "add usd_per_million_prompt_tokens and usd_per_million_completion_tokens, or usd_per_hour for a server "
                "of your own"
            )
            raise InvalidInput(Problem(where, no_price(form["openai"]), form["openai"], remedy))
        price = known.model_dump(include=set(TokenPrice.model_fields), exclude_none=True)
    return {**entry, "price": price}


def forget(project: ProjectFolder, client: str) -> None:
    """Delete what the project's gateway keeps under a client's name. `InvalidInput` for a client that it does not know."""
    folder = project.cache.path(STATE)
    known = sorted(retention.known_clients(folder))
    if not any(is_of(name, client) for name in known):
        remedy = f"known: {', '.join(known[:20])}" if known else "run this on the gateway's node, in its folder"
        raise InvalidInput(Problem(f"{folder}", "has nothing of that client", client, remedy))
    retention.forget(folder, client, now_s(), store_of(folder, project.file.service.redis))


# --- Logs ---------------------------------------------------------------------------------------------------------------


def check_log(
    project: ProjectFolder,
    log: Path,
    *more: Path,
    go_on: Ask,
    most: int = 1_000,
    requests_per_month: float | None = None,
    progress: Callable[[int, int], None] | None = None,
    person: LogJudge | None = None,
) -> LogCheck:
    """The savings of the first route on a log. Its cheap models answer a sample of the requests, if `go_on` agrees to the price.

    person: compares replies where the route says ``judge: person``; without it each that differs counts as worse.
    Raises `Unavailable` where it does not, and where no request is answered.
    """
    config = gateway_config(project)
    name, route = next(iter(config.read_routes().items()))
    config = through_gateway(project, config, route.models)
    prices = {model: entry.price for model, entry in config.models.items() if entry.price is not None}
    hours = {model: entry.usd_per_hour for model, entry in config.models.items() if entry.usd_per_hour is not None}
    calls = read_log(entries([log, *more]))
    survey = Survey(route, calls, prices, hours, most=most, requests_per_month=requests_per_month)
    cost = (
        f"{survey} {route.judge} judges what differs, for two calls each."
        if route.judge in config.models
        else str(survey)
    )
    if survey.to_ask and not go_on(cost):
        raise Unavailable("nothing was asked, so nothing is known")
    with _asking(route, config) as (runner, models):
        replies = runner.run(_replies(models, survey.to_ask, progress))
        if replies and not any(replies):
            raise Unavailable(
                f"none of {len(replies):,} requests was answered; are addresses and keys of {name}'s models right?"
            )
        judges = {name: _judge(name, runner, models, person) for name in (route.judge, *route.judges)}
        return survey.check(replies, judges[route.judge], judges)


def overview(log: Path, *more: Path, requests_per_month: float | None = None) -> str:
    """The monthly cost of each model in a log, and the part of it for replies that can be compared. No model is asked, and no
    `coe.yaml` is needed."""
    calls = read_log(entries([log, *more]))
    cheap = {name: listed_price(name, [OPENAI]) for name in EXAMPLES}
    found: list[tuple[float, Survey]] = []
    for name in dict.fromkeys(str(call.request.get("model") or call.reply.get("model")) for call in calls):
        model = name.rpartition("/")[2]
        models = {*EXAMPLES, model}
        route = route_from(model, {"ask": [m for m in EXAMPLES if m != model], "else": model}, dict.fromkeys(models))
        survey = Survey(
            route, calls, {**cheap, model: listed_price(model, [OPENAI])}, requests_per_month=requests_per_month
        )
        found.append((survey.usd_per_month[0], survey))
    found.sort(key=lambda each: -each[0])
    lines = [_cost_in_log(survey) for _, survey in found[:MAX_MODELS]]
    dearest = found[0][1]
    if dearest.comparable:
        lines += ["", _next_step(dearest)]
    return "\n".join(lines)


def _next_step(survey: Survey) -> str:
    """The way to learn what cheap models would save, with a `coe.yaml` to copy."""
    models = {name: {"openai": model} for name, model in zip(("mini", "flash"), survey.route.members, strict=False)}
    for form in models.values():
        is_google = form["openai"].startswith("gemini")
        form |= {"at": ADDRESSES["gemini"], "key": "GEMINI_API_KEY"} if is_google else {"key": "OPENAI_API_KEY"}
    route = {"ask": [*models], "else": "large", "worse": "at most 2%"}
    content = {
        "models": models | {"large": {"openai": survey.route.name, "key": "OPENAI_API_KEY"}},
        "routes": {survey.route.name: route},
    }
    return (
        "Cheap models could answer where they agree. To learn what that saves, write this coe.yaml and type the same again.\n"
        f"It asks them about a sample of these requests, for about {dollars(survey.asking_usd)}:\n\n{files.to_yaml(content)}"
    )


def _cost_in_log(survey: Survey) -> str:
    """A model's cost, and the part that can be compared."""
    usd, comparable_usd = survey.usd_per_month
    if not usd:
        return f"{survey.route.name}: {len(survey.calls):,} requests of unknown price."
    part = (
        f"{comparable_usd / usd:.0%} of it for replies that can be compared" if comparable_usd else "all for free text"
    )
    return f"{dollars(usd)} a month for {survey.route.name}, {part} ({len(survey.calls):,} requests in the log)."


@contextmanager
def _asking(route: Route, config: GatewayConfig) -> Iterator[tuple[asyncio.Runner, Mapping[str, Provider]]]:
    """The models of a route, as its gateway asks them."""
    models = {name: config.models[name] for name in route.models}
    pools, billing = Pools(), Billing(models, route.fingerprint())
    keys = {name: key_of(model, f"models.{name}") for name, model in models.items() if name != route.expensive}
    with asyncio.Runner() as runner:
        yield runner, {name: Provider(name, models[name], key, pools, billing) for name, key in keys.items()}
        runner.run(_closed(pools))


async def _closed(pools: Pools) -> None:
    pools.close()


async def _replies(
    models: Mapping[str, Provider],
    to_ask: Sequence[tuple[str, Mapping[str, Any]]],
    progress: Callable[[int, int], None] | None,
) -> list[Mapping[str, Any] | None]:
    """The models' replies to logged requests, None where there is none."""
    places, done = asyncio.Semaphore(AT_ONCE), 0

    async def reply(model: str, request: Mapping[str, Any]) -> Mapping[str, Any] | None:
        nonlocal done
        fields = {key: value for key, value in request.items() if key not in ("stream", "stream_options")}
        async with places:
            try:
                found = await models[model].ask(ProviderRequest(fields=fields))
            except (Unreachable, orjson.JSONEncodeError):
                found = None
        done += 1
        if progress is not None:
            progress(done, len(to_ask))
        return found.data if found is not None and found.is_good else None

    return await asyncio.gather(*(reply(*each) for each in to_ask))


def _judge(
    name: str | None, runner: asyncio.Runner, models: Mapping[str, Provider], person: LogJudge | None
) -> LogJudge | None:
    """A route's judge, where it is a function, a model or a person who is there; None where it cannot be applied to a log."""
    if name in (None, "outcomes", "person"):
        return person if name == "person" else None
    judge = judge_for(name, models)

    def judged(request: Json, cheap: Json, expensive: Json) -> Judgement:
        verdict = runner.run(judge.ask(Pair("", "", request, cheap, expensive)))
        return "worse" if verdict is None else verdict[0]

    return judged


# --- Reports ------------------------------------------------------------------------------------------------------------


def report(project: ProjectFolder) -> RoutesReport:
    """The cost of the routes and what they saved, from the gateway's files on this machine; the gateway need not be running.
    Raises `Unavailable` where there are none."""
    folder = project.cache.path(STATE)
    states = list(retention.states_in(folder).values())
    if not states:
        raise Unavailable(
            f"no gateway has written anything to {folder}; run `coe up` here, or this on the gateway's node"
        )
    charges, notes = gateway_ledger(project, folder / "ledger")
    found = routes_report(states, charges, hosted_prices(project.file.models))
    if project.file.service.redis is None or project.file.service.ledger.parquet is not None:
        return found.model_copy(update={"ledger_notes": notes})
    return found.model_copy(update={"ledger_notes": (ON_OTHER_MACHINES, *notes), "ledger_usd": {}})


def in_words(found: RoutesReport) -> str:
    """The report for a terminal."""
    return in_text(found.sentences, sections(found))
