"""The content of the gateway's live page, `/live.json`: what a month has cost and saved, what waits for a person, and who answers
which kind of request.

A team sees its own requests, costs and pairs. What the routes learn comes from everybody's requests, and is for operators.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import reduce
from typing import Any

from coe.gateway.judges import Pair
from coe.gateway.route_handler import RouteHandler
from coe.gateway.routes.forwarded import forwarded
from coe.gateway.routes.investment import best_forecast
from coe.gateway.routes.money import NOBODY, Bill, Moment, Month, month_of, team_of
from coe.gateway.routes.progress import proof_progress
from coe.gateway.routes.proof import CHECKED, Proof
from coe.gateway.routes.report import waits_for_consent
from coe.gateway.routes.savings import Cost, added_up, cost_of, headline, month_name, safety
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.task_names import TaskName, task_names, task_title
from coe.gateway.service import GatewayService
from coe.io.web.clock import now_s

SECONDS_PER_MONTH = 365.25 * 86_400 / 12
CLIENTS_SHOWN = PAIRS_SHOWN = 20
TEAMS_SHOWN = 200
LATELY_S = 3600.0
"""Failures that began longer ago are shown as a number, and not as something to look into."""


def live_view(
    service: GatewayService,
    team: str | None = None,
    *,
    month: str | None = None,
    pairs: int = PAIRS_SHOWN,
    spent_today: Mapping[str, float] | None = None,
) -> dict[str, Any]:
    """The figures of all routes, for the page.

    team: the only one whose requests, costs and pairs are shown; None for all.   month: by default the latest.
    pairs: the most of each route.   spent_today: each client's dollars, where these are limited.
    """
    routes = service.routes
    bills = {name: route.state.bill for name, route in routes.items()}
    shown = month or max(months_of(service), default=month_of(now_s()))
    teams = _teams(bills, shown, team)
    problems = service.problems if team is None else ()
    limit = service.config.access.usd_per_day
    spent = {name: usd for name, usd in (spent_today or {}).items() if team in (None, name)}
    return {
        "problem": "\n".join(problems) or None,
        "clients": [{"name": c.name, "usd": c.usd, "unknown_calls": c.unknown_calls} for c in teams[:CLIENTS_SHOWN]],
        "routes": [
            _route_view(name, r, shown, pairs) if team is None else _team_view(name, r, team, shown, pairs)
            for name, r in routes.items()
        ],
        "team": team,
        "month": shown,
        "months": months_of(service),
        **(_total_view(routes, shown) if team is None else _total_of_team(teams, shown, team)),
        "teams": [_cost_view(cost) for cost in teams[:TEAMS_SHOWN]],
        "problems": problems,
        "limits": None if limit is None else {"usd_per_day": limit, "spent_today": spent},
    }


def months_of(service: GatewayService) -> list[str]:
    """The months with requests, the earliest first."""
    return sorted({month for route in service.routes.values() for month in route.state.bill.by_client})


# --- Money ------------------------------------------------------------------------------------------------------------


def _total_view(routes: Mapping[str, RouteHandler], month: str) -> dict[str, Any]:
    """The sum over all routes, and its course."""
    bills = {name: route.state.bill for name, route in routes.items()}
    costs = [cost_of(name, b.months[month], b.alone(month)) for name, b in bills.items() if month in b.by_client]
    total = added_up(costs)
    proofs = [proof for route in routes.values() for proof in route.state.proofs.values()]
    return {
        "headline": list(headline(costs, month)) if total.requests else None,
        "safety": safety(total, proofs),
        "total": _cost_view(total),
        "learning_usd": sum(b.months[month].learning_usd for b in bills.values() if month in b.by_client),
        "course": [
            list(moment)
            for moment in _course([b.course(month, now_s()) for b in bills.values() if month in b.by_client])
        ],
        "failed_lately": _failed_lately(bills.values(), month),
    }


def _total_of_team(teams: Sequence[Cost], month: str, team: str) -> dict[str, Any]:
    """A team's own sum. How much was saved is estimated from everybody's requests, and so for operators."""
    total = added_up(teams).model_copy(update={"alone": None})
    paid = headline([total], month).answer
    rest = f" for {total.requests:,} requests from {team} in {month_name(month)}."
    share = f"Cheap models answered {total.early / total.requests:.0%} of them." if total.requests else ""
    return {
        "headline": [paid, rest] if total.requests else None,
        "safety": share,
        "total": _cost_view(total),
        "learning_usd": None,
        "course": [],
        "failed_lately": None,
    }


def _teams(bills: Mapping[str, Bill], month: str, team: str | None) -> list[Cost]:
    """The clients and their teams in a month, those with the highest cost first."""
    found: dict[str, list[Cost]] = {}
    for bill in bills.values():
        for client, part in bill.by_client.get(month, {}).items():
            if client != NOBODY and team in (None, team_of(client)):
                alone = None if team is not None else bill.alone_for(part)
                found.setdefault(client, []).append(cost_of(client, part, alone))
    return sorted((added_up(costs, name) for name, costs in found.items()), key=lambda cost: -cost.usd)


def _course(courses: Sequence[Sequence[Moment]]) -> list[Moment]:
    """The sum of the courses of several routes, at every moment of any of them."""
    if len(courses) == 1:
        return list(courses[0])
    found, places = [], [0] * len(courses)
    for at_s in sorted({moment.at_s for course in courses for moment in course}):
        for number, course in enumerate(courses):
            while places[number] < len(course) and course[places[number]].at_s <= at_s:
                places[number] += 1
        latest = [course[place - 1] for course, place in zip(courses, places, strict=True) if place]
        alone = [moment.alone_usd for moment in latest]
        known = [usd for usd in alone if usd is not None]
        found.append(Moment(at_s, sum(m.usd for m in latest), sum(known) if len(known) == len(alone) else None))
    return found


def _failed_lately(bills: Iterable[Bill], month: str) -> dict[str, Any] | None:
    """The number of requests that failed in the last hour or a little more, and the beginning of that time."""
    lines = [bill.over_time[month] for bill in bills if month in bill.over_time]
    since_s = now_s() - LATELY_S
    found = [(n * t.step_s, slot.failed) for t in lines for n, slot in t.slots.items() if (n + 1) * t.step_s > since_s]
    failed = [(at_s, count) for at_s, count in found if count]
    return {"requests": sum(count for _, count in failed), "since_s": min(failed)[0]} if failed else None


def _cost_view(cost: Cost) -> dict[str, Any]:
    return {**cost.model_dump(), "alone": None if cost.alone is None else cost.alone._asdict(), "saved": cost.saved}


def _month_view(bill: Bill, name: str) -> dict[str, Any] | None:
    """Dollars of a month, and an estimate for the expensive model alone."""
    if name not in bill.by_client:
        return None
    month, alone = bill.months[name], bill.alone(name)
    return {
        "name": name,
        "usd": month.usd,
        "learning_usd": month.learning_usd,
        "unknown_calls": month.unknown_calls,
        "alone": None if alone is None else alone._asdict(),
    }


# --- Routes -----------------------------------------------------------------------------------------------------------


def _route_view(name: str, route: RouteHandler, month: str, pairs: int) -> dict[str, Any]:
    state = route.state
    requests, incomparable = sum(state.requests.values()), state.requests.get("", 0)
    to_judge = Counter(_task_of(route, pair) for pair in route.judge.waiting.values())
    names = task_names(state)
    tasks = [
        _task_view(task, names[task], proof, state, route.requests_per_s(task), to_judge[task])
        for task, proof in state.proofs.items()
        if task in state.requests
    ]
    return {
        "name": name,
        "expensive": state.route.expensive,
        "judge": state.route.judge,
        "requests": requests,
        "comparable": 1 - incomparable / requests if requests else None,
        "month": _month_view(state.bill, month),
        "learning_usd_today": state.spent_usd,
        "learning_usd_per_day": state.route.usd_per_day,
        "tasks": sorted(tasks, key=lambda task: -task["requests"]),
        "forwarded": [row.model_dump() for row in forwarded(state.tasks.prompts, state.bill)],
        "unjudged": len(state.unjudged),
        "consent": waits_for_consent(state),
        **_pairs_view(route, list(route.judge.waiting.values()), pairs),
    }


def _team_view(name: str, route: RouteHandler, team: str, month: str, pairs: int) -> dict[str, Any]:
    """A route as one team sees it."""
    state = route.state
    own = [part for client, part in state.bill.by_client.get(month, {}).items() if team_of(client) == team]
    total = reduce(Month.__add__, own, Month())
    waiting = [each for each in state.unjudged.values() if any(team_of(r.client) == team for r in each.values())]
    return {
        "name": name,
        "expensive": state.route.expensive,
        "judge": state.route.judge,
        "requests": total.requests,
        "comparable": None,
        "learning_usd_today": None,
        "learning_usd_per_day": None,
        "month": {"name": month, "usd": total.usd, "unknown_calls": total.unknown_calls, "alone": None}
        if own
        else None,
        "tasks": [_team_task(route, task) for task in dict.fromkeys(r.task for each in waiting for r in each.values())],
        "unjudged": len(waiting),
        "consent": "",
        **_pairs_view(route, [pair for pair in route.judge.waiting.values() if team_of(pair.client) == team], pairs),
        "team": team,
    }


def _pairs_view(route: RouteHandler, waiting: Sequence[Pair], most: int) -> dict[str, Any]:
    """The number of pairs that a person can judge, and the first of them."""
    names = task_names(route.state)
    shown = [pair.shown() | {"task": _title(_task_of(route, pair), names)} for pair in waiting[:most]]
    return {"to_judge": len(waiting), "pairs": shown}


def _task_of(route: RouteHandler, pair: Pair) -> str:
    """The task that a pair belongs to; empty where its judgement no longer counts."""
    reply = route.state.unjudged.get(pair.request_id, {}).get(pair.member)
    return "" if reply is None else reply.task


def _title(task: str, names: Mapping[str, TaskName]) -> str:
    return task_title(task, names.get(task, TaskName())) if task else ""


def _team_task(route: RouteHandler, task: str) -> dict[str, Any]:
    """A task in which a team's replies wait for a judge: how its requests are answered."""
    whole = _task_view(task, task_names(route.state)[task], route.state.proofs[task], route.state, None, 0)
    return dict.fromkeys(whole) | {key: whole[key] for key in ("name", "title", "status", "asks", "promised")}


