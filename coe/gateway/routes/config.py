"""A route: requests for an expensive model that cheap models may answer where they agree, once that has proved safe.

    route = route_from("gpt-5.5", {"ask": ["mini", "llama"], "else": "dear", "worse": "at most 2%"}, models)

The evidence from its traffic is in `coe.gateway.routes.proof`, its decisions in `coe.gateway.routes.state`.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Annotated, Any, ClassVar, NamedTuple

from pydantic import ConfigDict, Field

from coe.errors import InvalidInput, Problem
from coe.gateway.routes.facts import FACTS, STRICTNESSES
from coe.types import FrozenModel, Name, OpenFraction, Positive, Tier
from coe.types.base import ExtendedModel
from coe.utils.plugins import import_path

_SHARE = re.compile(r"(?:at most\s+)?(\d+(?:\.\d+)?)\s*%")
_NOT_ITS_IDENTITY = ("usd", "price", "key", "timeout")
"""Prefixes of the keys in a model's entry that may change without making it another model."""
KEYS = ("ask", "else", "worse", "delta", "judge", "usd_per_day", "answers", "ignore", "watch_only", "tools", "tasks")
TASK_KEYS = ("answers", "judge", "worse", "watch_only", "tools")
"""Keys that a task may have for itself."""


class Ensemble(NamedTuple):
    """An ensemble of cheap models that may answer.

    takes_text: True where it also answers if they agree to call no tool.   strictness: see `FactsComparison`.
    """

    tier: Tier
    takes_text: bool = False
    strictness: float = 1.0


class Route(ExtendedModel):
    """An entry of `routes` in ``coe.yaml``. Its name is the model name that applications request."""

    model_config = ConfigDict(populate_by_name=True)
    added: ClassVar[tuple[str, ...]] = ("tasks", "any_tools")

    name: Annotated[str, Field(min_length=1)]
    ask: Annotated[tuple[Tier, ...], Field(min_length=1)]
    """The cheap models, such as `[mini, llama]`, or several such lists. Every pair and trio in a list is a candidate
    ensemble."""
    expensive: Annotated[Name, Field(alias="otherwise")]
    """The expensive model, against which the cheap models are compared."""
    worse: OpenFraction = 0.03
    """The maximum share of comparable requests that get a worse reply than the expensive model's, such as `at most 2%`."""
    delta: OpenFraction = 0.05
    """The maximum probability, for each task separately, of ever enabling an ensemble that violates `worse`."""
    judge: str | None = None
    """The judge of differing replies: ``outcomes`` reported by the application, ``person``, another model's name, or a
    function ``package.module:name``. Without a judge, every differing reply counts as worse."""
    usd_per_day: Positive | None = None
    """The daily budget for shadow mode and audits. By default, shadow mode may add 2.5% to the expensive model's cost, and
    a task whose proof is in sight may borrow the price of 500 requests."""
    answers: str | tuple[str, ...] | None = None
    """The answer format: ``number``, ``short text``, ``facts``, a list of choices, or a function ``package.module:name``.
    Inferred by default."""
    ignore: tuple[str, ...] = ()
    """Free-text fields that may differ between equivalent replies."""
    confirm: bool = False
    """Keep each proved task in shadow mode until an operator approves it on the dashboard."""
    any_tools: bool = False  # `tools: any` in coe.yaml
    """``any`` lets requests share one proof even if they offer different tools."""
    models: dict[Name, str] = Field(default_factory=dict)
    """Name of each model -> fingerprint of its entry; also of those that judge for `tasks`."""
    tasks: dict[str, Route] = {}  # noqa: RUF012  # pydantic copies it, and `added` needs a default
    """Per-task overrides of `answers`, `judge`, `worse`, `watch_only` and `tools`, keyed by a team or by the first or last
    words of the prompts."""

    def of(self, task: str) -> Route:
        """The route for one of `tasks`; itself for any other name."""
        return self.tasks.get(task, self)

    @property
    def identities(self) -> dict[str, str]:
        """The part of `models` on which its proofs depend."""
        own = {self.expensive, self.judge, *self.members}
        return {name: identity for name, identity in self.models.items() if name in own}

    @property
    def judges(self) -> frozenset[str]:
        """Everybody who judges replies of the route."""
        return frozenset(each.judge for each in (self, *self.tasks.values()) if each.judge is not None)

    @property
    def members(self) -> tuple[str, ...]:
        """Every cheap model, in the order in which they are named."""
        return tuple(dict.fromkeys(name for tier in self.ask for name in tier.members))

    def ensembles(self, kind: str) -> tuple[Ensemble, ...]:
        """Every ensemble that may answer requests of one kind; for facts with every strictness, the strictest first.

        A function as judge costs nothing, so it may also judge replies that have text where a tool could be called.
        """
        if kind == FACTS:
            return _with_strictnesses(self.ask)
        ensembles = tuple(Ensemble(tier) for tier in self.ask)
        if kind != "tool_calls" or "content" in self.ignore or ":" not in (self.judge or ""):
            return ensembles
        return ensembles + tuple(Ensemble(tier, takes_text=True) for tier in self.ask)

    def members_of(self, ensemble: int) -> tuple[str, ...]:
        """The models of an ensemble, by its number in `ensembles`."""
        return self.ask[ensemble % len(self.ask)].members


