"""The layout of a report: exact text and Markdown, self-contained HTML, and reproducible plots."""

from __future__ import annotations

import re
import xml.etree.ElementTree as ET
from collections.abc import Callable
from html.parser import HTMLParser
from itertools import pairwise

import numpy as np
import pytest

from coe.cost import formatting
from coe.ledger.report.findings.precision import BUCKETED
from coe.ledger.report.summarise import summarise
from coe.ledger.report.types import Report
from coe.ledger.report.views.drawing import FONT_PX, text_width_px
from coe.ledger.report.views.front_plot import front_plot
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.plots import report_plots
from coe.ledger.report.views.sections import sections
from coe.ledger.report.views.summary_text import cost_table
from coe.ledger.report.views.text import in_text, render_brief, render_text
from coe.types import Cascade, CascadeStats, Front, FrontPoint, ItemHashes, Tier
from tests.support import report_case as case

Golden = Callable[[str, str], None]


@pytest.fixture(scope="module")
def report() -> Report:
    return summarise(case.plan(), case.records(), bench=case.bench(), table=case.table())


@pytest.fixture(scope="module")
def bare() -> Report:
    """Nothing but a ledger: no client, no predictions, no baseline, no certificate."""
    return summarise(case.plan(certified=False, baseline=False), case.records())


# --- Text and Markdown ------------------------------------------------------------------------------------------------


def test_every_section_to_the_letter(report: Report, golden: Golden) -> None:
    golden("report.txt", in_text([], sections(report)))


def test_sections_of_a_bare_ledger_to_the_letter(bare: Report, golden: Golden) -> None:
    golden("report_bare.txt", in_text([], sections(bare)))


def test_the_text_fits_a_terminal(report: Report, golden: Golden) -> None:
    text = render_brief(report)
    golden("report_screen.txt", text)
    assert len(text.splitlines()) <= 26
    assert max(map(len, text.splitlines())) <= 80


def test_the_details_have_the_summary_and_every_section(report: Report) -> None:
    headline, tiers, figures, *_ = render_brief(report).split("\n\n")
    text = render_text(report)

    assert text.startswith("\n\n".join([headline, tiers, figures]))
    assert text.endswith(in_text([], sections(report)))


def test_the_summary_of_a_ledger_that_was_worked_out_by_hand(report: Report) -> None:
    summary = report.summary

    assert summary.cost.value == pytest.approx(730 * 4.68)
    assert summary.usd_per_million == pytest.approx(1300)
    assert summary.saved_usd_per_month == pytest.approx(730 * (7.56 - 4.68))
    assert (summary.escalated.value, summary.accuracy.value) == (0.3, 0.8)
    assert [cost.usd_per_month for cost in summary.costs] == pytest.approx([730 * usd for usd in case.PRICES.values()])
    assert [figure.kind for figure in summary.figures] == ["measured", "estimated", "measured", "estimated", "measured"]


def test_one_screen_hides_no_fault() -> None:
    faulty = summarise(case.plan(), case.records(), unaccounted=3, ledger_notes=["A file is damaged.", BUCKETED])
    text = " ".join(render_brief(faulty).split())

    assert set(faulty.warnings) < set(faulty.notes)
    assert "MISSED ledger" in text
    assert "3 answers or records are missing" in text
    assert "A file is damaged." in text
    assert BUCKETED not in text
    assert BUCKETED in faulty.notes


def test_many_models_on_one_node_stay_within_the_terminal(report: Report) -> None:
    models = [f"model-{number} (0.125 GPU)" for number in range(8)]
    rent = report.summary.costs[0].model_copy(update={"pays_for": ", ".join(models)})

    lines = cost_table(report.summary.model_copy(update={"costs": (rent,)}))

    assert max(map(len, lines)) <= 80
    assert " ".join(" ".join(lines).split()).endswith(rent.pays_for)


def test_a_report_of_an_earlier_release_is_shown_without_a_summary(report: Report) -> None:
    stored = Report.model_validate(report.model_dump(exclude={"summary", "warnings"}))

    for text in (render_brief(stored), render_text(stored), render_html(stored)):
        assert report.verdict[0] in text


def test_every_node_type_is_shown_with_source_and_date_of_its_price(report: Report) -> None:
    for text in (in_text([], sections(report)), render_html(report)):
        for node in report.nodes:
            assert node.date in text
            assert node.source in text