def _task_view(
    task: str, name: TaskName, proof: Proof, state: RouteState, per_s: float | None, to_judge: int
) -> dict[str, Any]:
    """One kind of request. While it does not save, the ensemble with the best forecast is shown, or else the safest.

    to_judge: its pairs that wait for a person.
    """
    ensemble, is_watched = proof.chosen, proof.status in ("watching", "alarm")
    if proof.status not in ("saving", "proved"):
        outlook = best_forecast(proof, state.config_of(task)) if is_watched else None
        ensemble = proof.safest if outlook is None else outlook.ensemble
    tally, known, expensive = proof.tallies[ensemble], proof.known(ensemble), state.route.expensive
    share = proof.share_of_bill(ensemble, state.route.members_of(ensemble), expensive, CHECKED)
    alone = (
        None
        if per_s is None or not proof.seen
        else per_s * SECONDS_PER_MONTH * proof.usd.get(expensive, 0.0) / proof.seen
    )
    progress = proof_progress(state, task)
    return {
        "name": task,
        "title": task_title(task, name),
        "words": name.words,
        "label": name.label,
        "status": proof.status,
        "since_s": proof.since_s,
        "why": proof.why,
        "next_step": state.resume_message(task),
        "advice": proof.advice(expensive),
        "worse_conversations": state.worse_conversations(task),
        "asks": state.route.members_of(ensemble),
        "requests": state.requests.get(task, 0),
        "seen": known,
        "still_needed": proof.still_needed(ensemble) if is_watched and known else None,
        "agreeing": tally.early / known if known else None,
        "worse": tally.worse / known if known else None,
        "worse_at_most": proof.worse_at_most(ensemble) if known else None,
        "promised": proof.worse,
        "share_of_bill": share,
        "saves_lately": proof.saves if proof.status == "saving" else None,
        "alone_usd_per_month": alone,
        "saved_usd_per_month": None if alone is None or share is None else (1 - share) * alone,
        "differs_from_itself": proof.differed_again / proof.asked_again if proof.asked_again else None,
        "checks": proof.checks,
        "checked_worse": proof.checked_worse,
        "to_judge": to_judge,
        "proof": progress.model_dump()
        | {
            "cost": progress.cost_text,
            "needed": progress.needed_text,
            "break_even": progress.break_even_text,
            "notes": progress.notes,
        },
    }
