"""The estimate and the bill of a job that scores a table."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from coe.cost import formatting
from coe.cost.machines import HERE
from coe.cost.model import SECONDS_PER_HOUR
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.ledger.report.views.text import in_text
from coe.types.billing import Charge
from coe.types.jobs import API, BATCH_API, Job, Pass, TableCertificate
from coe.types.recall_losses import describe_losses
from coe.types.records import NodeSpan
from coe.types.sums import CallSums

_INTERNAL_FIELDS = {"first_tier", "output_stamp", "shares_answers", "kept", "draw", "settled_rows", "completed_passes"}


@dataclass(frozen=True)
class Estimate:
    """The expected cost of a job's next step.

    Attributes:
        text: The estimate as `coe score` prints it.
        usd: The expected cost of that step, in dollars.
        is_billed: True if it calls a hosted model or uses a cluster.
        passes: The planned passes. Empty for the pilot sample.
        low_usd: The low end of the range in which the cost of that step is expected.
        high_usd: The high end of that range.
        limit_usd: The total that the job will not exceed, including what it has spent; None if it has no limit.
        is_overrun: True if the step would exceed the limit that was confirmed before.
    """

    text: str
    usd: float
    is_billed: bool
    passes: tuple[Pass, ...] = ()
    low_usd: float = 0.0
    high_usd: float = 0.0
    limit_usd: float | None = None
    is_overrun: bool = False

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True)
class BillLine:
    """The cost of one model on one instance type or API. `tier` counts from 1, and is None for samples."""

    tier: int | None
    model: str
    node_type: str
    rows: int
    usd: float


@dataclass(frozen=True)
class JobBill:
    """A job with its costs from the ledger.

    Attributes:
        job: The record of the job: its cascade, certificate, output and row counts.
        lines: The costs by tier, model and instance type. Work that was lost and repeated counts twice.
        unpriced: Requests that may have been billed, and are not in `usd`.
        notes: Warnings about records that the ledger lacks.
        estimate: The estimate that preceded the passes, if this call made one.
    """

    job: Job
    lines: tuple[BillLine, ...]
    unpriced: int = 0
    notes: tuple[str, ...] = ()
    estimate: Estimate | None = None

    @property
    def usd(self) -> float:
        """The total cost."""
        return sum(line.usd for line in self.lines)

    def as_dict(self) -> dict[str, object]:
        """The bill in JSON's values."""
        lines = [vars(line) for line in self.lines]
        job = self.job.model_dump(mode="json", exclude=_INTERNAL_FIELDS)
        planned = [each.model_dump() for each in self.estimate.passes] if self.estimate else []
        own: dict[str, object] = {
            "finished": self.job.is_finished,
            "usd": self.usd,
            "lines": lines,
            "unpriced": self.unpriced,
        }
        if self.estimate and not self.job.is_finished:
            own["estimate"] = {key: getattr(self.estimate, key) for key in ("usd", "low_usd", "high_usd", "limit_usd")}
        return {**job, **own, "notes": self.notes, "planned": planned}

    def __str__(self) -> str:
        job, money = self.job, formatting.usd_column([*(line.usd for line in self.lines), self.usd])
        rows = [
            TableRow((str(line.tier or "samples"), line.model, _place(line.node_type), f"{line.rows:,}", usd))
            for line, usd in zip(self.lines, money, strict=False)
        ]
        table = Table(
            ("tier", "model", "on", "rows", "cost"), "lllrr", (*rows, TableRow(("total", "", "", "", money[-1])))
        )
        notes = list(self.notes)
        if self.unpriced:
            notes.append(f"The price of {self.unpriced:,} requests is unknown, and not in the total.")
        if any(line.node_type == HERE for line in self.lines):
            notes.append("The cost of this machine is an estimate. State its price with `machines: {here: 0.40}`.")
        if any(line.node_type not in (HERE, API, BATCH_API) for line in self.lines):
            notes.append("Nodes count while they hold a model. Boot time and idle nodes are not included.")
        title = f"Job {job.id}, started {formatting.moment(job.started_s)}"
        return in_text(list(self._head()), [Section("bill", title, table, tuple(notes))])

    def _head(self) -> Iterator[str]:
        job, cost = self.job, formatting.usd(self.usd)
        if not job.is_finished:
            yield f"{job.table} is not scored yet: {cost} spent so far. Run `coe score` on it again to continue."
            return
        assert job.cascade is not None
        has_baseline = job.baseline_usd and any(line.model != job.reference and line.tier for line in self.lines)
        beside = (
            f", instead of about {formatting.usd(job.baseline_usd)} for {job.reference} alone" if has_baseline else ""
        )
        yield f"Scored {job.rows:,} rows of {job.table} into {job.output} for {cost}{beside}."
        tiers = zip(job.cascade.tiers, job.answered, strict=True)
        shares = ", ".join(f"{count / job.rows:.1%} by {' + '.join(tier.members)}" for tier, count in tiers)
        yield f"Answered: {shares}." + (f" Rows with an error: {job.errors:,}." if job.errors else "")
        if job.reused_rows:
            yield f"{job.reused_rows:,} rows reuse answers of {job.reference} that earlier jobs paid for."
        if job.certificate is not None:
            yield _certificate_sentence(job, job.certificate)
            if job.certificate.class_limits:
                limits = ", ".join(f"{limit:.0%} of '{name}'" for name, limit in job.certificate.class_limits)
                yield f"Of the rows that {job.reference} gives a rare class, the output misses at most {limits}."
            if job.certificate.recall_losses:
                losses = describe_losses("Warning: in the sample, the cascade", job.certificate.recall_losses)
                yield f"{losses} To limit that, lower --differs, or set `each_class` and use --certified."
        elif job.first_tier is not None:
            yield f"No threshold passed the test, so every row went to {job.reference}."
        elif job.cascade.certificate is not None and len(job.cascade.members) > 1:
            yield f"The project's certificate holds if this table resembles its data. {job.cascade.certificate.explain()}"


