"""The cost of language models behind one address, and an estimate for their expensive ones alone.

    report = routes_report(states, records)       # the states of the routes, and the records of their ledgers
    report.sentences[0]                           # '$428 saved in December: $212 instead of $640 (67%).'

Dollars by route and client are those of `coe.gateway.routes.money`; those by model are the ledger's. The gateway need not run.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from pydantic import Field

from coe.cost import formatting
from coe.cost.money import SAME
from coe.cost.tokens import TokenUsage
from coe.gateway.routes.break_even import ServerBill, break_even, server_bill, servers_table
from coe.gateway.routes.forwarded import Forwarded, forwarded
from coe.gateway.routes.money import NOBODY, Estimate, Month, month_of
from coe.gateway.routes.outages import sentences as outage_sentences
from coe.gateway.routes.progress import ProofProgress, proof_progress
from coe.gateway.routes.proof import CHECKED
from coe.gateway.routes.savings import Cost, cost_of, headline
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.task_names import TaskName, task_names, task_title
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.types import FrozenModel, TokenPrice
from coe.types.records import BatchRun, NodeSpan, Record
from coe.types.sums import CallSums


class TaskReport(FrozenModel):
    """One kind of request, and its status."""

    name: str
    """The key of its evidence: the kind of answer and a fingerprint."""
    status: str
    why: str
    requests: int
    words: str = ""
    """The first words of its prompts, or its team; empty where they have none in common."""
    since_s: float = 0.0
    """The moment of its latest change of status."""
    next_step: str = ""
    """How it starts again by itself, if it is stopped."""
    label: str = ""
    """What tells it from the route's other tasks: its client and team, or a fingerprint."""
    proof: ProofProgress = ProofProgress()
    """What its proof has cost and still needs."""

    @property
    def title(self) -> str:
        """The name for people: ``"Classify the ticket" (choice)``."""
        return task_title(self.name, TaskName(self.words, self.label))


class RouteMonth(FrozenModel):
    """One route in one month."""

    month: str
    total: Cost
    learning_usd: float
    """The part of its cost that served only to learn: watching, checks and judges."""
    cold_cache_usd: float
    """The expensive model's extra charge because it was asked less often, and its prompt cache was cold."""
    clients: tuple[Cost, ...]
    unshared_idle_usd: float = 0.0
    """The idle time of servers that is no client's: before their first request, and for the tokens that served to learn."""
    break_even: str = ""
    """A sentence on the load from which its own servers pay."""


class ModelCost(FrozenModel):
    """One model's calls according to the ledger."""

    name: str
    calls: int = 0
    to_learn: int = 0
    """Calls that served only to learn."""
    prompt_tokens: int = 0
    completion_tokens: int = 0
    usd: float = 0.0
    """Fees, and the hours of one's own servers."""
    unknown_calls: int = 0
    rented_s: float = 0.0


class RoutesReport(FrozenModel):
    """The report on all routes of a gateway."""

    months: tuple[RouteMonth, ...]
    tasks: dict[str, tuple[TaskReport, ...]]
    """Route -> its kinds of requests."""
    forwarded: dict[str, tuple[Forwarded, ...]] = Field(default_factory=dict)
    """Route -> the requests that are not compared."""
    models: tuple[ModelCost, ...]
    servers: tuple[ServerBill, ...] = ()
    """The models that are paid by the hour."""
    problems: tuple[str, ...] = ()
    """A sentence for each model that keeps failing."""
    consent: tuple[str, ...] = ()
    """A sentence for each route that only watches, and could save."""
    ledger_usd: dict[str, float] = Field(default_factory=dict)
    """Month -> everything that was charged, also for models without a route and for servers of one's own that were idle."""
    ledger_notes: tuple[str, ...] = ()
    """What the ledger lacks, in words."""
    unaccounted: int = 0
    """The number of records that are known to be missing from the ledger."""

    @property
    def sentences(self) -> tuple[str, ...]:
        """The latest month of all routes, then of each where there are several; and the models that keep failing."""
        month = max((each.month for each in self.months), default="")
        costs = [each.total for each in self.months if each.month == month]
        if not costs:
            return (*(self._gap_warning or ("No requests have been answered yet.",)), *self._in_all, *self.problems)
        each = [headline([cost], month, cost.name).sentence for cost in costs] if len(costs) > 1 else []
        return (headline(costs, month).sentence, *self._gap_warning, *each, *self._in_all, *self.problems)

    @property
    def _gap_warning(self) -> tuple[str, ...]:
        """A sentence on missing records, if there are any."""
        if not self.unaccounted:
            return ()
        return (f"{self.unaccounted:,} records are missing from the ledger, so these costs may be too low.",)

    @property
    def _in_all(self) -> tuple[str, ...]:
        """A sentence with all dollars of the latest month; none where only the routes cost anything."""
        month = max(self.ledger_usd, default="")
        of_routes = sum(m.total.usd for m in self.months if m.month == month)
        usd = self.ledger_usd.get(month, 0.0)
        if usd <= of_routes * (1 + SAME):
            return ()
        return (f"{formatting.usd(usd)} paid in total in {month}, including other models and idle servers.",)