def test_printed_it_says_what_was_saved_and_which_promises_were_kept(report: Report) -> None:
    text = str(report)
    assert text.startswith(report.verdict[0])
    assert "met: every query is answered; 10 of 10" in text


def test_the_report_survives_json(report: Report) -> None:
    assert Report.model_validate_json(report.model_dump_json()) == report


# --- Numbers ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (0, "$0.00"),
        (3.6, "$3.60"),
        (1234.567, "$1,234.57"),
        (0.000146, "$0.000146"),
        (-0.5, "-$0.500"),
        (None, "unknown"),
    ],
)
def test_dollars_have_three_digits_and_at_least_cents(value: float | None, shown: str) -> None:
    assert formatting.usd(value) == shown


def test_dollars_of_a_column_share_their_decimals() -> None:
    assert formatting.usd_column([0.0003, 0.004, 0.013, None]) == ["$0.000300", "$0.004000", "$0.013000", "unknown"]
    assert formatting.usd_column([5.0, 0.00000001]) == ["$5.00000", "<$0.00001"]


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (1.2, "1.20 s"),
        (0.2137, "214 ms"),
        (0.0025, "2.50 ms"),
        (0.00015, "150 µs"),
        (0.9999, "1.00 s"),
        (0, "0 s"),
        (75, "75.0 s"),
    ],
)
def test_durations_have_three_digits_in_a_fitting_unit(value: float, shown: str) -> None:
    assert formatting.seconds(value) == shown


def test_a_window_over_midnight_names_both_days() -> None:
    assert formatting.span(86_390, 86_410) == "1970-01-01 23:59:50 to 1970-01-02 00:00:10 UTC"


# --- HTML -------------------------------------------------------------------------------------------------------------


class Page(HTMLParser):
    """Collects ids, text and addresses, and checks that tags close in the order in which they opened."""

    VOID = frozenset({"meta", "br", "link", "img", "hr", "input"})

    def __init__(self, html: str) -> None:
        super().__init__()
        self.open: list[str] = []
        self.ids: list[str] = []
        self.text = ""
        self.addresses: list[str] = []
        self.tags: set[str] = set()
        self.feed(html)
        self.close()
        assert self.open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.add(tag)
        self.note(attrs)
        if tag not in self.VOID:
            self.open.append(tag)

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.add(tag)
        self.note(attrs)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data

    def note(self, attrs: list[tuple[str, str | None]]) -> None:
        self.ids += [value for name, value in attrs if name == "id" and value]
        self.addresses += [
            value or "" for name, value in attrs if name in ("src", "href", "xlink:href", "action", "data")
        ]


def test_html_is_well_formed_and_says_the_verdict(report: Report) -> None:
    page = Page(render_html(report))
    assert len(page.ids) == len(set(page.ids))
    for sentence in report.verdict:
        assert sentence in page.text
    for line in report.usage_lines:
        assert line.name in page.text
    assert "missed" in page.text


def test_html_ends_the_line_after_a_verdict_that_ends_with_a_command(report: Report) -> None:
    updated = report.model_copy(update={"verdict": (*report.verdict, "For earlier costs: coe report --all")})

    assert "coe report --all<br>" in render_html(updated)


def test_html_asks_nobody_for_anything(report: Report) -> None:
    html = render_html(report)
    page = Page(html)
    assert all(address.startswith("#") for address in page.addresses)
    assert not page.tags & {"script", "link", "iframe", "object", "embed", "img"}
    assert not re.search(r"@import|url\((?!#)", html)
    outside = set(re.findall(r"https?://[^\s\"'<>]+", html))
    assert outside <= {"http://www.w3.org/2000/svg"}  # the name of SVG, which no browser fetches


def test_html_escapes_names(report: Report) -> None:
    evil = report.model_copy(update={"notes": ("<script>alert('x')</script>",)})
    page = Page(render_html(evil))
    assert "script" not in page.tags
    assert "<script>alert('x')</script>" in page.text


def test_html_without_labels_and_baseline(bare: Report) -> None:
    page = Page(render_html(bare))
    assert "No single model meets the requirements" in page.text


# --- Plots ------------------------------------------------------------------------------------------------------------