def _certificate_sentence(job: Job, certificate: TableCertificate) -> str:
    """State the guarantee. Rows without an answer are not covered by the test, so they are added to its bound."""
    bound = f"{100 * certificate.max_differing:g}%"
    basis = (
        f"with {100 * certificate.confidence:g}% confidence "
        f"({certificate.differing:,} of {certificate.sampled:,} sampled rows would have differed)"
    )
    if not job.errors:
        return f"At most {bound} of these rows differ from the answers of {job.reference}, {basis}."

    percent = min(100, math.ceil(round(10_000 * (certificate.max_differing + job.errors / job.rows), 6)) / 100)
    return (
        f"At most {percent:g}% of these rows have no answer or differ from the answers of {job.reference}: "
        f"{job.errors:,} have no answer, and at most {bound} differ, {basis}."
    )


def bill_lines(charges: Sequence[CallSums | NodeSpan]) -> tuple[BillLine, ...]:
    """Lines that add up to all fees and rent. The rent of an instance type is divided by the models' busy time on it."""
    rent, busy_s = defaultdict[str, float](float), defaultdict[str, float](float)
    for each in charges:
        if isinstance(each, NodeSpan):
            rent[each.node_type] += _rent_usd(each)
        else:
            busy_s[each.node_type] += each.busy_s
    lines: dict[tuple[int | None, str, str], BillLine] = {}
    for calls in (each for each in charges if isinstance(each, CallSums)):
        key = None if calls.audit else calls.tier + 1, calls.member, calls.node_type
        line = lines.get(key) or BillLine(*key, 0, 0.0)
        share = calls.busy_s / (busy_s[calls.node_type] or 1.0)
        lines[key] = replace(line, rows=line.rows + calls.items, usd=line.usd + calls.fee_usd + share * rent[key[2]])
    idle = [BillLine(None, "(idle)", name, 0, usd) for name, usd in rent.items() if usd and not busy_s[name]]
    return tuple(sorted([*lines.values(), *idle], key=lambda line: line.tier or 0))