def routes_report(
    states: Iterable[RouteState], records: Iterable[Record | CallSums], hosted: Mapping[str, TokenPrice] | None = None
) -> RoutesReport:
    """The report from the states of the routes, and the records of all their ledgers.

    hosted: model of one's own -> its price at a provider. Others are compared with their route's expensive model.
    """
    states, ledger_usd = list(states), dict[str, float]()
    months = [_month(state, name) for state in states for name in sorted(state.bill.by_client)]
    tasks = {state.route.name: tuple(_task_reports(state)) for state in states}
    problems = outage_sentences(state.outages for state in states)
    models = _models(records, ledger_usd)
    return RoutesReport(
        months=tuple(months),
        tasks=tasks,
        forwarded={state.route.name: forwarded(state.tasks.prompts, state.bill) for state in states},
        models=models,
        servers=tuple(_servers(models, states, hosted or {})),
        problems=problems,
        consent=tuple(filter(None, map(waits_for_consent, states))),
        ledger_usd=ledger_usd,
    )


def _task_reports(state: RouteState) -> Iterator[TaskReport]:
    names = task_names(state)
    for task, proof in state.proofs.items():
        if task in state.requests:
            yield TaskReport(
                name=task,
                status=proof.status,
                why=proof.why,
                requests=state.requests[task],
                words=names[task].words,
                since_s=proof.since_s,
                next_step=state.resume_message(task),
                label=names[task].label,
                proof=proof_progress(state, task),
            )


def _servers(
    models: Iterable[ModelCost], states: Sequence[RouteState], hosted: Mapping[str, TokenPrice]
) -> Iterator[ServerBill]:
    prices = {m: (s.route.expensive, s.bill.price) for s in states if s.bill.price for m in s.route.members}
    prices |= {model: (model, price) for model, price in hosted.items()}
    for m in models:
        if m.rented_s and (m.calls or any(m.name in state.route.models for state in states)):
            usage = TokenUsage(m.prompt_tokens, m.completion_tokens)
            yield server_bill(m.name, m.rented_s, m.usd, m.calls, usage, prices.get(m.name))


def waits_for_consent(state: RouteState) -> str:
    """A sentence on the savings that wait for a person to agree; empty where no task is proved."""
    proved = {task: proof for task, proof in state.proofs.items() if proof.status == "proved"}
    paid_usd = saved_usd = 0.0
    for task, proof in proved.items():
        members, expensive = state.route.members_of(proof.chosen), state.route.expensive
        usd = state.requests.get(task, 0) * proof.usd.get(expensive, 0.0) / max(1, proof.seen)
        share = proof.share_of_bill(proof.chosen, members, expensive, CHECKED)
        paid_usd, saved_usd = paid_usd + usd, saved_usd + (1 - (1.0 if share is None else share)) * usd
    if not paid_usd:
        return ""
    kinds = f"{len(proved)} task{'s' if len(proved) > 1 else ''}"
    return (
        f"{state.route.name} is in shadow mode (watch_only). Cheap models could answer {kinds} "
        f"({formatting.usd(paid_usd)} so far) for {saved_usd / paid_usd:.0%} less: approve this on the dashboard."
    )


