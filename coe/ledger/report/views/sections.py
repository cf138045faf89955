"""A report as titled sections of sentences and tables. Text, Markdown and HTML differ only in their layout."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from coe.cost import formatting
from coe.cost.money import dollars
from coe.cost.savings import SIGN_CONVENTION
from coe.errors import Command
from coe.ledger.report.findings.shortfall import remaining_cause
from coe.ledger.report.types import BASES_IN_WORDS, Latency, PlannedAndMetered, Report, TierRow, TimeWindow
from coe.ledger.report.views import timeline_view
from coe.types import CostLine
from coe.types.billing import KINDS
from coe.types.hardware import is_dated

Tone = Literal["plain", "sum", "good", "bad"]


@dataclass(frozen=True)
class TableRow:
    """Cells of one line; the tone marks a sum, or good or bad news."""

    cells: tuple[str, ...]
    tone: Tone = "plain"


@dataclass(frozen=True)
class Table:
    """Column titles, the alignment of each column, as a string of `l` and `r`, and rows."""

    titles: tuple[str, ...]
    sides: str
    rows: tuple[TableRow, ...]
    essential: tuple[int, ...] = ()
    """The columns that are shown where all together are too wide; () for all."""

    def narrow(self) -> Table:
        """The same with the essential columns alone."""
        if not self.essential:
            return self
        rows = (TableRow(tuple(row.cells[i] for i in self.essential), row.tone) for row in self.rows)
        sides = "".join(self.sides[i] for i in self.essential)
        return Table(tuple(self.titles[i] for i in self.essential), sides, tuple(rows))


@dataclass(frozen=True)
class Section:
    """One part of the report. `key` also names its plots."""

    key: str
    title: str
    table: Table | None = None
    sentences: tuple[str, ...] = ()


def sections(report: Report) -> tuple[Section, ...]:
    """Every section, in reading order; empty ones are left out."""
    every = (
        _monthly_costs(report),
        _savings(report),
        _saving_sources(report),
        _promises(report),
        _bill(report),
        _timeline(report),
        _cloud(report),
        _tiers(report),
        _classes(report),
        _members(report),
        _speeds(report),
        _predicted(report),
        _accuracy(report),
        _audits(report),
        Section("labels", "Late labels", sentences=() if report.live_accuracy is None else report.live_accuracy.says),
        _latency(report),
        _nodes(report),
        Section("notes", "Notes", sentences=report.notes),
    )
    return tuple(s for s in every if s.sentences or (s.table is not None and s.table.rows))


def cascade(report: Report) -> str:
    """The tiers in a line: ``small + other, then large``."""
    tiers = ", then ".join(" + ".join(tier.members) for tier in report.tiers)
    month = report.month
    return tiers if month is None or not month.is_shadow else f"{tiers} ({formatting.shadow_mode(month.live_share)})"


def traffic(report: Report) -> str:
    """Window and rate in one line."""
    served, window = report.served, report.window
    count = f"{served.answered:,} answers in {formatting.seconds(window.seconds)}"
    if served.startup_s >= 1:
        count += f", with {formatting.duration(served.startup_s)} of start-up"
    rate = f"{served.rate_per_s:.1f}/s, planned {served.planned_rate_per_s:g}/s"
    return f"{formatting.span(window.start_s, window.end_s)}: {count} ({rate})"


def _monthly_costs(report: Report) -> Section:
    costs = () if report.summary is None else report.summary.costs
    rows = tuple(TableRow((cost.name, dollars(cost.usd_per_month), cost.pays_for)) for cost in costs)
    return Section("monthly", "Monthly cost by instance type", Table(("nodes", "a month", "for"), "lrl", rows))


def _savings(report: Report) -> Section:
    """The cost of a million queries: on the bill, as planned, and with the best single model."""
    bill = report.cost("allocation")
    against = report.against
    single_per_1k, single_per_1k_correct = report.baseline_usd_per_1k
    correct = "correct" if report.measure == "accuracy" else "agreeing"

    rows = []
    for what, paid, planned, single in (
        ("1M queries", bill.usd_per_1k, bill.usd_per_1k_planned, single_per_1k),
        (f"1M {correct} answers", bill.usd_per_1k_correct, bill.usd_per_1k_correct_planned, single_per_1k_correct),
    ):
        money = formatting.per_million_column([paid, planned, single])
        rows.append(TableRow((what, *money[:2], money[2] if single is not None else "-")))
    name = "single model" if against is None else against.in_words
    paid_title = "simulated" if report.window.is_simulated else "actual"
    table = Table(("cost of", paid_title, "at the planned load", name), "lrrr", tuple(rows))
    sizing = "" if report.baseline is None else report.baseline.sizing
    return Section("savings", "Cost", table, (sizing,) if sizing else ())


def _saving_sources(report: Report) -> Section:
    breakdown = report.saving_breakdown
    rows = [] if breakdown is None else breakdown.rows()
    table_rows = tuple(TableRow(row, "sum" if row is rows[-1] else "plain") for row in rows)
    table = Table(("source", "saved a month", "change"), "lrl", table_rows)

    notes = []
    if breakdown is not None and breakdown.note:
        notes.append(breakdown.note)
    if breakdown is not None and breakdown.has_negative_line:
        notes.append(f"{SIGN_CONVENTION.capitalize()}.")
    return Section("sources", "Sources of the planned saving", table, tuple(notes))


def _promises(report: Report) -> Section:
    verdicts: dict[bool | None, tuple[str, Tone]] = {
        True: ("met", "good"),
        False: ("MISSED", "bad"),
        None: ("unknown", "plain"),
    }
    rows = tuple(
        TableRow((p.name, verdicts[p.kept][0], p.promised, p.observed), verdicts[p.kept][1]) for p in report.promises
    )
    table = Table(("objective", "status", "target", "observed"), "llll", rows)
    sentences = [f"Certificate: {report.certificate}."]
    if cause := remaining_cause(report):
        sentences.insert(0, cause)
    return Section("promises", "Guarantees and SLOs", table, tuple(sentences))


def _bill(report: Report) -> Section:
    """Every line is quantity x unit price = dollars; usage lines, then router and idle, add up to the bill."""
    usage, bill = report.cost("usage"), report.cost("allocation")
    lines = (*report.usage_lines, *report.other_lines)
    answers = report.served.answered + report.served.other
    amounts = formatting.usd_column([*(line.usd for line in lines), usage.usd, bill.usd])
    per_1k = [1000 * line.usd / answers if answers else None for line in lines]
    shares = formatting.per_million_column([*per_1k, usage.usd_per_1k, bill.usd_per_1k])
    prices = formatting.usd_column([line.unit_price_usd for line in lines])

    def row(i: int, line: CostLine) -> TableRow:
        part = formatting.percent(line.usd / bill.usd) if bill.usd else "-"
        return TableRow((line.name, formatting.hours(line.quantity), line.unit, prices[i], amounts[i], shares[i], part))

    def total(i: int, name: str, usd: float) -> TableRow:
        part = formatting.percent(usd / bill.usd) if bill.usd else "-"
        return TableRow((name, "", "", "", amounts[i], shares[i], part), "sum")

    n = len(report.usage_lines)
    rows = (
        *(row(i, line) for i, line in enumerate(report.usage_lines)),
        total(len(lines), "= usage", usage.usd),
        *(row(n + i, line) for i, line in enumerate(report.other_lines)),
        total(len(lines) + 1, "= total (allocation)", bill.usd),
    )
    titles = ("item", "quantity", "unit", "unit price", "cost", "per 1M", "share")
    return Section("bill", "Cost breakdown", Table(titles, "lrlrrrr", rows, essential=(0, 4, 5, 6)), (BASES_IN_WORDS,))


def _timeline(report: Report) -> Section:
    title = "Nodes and load"
    if report.timeline is None:
        return Section("timeline", title)

    rows = tuple(map(TableRow, timeline_view.hourly_rows(report.timeline)))
    notes = timeline_view.timeline_notes(report.timeline)
    return Section("timeline", title, Table(timeline_view.TITLES, "lrrrr", rows), notes)


def _cloud(report: Report) -> Section:
    """The charges besides machines, and their sum with the bill."""
    lines = report.cloud_lines
    total = report.cost("allocation").usd + sum(line.usd or 0.0 for line in lines)
    *amounts, in_all = formatting.usd_column([*(line.usd for line in lines), total])
    rows = [TableRow((KINDS[line.kind], usd, line.source)) for line, usd in zip(lines, amounts, strict=True)]
    rows += (
        [TableRow(("= total with nodes", in_all, "for actual charges: --cloud-export PATH"), "sum")] if lines else []
    )
    return Section("cloud", "Other cloud charges (estimated)", Table(("item", "cost", "source"), "lrl", tuple(rows)))


def _tiers(report: Report) -> Section:
    rows = []
    for tier in report.tiers:
        summary = None if report.summary is None else report.summary.tiers[tier.tier]
        words = (tier.rule, "-") if summary is None else (summary.rule, ", ".join(summary.runs_on))
        figures = _tier_figures(tier, is_last=tier is report.tiers[-1])
        rows.append(TableRow((str(tier.tier + 1), " + ".join(tier.members), *words, *figures)))

    figure_titles = [title for name in ("reach", "escalated", report.measure) for title in (name, f"planned {name}")]
    titles = ("tier", "models", "answers", "runs on", *figure_titles)

    notes = []
    if undecided := report.served.requests - report.served.decided:
        notes.append(f"The table leaves out the {undecided:,} queries that failed before tier 1 had decided them.")
    if report.decisions is not None and report.decisions.credit is not None:
        notes.append("The planned shares hold while the last tier has room. At a peak, fewer escalate.")

    table = Table(titles, "llllrrrrrr", tuple(rows), essential=(0, 1, 2, 4, 5, 8))
    return Section("tiers", "Tiers", table, tuple(notes))


def _tier_figures(tier: TierRow, *, is_last: bool) -> tuple[str, ...]:
    figures = (
        formatting.percent(tier.reach),
        formatting.percent(tier.reach_predicted),
        "-" if is_last else formatting.percent(tier.escalated),
        "-" if is_last else formatting.percent(tier.escalated_predicted),
        formatting.percent(tier.accuracy),
        formatting.percent(tier.accuracy_predicted),
    )
    return tuple("-" if f == formatting.UNKNOWN else f for f in figures)


MAX_CLASSES = 12
"""Classes in the table; of more, those that lose most."""


def _classes(report: Report) -> Section:
    """The rows found of each class, since accuracy and bill do not show a rare one."""
    title = "Recall by class"
    if not report.classes:
        if len(report.tiers) == 1:  # nothing to lose against the one model
            return Section("classes", title)
        alternative = "set `monitoring: audits`" if report.audits is None else "wait for audits"
        says = (
            "Unknown: these queries have no labels, and none were audited. "
            f"Run {Command('bench')} and {Command('report', '--bench')}, or {alternative}."
        )
        return Section("classes", title, sentences=(says,))
    is_labelled, shown = report.classes[0].known_by == "labels", report.classes[:MAX_CLASSES]
    rows = tuple(
        TableRow(
            (
                each.name,
                f"{each.queries:,}",
                f"{each.found:,}",
                formatting.percent(each.found / each.queries),
                formatting.percent(None if each.by_reference is None else each.by_reference / each.queries),
            )
        )
        for each in shown
    )
    last = " + ".join(report.tiers[-1].members)
    says = f"Based on audited early answers. These have no labels, so the answer of {last} is used as the true class."
    more = len(report.classes) - len(shown)
    sentences = (
        *(() if is_labelled else (says,)),
        *((f"{more} more classes with smaller losses are not shown.",) if more else ()),
    )
    titles = (
        "class",
        "audited" if not is_labelled else "labeled" if report.measure == "accuracy" else "queries",
        "correct",
        "recall",
        "reference recall" if is_labelled else last,
    )
    return Section("classes", title, Table(titles, "lrrrr", rows), sentences)


def _members(report: Report) -> Section:
    """Every member on every node type; dollars are those of the queries of the whole service."""
    metered = formatting.per_million_column([c.usd_per_1k for c in report.calls])
    planned = formatting.per_million_column([c.usd_per_1k_predicted for c in report.calls])
    rows = []
    for i, c in enumerate(report.calls):
        bad = c.late + c.failed + c.cancelled
        cells = (
            f"{c.member} on {c.node_type}",
            formatting.number(c.calls, 1),
            formatting.number(c.items, 1),
            "-" if c.batch is None else f"{c.batch:.2f}",
            "-" if c.batch_predicted is None else f"{c.batch_predicted:.2f}",
            "-" if c.busy_per_item_s is None else formatting.seconds(c.busy_per_item_s),
            "-" if c.busy_per_item_predicted_s is None else formatting.seconds(c.busy_per_item_predicted_s),
            metered[i],
            planned[i],
            formatting.number(bad, 1),
        )
        rows.append(TableRow(cells))
    compared = [title for name in ("batch", "busy/item", "per 1M") for title in (name, f"planned {name}")]
    titles = ("model", "calls", "items", *compared, "errors")
    return Section("members", "Models", Table(titles, "lrrrrrrrrr", tuple(rows)))


def _speeds(report: Report) -> Section:
    rows = tuple(
        TableRow(
            (
                f"{speed.member} on {speed.node_type}",
                f"{speed.calls:,}",
                " to ".join(map(str, dict.fromkeys(speed.batch_range))),
                formatting.seconds(speed.item_s),
                f"{speed.slowdown:.2f}x ± {speed.error:.0%}",
            )
        )
        for speed in report.speeds
    )
    titles = ("model", "calls", "batch sizes", "time per item", "of the planned time")
    return Section("speeds", "Measured speed", Table(titles, "lrrrr", rows))


def _predicted(report: Report) -> Section:
    """The comparisons that other sections lack: dollars per hour, accuracy, reach, and offline answers."""
    shown = (c for c in report.comparisons if c.unit in ("usd", "share") and "per 1,000" not in c.name)
    rows = tuple(TableRow((c.name, *_pair(c), formatting.signed_percent(c.off_by))) for c in shown)
    sentences = []
    if report.mismatch is not None:
        m = report.mismatch
        same = m.answers == m.tiers == 0
        verdict = "all have the same answer and tier" if same else f"{m.answers} answers and {m.tiers} tiers differ"
        example = "" if same else f" (first: {', '.join(m.examples)})"
        sentences.append(f"{m.compared:,} live answers compared with the offline cascade: {verdict}{example}.")

    observed = "simulated" if report.window.is_simulated else "measured"
    table = Table(("metric", "predicted", observed, "difference"), "lrrr", rows)
    return Section("predicted", f"Predicted and {observed}", table, tuple(sentences))


def _pair(c: PlannedAndMetered) -> tuple[str, str]:
    if c.unit == "usd":
        predicted, metered = formatting.usd_column([c.predicted, c.metered])
        return predicted, metered
    return formatting.percent(c.predicted, 2), formatting.percent(c.metered, 2)


def _accuracy(report: Report) -> Section:
    rows = tuple(
        TableRow(
            (
                a.role if a.role == "cascade" else f"{a.role}: {a.name}",
                formatting.percent(a.accuracy, 2),
                formatting.interval(a.low, a.high),
                f"{a.items:,}" if a.items else "-",
                a.source,
            )
        )
        for a in report.accuracy
    )
    return Section(
        "accuracy",
        report.measure.capitalize(),
        Table(("model", report.measure, "95% interval", "queries", "source"), "lrrrl", rows),
    )


def _audits(report: Report) -> Section:
    """The last tier's answers to early queries, the bounds from them, and their cost."""
    a = report.audits
    if a is None:
        return Section("audits", "Audits")
    tones: dict[str, Tone] = {"kept": "good", "open": "plain", "drift": "bad"}
    cells = (
        formatting.number(a.observed, 0),
        formatting.number(a.differing, 0),
        formatting.percent(a.rate, 2) if a.rate is not None else "-",
        f"{100 * a.low:.2f} – {formatting.percent(a.high, 2)}",
        formatting.percent(a.promised, 2) if a.promised is not None else "-",
        formatting.percent(a.alarm_above, 2),
        a.verdict.upper() if a.verdict == "drift" else a.verdict,
        formatting.usd(a.usd),
        f"{a.failed} + {a.skipped}",
    )
    titles = (
        "audited",
        "differing",
        "recent rate",
        "recent bounds",
        "allowed",
        "alert above",
        "status",
        "cost",
        "failed + skipped",
    )
    says = (
        (f"{a.says}.",)
        if a.drift_since_s is None
        else (f"{a.says}.", f"Drift detected at {formatting.moment(a.drift_since_s)}.")
    )
    return Section("audits", "Audits", Table(titles, "rrrrrrlrr", (TableRow(cells, tones[a.verdict]),)), says)