@lru_cache(maxsize=100)
def _with_strictnesses(ask: tuple[Tier, ...]) -> tuple[Ensemble, ...]:
    return tuple(Ensemble(tier, strictness=strictness) for strictness in STRICTNESSES for tier in ask)


def route_from(name: str, form: Any, models: Mapping[str, Any]) -> Route:
    """The route that an entry of `routes` describes; `InvalidInput` names every mistake in it.

    `ask` is a list of models that must agree, or a list of such lists. With three or more a majority is enough where that proves
    safe. models: the entries of `models`.
    """
    return _route(f"routes: {name}", name, form, models)


def _route(where: str, name: str, form: Any, models: Mapping[str, Any]) -> Route:
    """The same for a route, or for one of its tasks with the route's own keys."""
    if not isinstance(form, Mapping):
        remedy = "write {ask: [mini, llama], else: large, worse: at most 2%}"
        raise InvalidInput(Problem(where, "must be a mapping with the keys `ask` and `else`", repr(form), remedy))
    problems, tasks = list(_problems(where, form, models)), dict[str, Route]()
    if not problems:
        for task, keys in form.get("tasks", {}).items():
            try:
                own = {key: value for key, value in form.items() if key != "tasks"} | keys
                tasks[task] = _route(f"{where}.tasks.{task}", name, own, models)
            except InvalidInput as error:
                problems += error.problems
    if problems:
        raise InvalidInput(problems)
    judge = form.get("judge")
    used = {form["else"], *(m for names in _ensembles(form["ask"]) for m in names)}
    answers = form.get("answers")
    return Route(
        name=name,
        ask=tuple(dict.fromkeys(tier for names in _ensembles(form["ask"]) for tier in _tiers(names))),
        expensive=form["else"],
        worse=_share(form.get("worse", "3%")) or 0.0,
        delta=form.get("delta", 0.05),
        judge=judge,
        usd_per_day=form.get("usd_per_day"),
        answers=tuple(answers) if isinstance(answers, list) else answers,
        ignore=tuple(form.get("ignore", ())),
        confirm=form.get("watch_only", False),
        any_tools="tools" in form,
        models={
            model: _identity(models[model])
            for model in sorted(used | {m for m in models if m == judge or any(m in t.models for t in tasks.values())})
        },
        tasks=tasks,
    )


def _ensembles(ask: Any) -> list[list[str]]:
    """The lists of models in `ask`, which may be a single list."""
    return [ask] if all(isinstance(name, str) for name in ask) else ask


