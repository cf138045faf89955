"""`coe check LOG`: what the requests in a log cost, and what a route would have saved on them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import orjson

from coe.cost.hosted import ADDRESSES, listed_price
from coe.cost.money import dollars
from coe.errors import Unavailable
from coe.gateway.accounting.billing import Billing
from coe.gateway.calls import ProviderRequest, Unreachable
from coe.gateway.config import OPENAI, GatewayConfig, key_of
from coe.gateway.judges import Pair, judge_for
from coe.gateway.project.config import gateway_config
from coe.gateway.project.log_files import entries
from coe.gateway.project.served_entries import through_gateway
from coe.gateway.providers import ConnectionPools, Provider
from coe.gateway.routes.answers import Json
from coe.gateway.routes.check import Judge as LogJudge
from coe.gateway.routes.check import LogCheck, Survey
from coe.gateway.routes.config import Route, route_from
from coe.gateway.routes.logs import read_log
from coe.gateway.routes.proof import Judgement
from coe.io.storage import files
from coe.project.folder import Confirm

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder

AT_ONCE = 16
"""Requests in flight while a log is checked."""
EXAMPLES = ("gpt-5.4-mini", "gemini-2.5-flash-lite")
"""Cheap models that `coe init --llm` names."""
MAX_MODELS = 5
"""The most models that the overview of a log names."""


def check_log(
    project: ProjectFolder,
    log: Path,
    *more: Path,
    go_on: Confirm,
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
        f"{survey} {route.judge} judges the responses that differ, with two calls each."
        if route.judge in config.models
        else str(survey)
    )
    if survey.to_ask and not go_on(cost):
        raise Unavailable("no requests were sent, so there is no estimate")
    with _asking(route, config) as (runner, models):
        replies = runner.run(_replies(models, survey.to_ask, progress))
        if replies and not any(replies):
            raise Unavailable(
                f"none of the {len(replies):,} requests were answered; check the base URLs and API keys of {name}'s models"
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
        "Cheap models could answer the requests on which they agree. To estimate the savings, save this coe.yaml and "
        "rerun the command.\nThat sends them a sample of these requests and costs about "
        f"{dollars(survey.asking_usd)}:\n\n{files.to_yaml(content)}"
    )


def _cost_in_log(survey: Survey) -> str:
    """A model's cost, and the part that can be compared."""
    usd, comparable_usd = survey.usd_per_month
    if not usd:
        return f"{survey.route.name}: {len(survey.calls):,} requests of unknown price."
    part = f"{comparable_usd / usd:.0%} of it for comparable responses" if comparable_usd else "all for free text"
    return f"{dollars(usd)} a month for {survey.route.name}, {part} ({len(survey.calls):,} requests in the log)."


@contextmanager
def _asking(route: Route, config: GatewayConfig) -> Iterator[tuple[asyncio.Runner, Mapping[str, Provider]]]:
    """The models of a route, as its gateway asks them."""
    models = {name: config.models[name] for name in route.models}
    pools, billing = ConnectionPools(), Billing(models, route.fingerprint())
    keys = {name: key_of(model, f"models.{name}") for name, model in models.items() if name != route.expensive}
    with asyncio.Runner() as runner:
        yield runner, {name: Provider(name, models[name], key, pools, billing) for name, key in keys.items()}
        runner.run(pools.close())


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
                found = await models[model].send(ProviderRequest(fields=fields))
            except Unreachable, orjson.JSONEncodeError:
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