def latency_evidence(window: TimeWindow, latency: Latency) -> str:
    """Say where the latencies come from, such as ``measured at the router``."""
    return "estimated in a simulation" if window.is_simulated else f"measured at the {latency.source}"


def _latency(report: Report) -> Section:
    latency = report.latency
    if latency is None:
        return Section("latency", "Latency")
    quantiles = (latency.p50_s, latency.p95_s, latency.p99_s, latency.max_s)
    cells = tuple("never" if q is None else formatting.seconds(q) for q in quantiles)
    row = TableRow(
        (
            *cells,
            formatting.seconds(latency.promised_s),
            formatting.seconds(latency.bound_s),
            formatting.percent(latency.in_time, 2),
        )
    )
    share = f"{100 * latency.quantile:.4g}%"
    titles = ("p50", "p95", "p99", "max", f"SLO for {share}", "planned bound", "within SLO")
    return Section("latency", f"Latency, {latency_evidence(report.window, latency)}", Table(titles, "rrrrrrr", (row,)))


def _nodes(report: Report) -> Section:
    """The rented nodes and their prices; sources and dates once each."""
    sources = list(dict.fromkeys((n.source, n.date, n.age_days) for n in report.nodes))
    marks = {source: f"[{i + 1}]" for i, source in enumerate(sources)}
    prices = formatting.usd_column([n.usd_per_hour for n in report.nodes])
    dollars = formatting.usd_column([n.usd for n in report.nodes])
    rows = tuple(
        TableRow(
            (
                n.node_type,
                n.accelerator,
                n.market.replace("_", "-"),
                n.region or "-",
                formatting.number(n.node_hours * 3600 / report.window.seconds, 2) if report.window.seconds else "-",
                formatting.hours(n.node_hours),
                prices[i],
                dollars[i],
                formatting.percent(n.usd_idle / n.usd) if n.usd else "-",
                f"{n.date if is_dated(n.source) else '-'} {marks[n.source, n.date, n.age_days]}",
            )
        )
        for i, n in enumerate(report.nodes)
    )
    titles = (
        "instance type",
        "accelerator",
        "market",
        "region",
        "nodes",
        "node-h",
        "$/node-h",
        "cost",
        "idle",
        "price date",
    )
    cited = tuple(f"{marks[s]} {_cite(*s)}." for s in sources)
    declared = "Accelerator names and prices come from the price list; the report does not detect hardware."
    return Section("nodes", "Nodes and prices", Table(titles, "llllrrrrrl", rows), (*cited, declared))


def _cite(source: str, day: str, age_days: int) -> str:
    if not is_dated(source):
        return source

    when = (
        "current"
        if age_days == 0
        else f"{abs(age_days)} day{'' if abs(age_days) == 1 else 's'} {'old' if age_days > 0 else 'ahead'}"
    )
    return f"{source}, {day}, {when}"