def _tiers(names: Sequence[str]) -> Iterator[Tier]:
    """The ensembles of these models: any two that agree, and of three two or all. A single model always answers."""
    if len(names) == 1:
        yield Tier(members=tuple(names))
    for size in (2, 3):
        for some in combinations(names, size):
            yield from (Tier(members=some, quorum=quorum) for quorum in range(2, size + 1))


def _share(text: Any) -> float | None:
    """0.02 for ``at most 2%``, ``2%`` and 0.02; None for anything that is no share between 0 and 1."""
    found = _SHARE.fullmatch(text.strip()) if isinstance(text, str) else None
    share = float(found[1]) / 100 if found else text
    is_share = isinstance(share, int | float) and not isinstance(share, bool) and 0 < share < 1
    return float(share) if is_share else None


def _identity(model: Any) -> str:
    """Fingerprint of a model's entry, without its prices and the name of its key."""
    if isinstance(model, FrozenModel):
        model = model.model_dump(mode="json")
    if isinstance(model, Mapping):
        model = {key: value for key, value in model.items() if not str(key).startswith(_NOT_ITS_IDENTITY)}
    return hashlib.sha256(json.dumps(model, sort_keys=True, default=repr).encode()).hexdigest()[:16]


def _problems(where: str, form: Mapping[str, Any], models: Mapping[str, Any]) -> Iterator[Problem]:
    """Everything that is wrong with an entry."""
    for key in sorted(map(str, set(form) - set(KEYS))):
        yield Problem(f"{where}.{key}", "is not a known key", remedy=f"known: {', '.join(KEYS)}")
    there = f"known models: {', '.join(models)}" if models else "add it under `models`"
    expensive, ask = form.get("else"), form.get("ask")
    if not isinstance(expensive, str) or expensive not in models:
        yield Problem(f"{where}.else", "must name the expensive model, an entry of `models`", _found(expensive), there)
    ensembles: list[list[str]] = []
    cheap = [model for model in models if model not in (expensive, form.get("judge"))]
    if not isinstance(ask, list) or not ask or not (_are_names(ask) or all(map(_are_names, ask))):
        yield Problem(
            f"{where}.ask", "must list cheap models", _found(ask), _write_ask([ask] if ask in cheap else cheap, 1)
        )
    else:
        ensembles = _ensembles(ask)
        for names in ensembles:
            for model in names:
                if model not in models:
                    yield Problem(f"{where}.ask", "must name entries of `models`", f"'{model}'", there)
                elif model == expensive:
                    yield Problem(f"{where}.ask", "must not name the expensive model", f"'{model}'", "remove it")
            if len(set(names)) < len(names):
                yield Problem(
                    f"{where}.ask", "must name each model once", _found(names), "a model always agrees with itself"
                )
    if _share(form.get("worse", "3%")) is None:
        yield Problem(f"{where}.worse", "must be a share of requests", _found(form["worse"]), "write worse: at most 2%")
    if not _is_number(form.get("delta", 0.05)) or not 0 < form.get("delta", 0.05) < 1:
        yield Problem(
            f"{where}.delta",
            "must be a probability between 0 and 1",
            _found(form["delta"]),
            "remove it to use the default",
        )
    if "usd_per_day" in form and not (_is_number(form["usd_per_day"]) and form["usd_per_day"] > 0):
        remedy = "remove it to use the default budget"
        yield Problem(f"{where}.usd_per_day", "must be a positive amount in USD", _found(form["usd_per_day"]), remedy)
    judge = form.get("judge")
    if judge is not None and not (
        isinstance(judge, str) and (judge in ("outcomes", "person", *models) or ":" in judge)
    ):
        remedy = "use outcomes, person, a model name, or a function package.module:name"
        yield Problem(f"{where}.judge", "must name a judge for replies that differ", _found(judge), remedy)
    elif judge is not None and judge in [expensive, *(name for names in ensembles for name in names)]:
        yield Problem(f"{where}.judge", "must not judge its own replies", _found(judge), "name another strong model")
    answers = form.get("answers")
    if isinstance(answers, str) and ":" in answers:
        try:
            import_path(answers, f"{where}.answers")
        except InvalidInput as error:
            yield from error.problems
    elif answers == FACTS:
        yield from _problems_of_facts(where, judge, ensembles, cheap)
    elif answers not in (None, "number", "short text") and not (_are_names(answers) and len(answers) > 1):
        remedy = (
            "use number, short text, facts, choices such as [billing, technical], or a function package.module:name"
        )
        if isinstance(answers, list) and any(isinstance(answer, bool) for answer in answers):
            remedy = 'quote the choices: answers: ["yes", "no"]'
        yield Problem(f"{where}.answers", "must be a known answer format", _found(answers), remedy)
    if not (isinstance(form.get("ignore", []), list) and (not form.get("ignore") or _are_names(form["ignore"]))):
        field = json.dumps(form["ignore"], ensure_ascii=False) if isinstance(form["ignore"], str) else "summary"
        remedy = f"write ignore: [{field}]"
        yield Problem(f"{where}.ignore", "must be a list of field names", _found(form["ignore"]), remedy)
    if not isinstance(form.get("watch_only", False), bool):
        yield Problem(f"{where}.watch_only", "must be true or false", _found(form["watch_only"]))
    if form.get("tools", "any") != "any":
        remedy = "remove it for one proof per set of tools"
        yield Problem(f"{where}.tools", "must be 'any'", _found(form["tools"]), remedy)
    yield from _problems_of_tasks(f"{where}.tasks", form.get("tasks", {}))