def bars(plot: str) -> list[tuple[str, list[float]]]:
    """Each row of a plot: its text, and the width of its parts in percent."""
    rows = re.findall(r"<div class=bar>(.*?)</div>", plot)
    return [(re.sub("<[^>]+>", " ", row), [float(w) for w in re.findall(r"width:([\d.]+)%", row)]) for row in rows]


def test_bars_are_as_long_as_their_dollars(report: Report) -> None:
    plots = report_plots(report)
    (ours, parts), (alone, whole) = bars(plots["savings"])
    assert "$1,300.00" in ours
    assert "$2,100.00" in alone
    assert sum(parts) / sum(whole) == pytest.approx(1.3 / 2.1, rel=1e-3)
    dearest = max(node.usd for node in report.nodes)
    lengths = [100 * node.usd / dearest for node in report.nodes]
    assert [sum(parts) for _, parts in bars(plots["bill"])] == pytest.approx(lengths, abs=0.1)


def test_what_the_tiers_answer_is_everything(report: Report) -> None:
    first, last = bars(report_plots(report)["tiers"])
    assert first[1] == pytest.approx([70.0, 30.0], abs=0.01)
    assert last[1] == pytest.approx([30.0], abs=0.01)


def test_plots_without_data_are_left_out(report: Report, bare: Report) -> None:
    assert set(report_plots(report)) == {"savings", "bill", "tiers", "members", "accuracy", "latency"}
    assert set(report_plots(bare)) == {"savings", "bill", "tiers", "members", "latency"}


def three_point_front(chosen_usd: float) -> Front:
    first, last = Tier(members=("small", "other"), quorum=2), Tier(members=("large",))

    def point(cascade: Cascade, usd: float, accuracy: float) -> FrontPoint:
        stats = CascadeStats(
            items=100,
            accuracy=accuracy,
            accuracy_low=accuracy - 0.02,
            accuracy_high=min(1.0, accuracy + 0.02),
            reach=(1.0,),
            accepted=(1.0,),
            accuracy_accepted=(accuracy,),
            calls={},
        )
        return FrontPoint(cascade=cascade, stats=stats, cost_per_1k=usd)

    small, large = (Cascade(tiers=(Tier(members=(m,)),)) for m in ("small", "large"))
    chosen = point(Cascade(tiers=(first, last)), chosen_usd, 0.955)
    singles = (point(small, 0.02, 0.88), point(large, 0.5, 0.96))
    return Front(
        reference="large",
        epsilon=0.02,
        delta=0.05,
        split="calibration",
        items=100,
        method="exhaustive",
        evaluated=3,
        unit_cost={"small": 0.00002, "large": 0.0005},
        cost_source="a price list for tests (2026-11-01)",
        points=(singles[0], chosen, singles[1]),
        singles=singles,
        candidates=(chosen,),
        chosen=chosen,
        verdict="",
        chosen_on=ItemHashes.of(np.arange(100, dtype=np.uint64), "id"),
    )


def test_the_front_stands_alone() -> None:
    front = three_point_front(chosen_usd=0.1)
    svg = front_plot(front)
    root = ET.fromstring(svg)
    assert root.tag.endswith("svg")
    assert {"width", "height", "viewBox"} <= set(root.attrib)
    assert "prefers-color-scheme:dark" in svg
    for word in ("small + other, then large", "chosen", "$0.05", "a price list for tests (2026-11-01)"):
        assert word in svg
    assert front_plot(front) == svg


@pytest.mark.parametrize("chosen_usd", [0.025, 0.1, 0.3, 0.45])
def test_the_name_of_the_chosen_cascade_does_not_cross_the_front(chosen_usd):
    root = ET.fromstring(front_plot(three_point_front(chosen_usd)))
    (label,) = root.findall("*[@font-weight='bold']")
    (line,) = root.findall("*[@class='stroke-tier1']")
    corners = [tuple(map(float, corner.split(","))) for corner in line.get("points").split()]

    width = text_width_px(label.text)
    left = float(label.get("x")) - (width if label.get("text-anchor") == "end" else 0)
    baseline = float(label.get("y"))

    for (x1, y1), (x2, y2) in pairwise(corners):
        is_beside = x2 < left or x1 > left + width
        is_above_or_below = y1 < baseline - FONT_PX or y2 > baseline
        assert is_beside or is_above_or_below
