"""The report as one self-contained HTML file: inline style, inline SVG, no script, no request, light and dark."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from html import escape

from coe.cost import formatting
from coe.ledger.report.decisions import dissent_sentences
from coe.ledger.report.types import Report
from coe.ledger.report.views.drawing import palette_css
from coe.ledger.report.views.plots import CSS as PLOTS_CSS
from coe.ledger.report.views.plots import report_plots
from coe.ledger.report.views.sections import Section, Table, TableRow, cascade, latency_evidence, sections, traffic

CSS = (
    palette_css()
    + """
:root{--page:#f4f6f9}
@media (prefers-color-scheme:dark){:root{--page:#0e1219}}
*{box-sizing:border-box}
body{margin:0;background:var(--page);color:var(--ink);font:15px/1.5 system-ui,-apple-system,"Segoe UI",Roboto,sans-serif;
 font-variant-numeric:tabular-nums}
main{max-width:1060px;margin:0 auto;padding:40px 24px 64px;display:grid;gap:20px}
header,section,footer{min-width:0}
.name{margin:0;color:var(--soft);font-size:17px;font-weight:600}
h1{margin:2px 0 10px;font-size:clamp(21px,3.4vw,32px);line-height:1.2;letter-spacing:-.02em;text-wrap:balance}
.sub{margin:0 0 22px;color:var(--soft)}
.fault{margin:0;padding:2px 12px;border-left:4px solid var(--bad);overflow-wrap:anywhere}
.fault+.sub,.warning+.sub{margin-top:14px}
.warning{margin:0;padding:2px 12px;border-left:4px solid var(--tier2);overflow-wrap:anywhere}
code{font:.92em ui-monospace,SFMono-Regular,Menlo,Consolas,monospace}
.cards{display:grid;grid-template-columns:repeat(auto-fit,minmax(150px,1fr));gap:12px}
.card{background:var(--paper);border:1px solid var(--line);border-left:4px solid var(--router);
 border-radius:10px;padding:14px 16px}
.card.good{border-left-color:var(--good)}
.card.bad{border-left-color:var(--bad)}
.label{color:var(--soft);font-size:13px}
.value{font-size:27px;font-weight:680;letter-spacing:-.02em;line-height:1.25}
.good .value{color:var(--good)}
.bad .value{color:var(--bad)}
.detail,.evidence{color:var(--soft);font-size:12.5px;line-height:1.4}
.evidence{margin-top:4px;font-style:italic}
section{background:var(--paper);border:1px solid var(--line);border-radius:12px;padding:20px 24px}
h2{margin:0 0 10px;font-size:17px;letter-spacing:-.01em}
figure{margin:6px 0 14px}
figcaption{color:var(--soft);font-size:12.5px;margin-top:8px}
.scroll{overflow-x:auto}
table{border-collapse:collapse;width:100%;font-size:13.5px}
th{color:var(--soft);font-weight:500;font-size:12px;border-bottom:1px solid var(--line);vertical-align:bottom}
td{border-bottom:1px solid var(--line);white-space:nowrap}
td.l{white-space:normal;min-width:5em}
th,td{padding:6px 9px}
th:first-child,td:first-child{padding-left:0}
th:last-child,td:last-child{padding-right:0}
tbody tr:last-child td{border-bottom:0}
.l{text-align:left}
.r{text-align:right}
tr.sum td{font-weight:680;border-bottom:2px solid var(--router)}
ul{margin:12px 0 0;padding-left:18px;color:var(--soft);font-size:13.5px}
li{margin:3px 0;overflow-wrap:anywhere}
.pill{display:inline-block;border-radius:99px;padding:0 10px;font-size:12px;font-weight:600;border:1px solid var(--router);
 color:var(--soft)}
.pill.met,.pill.kept{color:var(--good);border-color:var(--good)}
.pill.missed{color:var(--paper);background:var(--bad);border-color:var(--bad)}
footer{color:var(--soft);font-size:12px;text-align:center;padding-top:4px}
@media (max-width:1000px){th,td,td.l{white-space:normal;min-width:0;padding:6px 5px}}
@media screen and (max-width:700px){main{padding:24px 12px}section{padding:16px}
 .cards{grid-template-columns:repeat(auto-fit,minmax(150px,1fr))}.value{font-size:24px}
 thead{display:none}tr{display:block;padding:8px 0;border-bottom:1px solid var(--line)}tbody tr:last-child{border-bottom:0}
 td,td.l{display:flex;justify-content:space-between;gap:14px;border:0!important;padding:2px 0;text-align:right;
  overflow-wrap:anywhere}
 td::before{content:attr(data-of);color:var(--soft);text-align:left;flex:none}
 td:first-child{font-weight:600}td::before{font-weight:400}td:empty{display:none}}
@media print{body{background:none;font-size:11pt}main{padding:0;max-width:none;gap:12px}section,.card{break-inside:avoid}}
"""
    + PLOTS_CSS
)

_DISSENT_TITLES = ("voter", "tier", "escalations", "dissented alone", "last tier sided with it")
_DISSENT_EXPLANATION = (
    "A voter dissents alone if all others agree on another answer. A range allows for votes that were not awaited."
)


def render_html(report: Report, plots: Mapping[str, str] | None = None, *, appendix: Iterable[Section] = ()) -> str:
    """Return the report as a self-contained page that ends with `appendix`. `plots` defaults to `report_plots`."""
    answer, *more = report.verdict or ("Cost report",)
    faults: list[str] = []
    if report.shortfall:
        answer, *faults = report.shortfall
        more = list(report.verdict)

    return page(
        report.plan,
        answer,
        " ".join(more) + f"\n{cascade(report)}. {traffic(report)}",
        (*sections_with_dissent(report), *appendix),
        f"plan {report.plan}, {report.plan_fingerprint[:12]} · the JSON report contains the same figures",
        faults=faults,
        warnings=report.warnings,
        cards=_cards(report),
        drawn=report_plots(report) if plots is None else plots,
    )


def page(
    name: str,
    verdict: str,
    about: str,
    parts: Iterable[Section],
    footer: str,
    *,
    faults: Iterable[str] = (),
    warnings: Iterable[str] = (),
    cards: str = "",
    drawn: Mapping[str, str] | None = None,
) -> str:
    """Return sections as a self-contained page.

    Args:
        name: The name of the service.
        verdict: The headline.
        about: The lines of text below the headline.
        parts: The sections.
        footer: The text at the end.
        faults: Sentences to highlight below the headline.
        warnings: Sentences on what the figures lack or rest on, which follow them.
        cards: HTML to put before the sections.
        drawn: Each section's picture, by its key.
    """
    highlighted = "".join(f"<p class=fault>{_prose(sentence)}</p>\n" for sentence in faults)
    highlighted += "".join(f"<p class=warning>{_prose(sentence)}</p>\n" for sentence in warnings)
    subtitle = "<br>\n".join(map(_prose, about.strip().splitlines()))
    return (
        "<!doctype html>\n"
        '<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(name)}: cost report</title>\n<style>{CSS}</style>\n</head>\n<body>\n<main>\n"
        f"<header>\n<p class=name>{escape(name)}</p>\n<h1>{escape(verdict)}</h1>\n"
        f"{highlighted}<p class=sub>{subtitle}</p>\n{cards}</header>\n"
        + "".join(_section(section, drawn or {}) for section in parts)
        + f"<footer>{escape(footer)}</footer>\n"
        "</main>\n</body>\n</html>\n"
    )


# --- The cards on top -------------------------------------------------------------------------------------------------


def _cards(report: Report) -> str:
    return f"<div class=cards>{''.join(_each_card(report))}</div>\n"


def _each_card(report: Report) -> Iterator[str]:
    """Yield a card for each figure of the summary, and one for the latency."""
    tone = {p.name: {True: "good", False: "bad", None: ""}[p.kept] for p in report.promises} | {"failed": "bad"}
    for figure in [] if report.summary is None else report.summary.figures:
        yield card(figure.name, figure.text, figure.detail, tone.get(figure.name, ""), figure.evidence)

    latency = report.latency
    if latency is not None:
        label = f"p{100 * latency.quantile:.4g} latency"
        value = "never" if latency.observed_s is None else formatting.seconds(latency.observed_s)
        slo = f"(SLO: {formatting.seconds(latency.promised_s)})"
        yield card(label, value, slo, tone["latency"], latency_evidence(report.window, latency))


def card(label: str, value: str, detail: str, tone: str, evidence: str = "") -> str:
    """Return a key figure for the top of a page. `evidence` says whether it is measured or estimated."""
    source = f"<div class=evidence>{_prose(evidence)}</div>" if evidence else ""
    return (
        f'<div class="card {tone}"><div class=label>{escape(label)}</div>'
        f"<div class=value>{escape(value)}</div><div class=detail>{escape(detail)}</div>{source}</div>"
    )


# --- Sections ---------------------------------------------------------------------------------------------------------


def _section(section: Section, drawn: Mapping[str, str]) -> str:
    table = _table(section.table) if section.table is not None and section.table.rows else ""
    sentences = "".join(f"<li>{_prose(sentence)}</li>" for sentence in section.sentences)
    notes = f"<ul>{sentences}</ul>" if sentences else ""
    picture = drawn.get(section.key, "")
    return f'<section id="{section.key}">\n<h2>{escape(section.title)}</h2>\n{picture}{table}{notes}</section>\n'


def _table(table: Table) -> str:
    heads = "".join(f"<th class={side}>{escape(t)}</th>" for t, side in zip(table.titles, table.sides, strict=True))
    rows = "".join(_row(row, table) for row in table.rows)
    return f"<div class=scroll><table>\n<thead><tr>{heads}</tr></thead>\n<tbody>\n{rows}</tbody>\n</table></div>\n"


def _row(row: TableRow, table: Table) -> str:
    """A row whose cells carry their column's title, which phones show beside them."""
    cells = "".join(
        f'<td class={side} data-of="{escape(title)}">{_cell(cell)}</td>'
        for cell, side, title in zip(row.cells, table.sides, table.titles, strict=True)
    )
    return f'<tr class="{row.tone}">{cells}</tr>\n'


def _cell(text: str) -> str:
    """A cell; verdict words are highlighted."""
    if text in ("met", "kept", "MISSED", "unknown"):
        return f'<span class="pill {text.lower()}">{text.lower()}</span>'
    return escape(text)


def _prose(text: str) -> str:
    """Escape a text, and show what it has between backticks as code."""
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(text))


def sections_with_dissent(report: Report) -> Iterator[Section]:
    """Yield a report's sections, with the table after the tiers."""
    as_notes = set(dissent_sentences(report.decisions))
    notes = tuple(note for note in report.notes if note not in as_notes)

    for section in sections(report.model_copy(update={"notes": notes})):
        yield section
        if section.key == "tiers" and as_notes:
            yield Section("dissent", "Dissent", _dissent_table(report), (_DISSENT_EXPLANATION,))


def _dissent_table(report: Report) -> Table:
    rows = []
    for voter in () if report.decisions is None else report.decisions.dissent:
        upheld = "-" if voter.upheld is None else formatting.percent(voter.upheld, 0)
        rows.append(TableRow((voter.model, str(voter.tier + 1), f"{voter.escalations:,}", voter.alone_text, upheld)))
    return Table(_DISSENT_TITLES, "lrrrr", tuple(rows))