def _problems_of_facts(
    where: str, judge: Any, ensembles: Sequence[Sequence[str]], cheap: Sequence[str]
) -> Iterator[Problem]:
    """Mistakes with ``answers: facts``, which needs two models that can agree, and somebody who compares what they say."""
    if judge in (None, "outcomes"):
        rule, remedy = (
            "must be able to compare replies for `answers: facts`",
            "write judge: person, or the name of a strong model",
        )
        yield Problem(f"{where}.judge", rule, _found(judge), remedy)
    if not any(len(names) > 1 for names in ensembles):
        rule = "must list at least two cheap models for `answers: facts`"
        yield Problem(f"{where}.ask", rule, _found(ensembles), _write_ask(cheap, 2))


def _write_ask(cheap: Sequence[str], min_count: int) -> str:
    """Return the remedy that lists the project's cheap models under `ask`."""
    if len(cheap) < min_count:
        return "add a cheap model under `models`, and list it here"
    return f"write ask: [{', '.join(cheap)}]"


def _problems_of_tasks(where: str, tasks: Any) -> Iterator[Problem]:
    """Mistakes in the form of `tasks`; the values are checked like a route's own."""
    remedy = "name a task by its team or the first words of its prompts: {Classify the ticket: {answers: [billing, technical]}}"
    if not isinstance(tasks, Mapping):
        yield Problem(where, "must map task names to their settings", _found(tasks), remedy)
        return
    for task, keys in tasks.items():
        if not isinstance(task, str) or not task.strip():
            yield Problem(where, "must have strings as task names", _found(task), "put it in quotes")
        elif not isinstance(keys, Mapping) or not keys:
            yield Problem(f"{where}.{task}", "must override at least one of the route's keys", _found(keys), remedy)
        else:
            for key in sorted(map(str, set(keys) - set(TASK_KEYS))):
                yield Problem(
                    f"{where}.{task}.{key}", "is not a known task key", remedy=f"known: {', '.join(TASK_KEYS)}"
                )


def _are_names(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(name, str) for name in value)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _found(value: Any) -> str:
    return "nothing" if value is None else json.dumps(value, default=repr, ensure_ascii=False)