def _month(state: RouteState, name: str) -> RouteMonth:
    bill, total = state.bill, state.bill.months[name]
    clients = [cost_of(client, month, bill.alone(name, client)) for client, month in bill.by_client[name].items()]
    cost = cost_of(state.route.name, total, bill.alone(name))
    return RouteMonth(
        month=name,
        total=cost,
        break_even=break_even(cost, total.rent_usd) if total.rent_usd and bill.price else "",
        unshared_idle_usd=bill.by_client[name].get(NOBODY, Month()).idle_usd,
        learning_usd=total.learning_usd,
        cold_cache_usd=total.cold_cache_usd,
        clients=tuple(sorted((c for c in clients if c.name != NOBODY or c.requests), key=lambda c: -c.usd)),
    )


def _models(records: Iterable[Record | CallSums], by_month: dict[str, float]) -> tuple[ModelCost, ...]:
    """The ledger, added up by model; the dollars also in `by_month`."""
    found: dict[str, ModelCost] = {}
    for r in records:
        if isinstance(r, NodeSpan):
            for month, seconds in _seconds_by_month(r):
                model = found.get(r.node_type, ModelCost(name=r.node_type))
                usd = r.usd_per_hour * r.count * seconds / 3600
                found[r.node_type] = model.model_copy(
                    update={"usd": model.usd + usd, "rented_s": model.rented_s + seconds}
                )
                by_month[month] = by_month.get(month, 0.0) + usd
        elif isinstance(r, BatchRun | CallSums):
            calls = r.calls if isinstance(r, CallSums) else 1
            model = found.get(r.member, ModelCost(name=r.member))
            found[r.member] = ModelCost.model_construct(
                name=r.member,
                calls=model.calls + calls,
                to_learn=model.to_learn + calls * r.audit,
                prompt_tokens=model.prompt_tokens + r.prompt_tokens,
                completion_tokens=model.completion_tokens + r.completion_tokens,
                usd=model.usd + r.fee_usd,
                unknown_calls=model.unknown_calls + r.unpriced,
                rented_s=model.rented_s,
            )
            month = month_of(r.start_s)
            by_month[month] = by_month.get(month, 0.0) + r.fee_usd
    return tuple(sorted(found.values(), key=lambda model: -model.usd))


def _seconds_by_month(span: NodeSpan) -> Iterator[tuple[str, float]]:
    """Each month of a span, and the span's seconds in it."""
    start_s = span.start_s
    while start_s < span.end_s:
        first = datetime.fromtimestamp(start_s, UTC).replace(day=1, hour=0, minute=0, second=0, microsecond=0)
        end_s = min(span.end_s, (first + timedelta(days=32)).replace(day=1).timestamp())
        yield month_of(start_s), end_s - start_s
        start_s = end_s


# --- In words -----------------------------------------------------------------------------------------------------------


def _paid(usd: float, unknown_calls: int) -> str:
    """Dollars; ``unknown`` where no price is known, since that is not nothing."""
    return formatting.UNKNOWN if unknown_calls and not usd else formatting.usd(usd)


def _interval(alone: Estimate | None) -> str:
    """``$640 ($632 to $648)``; the interval only where something had to be estimated."""
    if alone is None:
        return formatting.UNKNOWN
    low, usd, high = formatting.usd_column([alone.low, alone.usd, alone.high])
    return usd if low == high else f"{usd} ({low} to {high})"