def job_charges(job: Job, charges: Sequence[CallSums | NodeSpan]) -> Iterator[Charge]:
    """The same costs as lines of a statement."""
    for each in charges:
        if isinstance(each, NodeSpan):
            yield Charge(
                start_s=each.start_s,
                end_s=each.end_s,
                kind="machines",
                description=f"job {job.id} on {_place(each.node_type)}",
                usd=_rent_usd(each),
                quantity=each.count * (each.end_s - each.start_s) / SECONDS_PER_HOUR,
                unit="Hours",
                source="estimate" if each.node_type == HERE else "ledger",
                machine=each.node_type,
            )
        elif each.fee_usd:
            yield Charge(
                start_s=each.start_s,
                end_s=each.start_s + SECONDS_PER_HOUR,
                kind="fees",
                description=f"job {job.id}: fees of {each.member}",
                usd=each.fee_usd,
                quantity=each.items,
                unit="Requests",
                tier=None if each.audit else each.tier + 1,
                model=each.member,
            )


def estimate_of(
    job: Job,
    passes: Sequence[Pass],
    range_usd: tuple[float, float],
    alone: Pass | None,
    spent_usd: float,
    notes: Sequence[str],
) -> Estimate:
    """Return the estimate for the remaining passes.

    Args:
        job: The job.
        passes: Its remaining passes.
        range_usd: The lowest and the highest plausible cost of these passes.
        alone: The pass of the reference model by itself, or None if that would miss the deadline.
        spent_usd: The cost of the job so far.
        notes: Sentences to print below the passes.
    """
    usd = sum(each.usd for each in passes)
    low_usd, high_usd = range_usd
    total = f"{formatting.usd(spent_usd + usd)} ({usd_range(spent_usd + low_usd, spent_usd + high_usd)})"
    head = f"{job.rows:,} rows of {job.table}: about {total} and {_time(passes)}"
    if alone is None:
        head += f". {job.reference} alone would miss the deadline."
    elif any(each.model != job.reference for each in passes):
        head += f", instead of {_price([alone])} for {job.reference} alone."
    else:
        head += f" with {job.reference} alone."
    rows = [
        TableRow((each.model, f"{each.rows:,}", _place(each.node_type, each.nodes), _time([each]), money))
        for each, money in zip(passes, formatting.usd_column([each.usd for each in passes]), strict=True)
    ]
    table = Table(("model", "rows", "on", "time", "cost"), "lrlrr", tuple(rows))
    spent = f"The total includes {formatting.usd(spent_usd)} already spent."
    text = in_text([head], [Section("passes", "Estimated passes", table, (spent, *notes))])
    return Estimate(text, usd, any(each.node_type != HERE for each in passes), tuple(passes), low_usd, high_usd)


def usd_range(low_usd: float, high_usd: float) -> str:
    """Format a range of dollars."""
    return " to ".join(formatting.usd_column([low_usd, high_usd]))


def _price(passes: Sequence[Pass]) -> str:
    return f"{formatting.usd(sum(each.usd for each in passes))} and {_time(passes)}"


def _time(passes: Sequence[Pass]) -> str:
    is_limit = any(each.node_type == BATCH_API for each in passes)
    return ("up to " if is_limit else "") + formatting.duration(sum(each.seconds for each in passes))


def _place(node_type: str, nodes: int = 0) -> str:
    return "this machine" if node_type == HERE else f"{nodes} x {node_type}" if nodes else node_type


def _rent_usd(span: NodeSpan) -> float:
    return span.count * span.usd_per_hour * (span.end_s - span.start_s) / SECONDS_PER_HOUR
