"""The baseline is the user's own model, the saving is broken down by source, and advice is printed only if true."""

import re
import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import coe
from coe.cost.estimate import GIVEN_MACHINE, CoreTimes
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.simulation import Simulator
from coe.project.check.cheaper_model import serve_anyway_advice
from coe.project.stages.baseline_engine import is_accelerated
from docs.recordings import copy_recording

pytestmark = pytest.mark.slow

REVIEWS = """\
models: {large: "rules:large"}
data: {file: rows.csv, text: text, classes: [happy, sad]}
machines: [aws/c7i.large]
promise: {differs: at most 2%, p99: 500 ms, load: 200/s}
timings:
  large: {core: {1: 36 ms, 4: 140 ms}}
  student-ngrams: {core: {1: 4 ms, 4: 4 ms}}
"""

POINTS = """\
models:
  small: "points:small"
  large: "points:large"
  large.float16: "points:large"
data: rows.csv
machines: [aws/c7i.large]
promise: {accuracy: within 2% of large, p99: 500 ms, load: 400/s}
timings:
  small: {core: {1: 1 ms, 4: 2 ms}}
  large: {core: {1: 40 ms, 4: 160 ms}}
  large.float16: {core: {1: 10 ms, 4: 40 ms}}
"""

POINT_MODELS = """\
from scipy.special import expit

def large(batch):
    return expit(9 * batch.sum(axis=1))

def small(batch):
    return expit(3 * batch[:, 0])
"""


@pytest.fixture(scope="module")
def checked_reviews(tmp_path_factory):
    """A reference model that a student learns without a mistake."""
    folder = tmp_path_factory.mktemp("reviews")
    words = np.random.default_rng(0).integers(60, size=(3000, 6))
    texts = [" ".join(f"w{word}" for word in row) + (" good", " awful")[n % 2] for n, row in enumerate(words)]
    pd.DataFrame({"text": texts}).to_csv(folder / "rows.csv", index=False)
    (folder / "rules.py").write_text(
        "def large(batch):\n    return ['happy' if 'good' in text else 'sad' for (text,) in batch]\n"
    )
    (folder / "coe.yaml").write_text(REVIEWS)
    coe.open(folder).check()
    return folder


@pytest.fixture
def reviews(checked_reviews, tmp_path):
    return Path(shutil.copytree(checked_reviews, tmp_path / "reviews"))


def with_line(folder, line):
    with (folder / "coe.yaml").open("a") as file:
        file.write(f"{line}\n")
    return coe.open(folder)


def test_the_headline_compares_with_the_users_model(reviews):
    check = coe.open(reviews).check()
    large_alone_usd = with_line(reviews, "cascade: [large]").check().as_dict()["usd_per_month"]

    facts = check.as_dict()
    assert facts["baseline"] == "large"
    assert facts["baseline_usd_per_month"] == pytest.approx(large_alone_usd)
    assert f"instead of ${large_alone_usd:,.0f} for large alone." in str(check).splitlines()[0]
    assert sum(facts["saved_usd_per_month_by_source"].values()) == pytest.approx(
        large_alone_usd - facts["usd_per_month"]
    )


def test_more_rows_are_not_recommended_if_they_would_save_nothing(reviews):
    assert "more_rows" not in [note.code for note in coe.open(reviews).check().notes]


def test_a_written_cascade_of_one_model_is_not_called_enough(reviews):
    headline = str(with_line(reviews, "cascade: [large]").check()).splitlines()[0]

    assert headline.startswith("One model, as coe.yaml specifies: large alone costs")


def test_a_student_is_not_offered_as_the_reference_model():
    workload = coe.Workload(rate_per_s=1, latency_s=1, reference="large", max_accuracy_loss=0.01)

    assert "within 1% of small" in serve_anyway_advice("small", workload, is_explicit=False)
    assert serve_anyway_advice("student-mlp", workload, is_explicit=False) == ""