def sections(report: RoutesReport) -> tuple[Section, ...]:
    """The sections below the verdict, for `coe.ledger.report.views.text` and `coe.ledger.report.views.html`."""
    latest = max((month.month for month in report.months), default="")
    routes = [_row(f"{m.total.name}, {m.month}", m.total) for m in report.months]
    clients = [_row(f"{c.name}: {m.total.name}", c) for m in report.months if m.month == latest for c in m.clients]
    costs = ("", "requests", "by cheap models", "paid", "expensive model alone", "saved")
    notes = [
        f"{formatting.usd(m.learning_usd)} of the cost of {m.total.name} went to shadow mode, audits and judges."
        for m in report.months
        if m.month == latest and m.learning_usd
    ]
    notes += [
        f"{formatting.usd(m.cold_cache_usd)} extra was paid for {m.total.name}, because fewer calls leave its prompt cache cold."
        for m in report.months
        if m.month == latest and m.cold_cache_usd > 0
    ]
    notes += [
        (
            f"{formatting.usd(m.unshared_idle_usd)} for idle servers of {m.total.name} is not allocated to a client: "
            "the servers were waiting for traffic or only running comparisons."
        )
        for m in report.months
        if m.month == latest and m.unshared_idle_usd > 0
    ]
    unknown = sum(model.unknown_calls for model in report.models)
    if unknown:
        notes.append(f"The price of {unknown:,} calls is unknown; providers may have billed them.")
    turning = tuple(m.break_even for m in report.months if m.month == latest and m.break_even)
    every = (
        Section("savings", "Cost by route", _table(costs, routes)),
        Section("clients", f"Cost by client, {latest}", _table(costs, clients), tuple(notes)),
        Section("servers", "Self-hosted servers, including idle time", servers_table(report.servers), turning),
        Section("tasks", "Routing by task", *_tasks(report)),
        Section("proofs", "Investment in proofs (forecasts are estimates)", *_proofs(report)),
        Section(
            "forwarded", "Requests that are not compared (always answered by the expensive model)", *_forwarded(report)
        ),
        Section("models", "Cost by model, from the ledger", _by_model(report.models), report.ledger_notes),
    )
    return tuple(part for part in every if part.sentences or (part.table is not None and part.table.rows))


def _table(titles: Sequence[str], rows: Sequence[TableRow]) -> Table:
    return Table(tuple(titles), "l" + "r" * (len(titles) - 1), tuple(rows))


def _row(name: str, cost: Cost) -> TableRow:
    saved = formatting.UNKNOWN if cost.saved is None else f"{cost.saved if abs(cost.saved) >= SAME else 0:.0%}"
    paid, alone = _paid(cost.usd, cost.unknown_calls), _interval(cost.alone)
    return TableRow((name, f"{cost.requests:,}", f"{cost.early:,}", paid, alone, saved))


def _tasks(report: RoutesReport) -> tuple[Table, tuple[str, ...]]:
    rows = [
        TableRow(
            (f"{route}: {task.title}", task.status, f"{task.requests:,}", formatting.moment(task.since_s), task.why)
        )
        for route, tasks in report.tasks.items()
        for task in tasks
    ]
    steps = [f"{task.title}: {task.next_step}" for tasks in report.tasks.values() for task in tasks if task.next_step]
    return Table(("task", "status", "requests", "since", "reason"), "llrll", tuple(rows)), tuple(steps)


def _proofs(report: RoutesReport) -> tuple[Table, tuple[str, ...]]:
    """Return a row for each task's proof, and the notes on loans, budgets and dropped models."""
    rows = []
    notes = []
    for route, tasks in report.tasks.items():
        for task in tasks:
            proof = task.proof
            forecast = ("-", "-") if task.status == "stopped" else (proof.needed_text, proof.break_even_text)
            rows.append(TableRow((f"{route}: {task.title}", proof.cost_text, *forecast, proof.held_up_by or "-")))
            if proof.notes:
                notes.append(f"{task.title}: {' '.join(proof.notes)}")

    titles = ("task", "cost so far", "requests needed", "breaks even", "held up by")
    return Table(titles, "lrrll", tuple(rows)), tuple(notes)


def _forwarded(report: RoutesReport) -> tuple[Table, tuple[str, ...]]:
    """The requests that are not compared, and what to do about it."""
    every = [(route, row) for route, rows in report.forwarded.items() for row in rows]
    rows = [
        TableRow((f"{route}: {row.name or 'others'}", f"{row.requests:,}", formatting.percent(row.share, 0), row.why))
        for route, row in every
    ]
    remedies = dict.fromkeys(f"To enable comparison in {route}: {row.remedy}" for route, row in every if row.remedy)
    return Table(("prompts", "requests", "share of cost", "reason"), "lrrl", tuple(rows)), tuple(remedies)


def _by_model(models: Sequence[ModelCost]) -> Table:
    rows = [
        TableRow(
            (
                m.name,
                f"{m.calls:,}",
                f"{m.to_learn:,}",
                f"{m.prompt_tokens:,}",
                f"{m.completion_tokens:,}",
                _paid(m.usd, m.unknown_calls),
            )
        )
        for m in models
    ]
    return _table(("", "calls", "for comparison", "prompt tokens", "completion tokens", "paid"), rows)