@pytest.fixture
def points(tmp_path):
    """A variant that gives most of the saving, and a small model that adds a little."""
    x = np.random.default_rng(0).normal(size=(3000, 2)).round(4)
    pd.DataFrame({"a": x[:, 0], "b": x[:, 1], "label": (x.sum(axis=1) > 0).astype(int)}).to_csv(
        tmp_path / "rows.csv", index=False
    )
    (tmp_path / "points.py").write_text(POINT_MODELS)
    (tmp_path / "coe.yaml").write_text(POINTS)
    return tmp_path


def test_the_line_of_a_simpler_option_gives_the_quoted_price(points):
    check = coe.open(points).check()
    facts = check.as_dict()
    assert facts["tiers"] == [["small"], ["large.float16"]]
    assert facts["baseline"] == "large"
    assert facts["single_model"] == "large.float16"

    line = re.search(r"Simpler: large.float16 alone gets \d+% of the saving.* write `(.*)`", check.details())[1]
    selected = with_line(points, line).check().as_dict()

    assert selected["certified"]
    assert selected["usd_per_month"] == pytest.approx(facts["simpler_option"]["usd_per_month"])
    assert selected["simpler_option"] is None


@pytest.mark.parametrize("load_factor", [1.05, 0.2])
def test_the_report_shows_one_baseline_and_the_sources_that_matter(points, load_factor):
    project = coe.open(points)
    plan = project.plan()
    table = project.predictions()
    trial = Simulator(plan, project.profiles(), table.split("certification"))
    arrivals_s = poisson(stream(0, "a"), load_factor * plan.workload.rate_per_s, 2)
    records = trial.run(arrivals_s, with_records=True).records

    report = summarise(plan, records, table=table)

    assert report.saving_breakdown.saved_usd == pytest.approx(coe.monthly(plan).saved_usd)
    assert "Sources of the planned saving" in render_text(report)

    page = render_html(report)
    sources = re.search(r'<section id="sources">.*?</section>', page, flags=re.DOTALL)[0]
    lines = report.saving_breakdown.lines
    assert len(lines) == 5
    assert [line.source in sources for line in lines] == [abs(line.saved_usd) > 1 for line in lines]

    has_planned_load = load_factor > 1
    assert ("<svg class=waterfall" in sources) == has_planned_load
    assert (f"${report.saving_breakdown.baseline_usd:,.0f}" in page) == has_planned_load


def test_no_step_of_the_plot_saves_more_than_the_baseline_costs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    copy_recording("service")
    report = coe.open(tmp_path).report()

    page = render_html(report.model_copy(update={"summary": None}))  # which has the baseline of another load

    plot = re.search(r"<svg class=waterfall.*?</svg>", page)[0]
    bars = re.findall(r'<rect x="([-\d.]+)%" y="\d+" width="([\d.]+)%"', plot)
    left, width = np.array(bars, dtype=float).T
    amounts = re.findall(r">\$([\d,]+)( less)?", plot)
    baseline_usd, *saved_usd, plan_usd = [int(usd.replace(",", "")) * (-1 if less else 1) for usd, less in amounts]

    assert min(line.usd for line in report.saving_breakdown.lines) > 0
    assert width[0] == 100
    assert max(saved_usd) <= baseline_usd
    assert sum(saved_usd) == pytest.approx(baseline_usd - plan_usd, abs=1)
    assert (left.min(), (left + width).max()) == pytest.approx((0, 100), abs=0.02)


@pytest.mark.parametrize(
    ("options", "changes", "expected"),
    [
        pytest.param({}, {}, True, id="coe chose the engine"),
        pytest.param({"engine": "onnxruntime"}, {}, False, id="the user chose it"),
        pytest.param({}, {"network_share": 0.9}, False, id="torch was fastest"),
        pytest.param({}, {"machine": GIVEN_MACHINE}, False, id="the user gave the timings"),
    ],
)
def test_only_an_engine_that_coe_chose_counts_as_a_saving(options, changes, expected):
    member = coe.Member(name="large", runner="transformers", weights="bert", options=options)
    fields = {"seconds": {1: 0.04}, "memory_gib": 1, "load_s": 1, "uses_gpu": True, "machine": "here", "code": ""}
    times = CoreTimes(member="large", **fields | {"host_share": 0.1, "network_share": 1.7} | changes)

    assert is_accelerated(member, times) == expected
