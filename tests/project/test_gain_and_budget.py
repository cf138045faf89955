"""Projects that pay for accuracy: a required gain, a budget, and priced mistakes."""

from __future__ import annotations

import re

import numpy as np
import pytest
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline

import coe
from coe.cascade.evaluate import route
from coe.errors import CannotCertify, Infeasible, InvalidInput
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_text
from coe.opening import kind_of
from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.simulation import Simulator
from coe.project.file import Promise
from coe.project.kind import PlanOptions
from coe.types.records import Answer, Bench, BenchAnswer
from coe.types.workloads import Budget

MODELS = """
import numpy as np

def says(evidence):
    fraud = 1 / (1 + np.exp(-2 * evidence))
    return np.stack([fraud, 1 - fraud], axis=1).astype(np.float32)

def left(x): return says(0.9 * x[:, 0])
def right(x): return says(0.9 * x[:, 1])
def large(x): return says(1.2 * x[:, 2])
"""


def evidence(rows, seed=0):
    rng = np.random.default_rng(seed)
    is_fraud = rng.random(rows) < 0.4
    return np.where(is_fraud, 1, -1)[:, None] * [0.9, 0.9, 1.2] + rng.normal(size=(rows, 3)), is_fraud


def project(folder, promise, more="", small_ms=10):
    """Three models with independent errors. Together they are about 6 points more accurate than `large`."""
    lines = (
        f"{a:.4f},{b:.4f},{c:.4f},{'fraud' if f else 'none'}" for (a, b, c), f in zip(*evidence(4000), strict=True)
    )
    (folder / "rows.csv").write_text("\n".join(["a,b,c,label", *lines]))
    (folder / "three_views.py").write_text(MODELS)

    timings = {"left": small_ms, "right": small_ms, "large": 100}
    (folder / "coe.yaml").write_text(
        "models: {" + ", ".join(f'{name}: "three_views:{name}"' for name in timings) + "}\n"
        "timings: {" + ", ".join(f"{name}: {{core: {{1: {ms} ms}}}}" for name, ms in timings.items()) + "}\n"
        "data: rows.csv\nmachines: [aws/c7i.large]\nmost_tiers: 2\n"
        f"promise: {{{promise}, p99: 5 s, load: 60/s}}\n{more}"
    )
    return coe.open(folder)


def attempts(folder):
    return len(coe.read(folder / ".coe/looks.yaml").questions)


def simulate(opened, audits=None):
    """Serve each test row once in the simulator."""
    rows = opened.predictions().split("test")
    arrival_s = stream(0, "arrivals").exponential(1 / 60, len(rows)).cumsum()
    return Simulator(opened.plan(), opened.profiles(), rows, audits=audits).run(
        arrival_s, np.arange(len(rows)), with_records=True
    )


def promises_met(opened):
    """Whether each promise is met in the report on a benchmark of the simulated service, by its words."""
    rows = opened.predictions().split("test")
    records = simulate(opened).records

    def as_seen(answer):
        row = int(answer.query_id.removeprefix("q"))
        seen = {"item": str(rows.items[row]), "label": int(rows.labels[row]), "http_status": 200, "degraded": False}
        return BenchAnswer(answer=answer.answer, tier=answer.tier, due_s=answer.arrival_s, done_s=answer.done_s, **seen)

    answers = tuple(as_seen(record) for record in records if isinstance(record, Answer))
    times = {"started_s": 0.0, "ended_s": max(answer.done_s for answer in answers)}
    bench = Bench(url="http://service", data="test", rate_per_s=60.0, seed=0, answers=answers, **times)
    report = summarise(opened.plan(), records, bench=bench, table=rows)
    assert render_text(report)
    assert render_html(report)
    return {result.promised: result.kept for result in report.promises}


def promise(**keys):
    return Promise.model_validate({"p99": "1 s", "load": "1/s", **keys}).workload("large", 1.0)


@pytest.mark.parametrize(
    "accuracy",
    [
        "at least 1 point above large",
        "1% above large",
        {"above": "1 point", "of": "large"},
        {"within": -0.01},
        "within -1%",
    ],
)
def test_spellings_of_a_gain(accuracy):
    assert promise(accuracy=accuracy).max_accuracy_loss == -0.01


@pytest.mark.parametrize(
    ("text", "budget"),
    [
        ("2000 USD/month", Budget(usd=2000)),
        ("$2,000 a month", Budget(usd=2000)),
        ("0.05 USD per 1,000 queries", Budget(usd=0.05, per="1,000 queries")),
        ("$0.00005/1k", Budget(usd=0.00005, per="1,000 queries")),
    ],
)
def test_spellings_of_a_budget(text, budget):
    assert promise(budget=text).budget == budget
    assert promise(budget=str(budget)).budget == budget


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"budget": 2000}, "such as 2000 USD/month"),
        ({"budget": "0 USD/month"}, "such as 2000 USD/month"),
        ({"accuracy": {"within": "1%", "above": "1%"}}, "keep one of them"),
        ({"accuracy": "better than large"}, "at least 1 point above MODEL"),
    ],
)
def test_contradictions_are_refused(keys, message):
    with pytest.raises(ValueError, match=re.escape(message)):
        promise(**keys)


@pytest.mark.slow
def test_a_gain_that_costs_more_is_planned_and_its_audits_stay_silent(tmp_path):
    opened = project(tmp_path, "accuracy: at least 2 points above large", "monitoring: audits\n", small_ms=100)
    text = opened.check().details()

    assert re.match(r"About \$[\d,.]+ a month more \(\d+%\) for accuracy: .* for large alone\.", text)
    assert "Certified: at least 2 points higher" in text
    assert "Not monitored: accuracy" in text
    assert promises_met(opened)["at least 2.00 points above large"] is True

    audits = opened.audits().model_copy(update={"share": 0.5, "usd_per_hour": 10.0})
    figures = simulate(opened, audits).figures.audits
    assert figures.observed > 20
    assert figures.low < figures.alarm_above
    assert figures.verdict == "open"


@pytest.mark.slow
def test_tighten_is_refused_with_a_gain(tmp_path):
    opened = project(tmp_path, "accuracy: at least 2 points above large", "service: {audits: {tighten: true}}\n")
    with pytest.raises(coe.InvalidInput, match="tighten: false"):
        opened.check()


@pytest.mark.slow
def test_the_gain_that_a_refusal_proposes_is_certified(tmp_path):
    opened = project(tmp_path, "accuracy: at least 15 points above large")
    with pytest.raises(CannotCertify, match="A gain of 15 points over large is not certified"):
        opened.plan()

    (line,) = re.findall(r"write `(accuracy: at least .*?)`", opened.estimate().refusal)
    certificate = project(tmp_path, line).plan().cascade.certificate

    assert -0.07 < certificate.epsilon < -0.02
    assert attempts(tmp_path) == 1


@pytest.mark.slow
def test_a_larger_budget_buys_no_less_accuracy_and_needs_no_new_test(tmp_path):
    with pytest.raises(Infeasible) as refusal:
        project(tmp_path, "budget: 1 USD/month").plan()
    smallest = refusal.value.nearest[0].strip("`")

    accuracies = []
    for line in (smallest, "budget: 0.002 USD per 1000 queries", "budget: 5000 USD/month"):
        opened = project(tmp_path, line)
        plan, searched = opened.plan(), opened.predictions().split("calibration")
        accuracies.append((route(plan.cascade, searched).answer == searched.labels).mean())

        assert coe.monthly(plan).usd <= plan.workload.budget.monthly_usd(60 * 3600 * 730)
        assert plan.cascade.certificate.min_accuracy < plan.stats.accuracy
        assert plan.baseline.member == "large"

    assert accuracies[0] < accuracies[1] < accuracies[2]
    assert attempts(tmp_path) == 1
    assert re.search(r"Certified: at least 9.* the best within 5000 USD/month\.", str(opened.check()))

    met = promises_met(opened)
    assert met["at most 5000 USD/month"] is True
    assert [kept for words, kept in met.items() if words.startswith("wrong on at most")] == [True]

    usd = int(smallest.split()[1])
    with pytest.raises(Infeasible):
        opened.plan(what_if={"budget": f"{usd - 1} USD/month"})


@pytest.mark.slow
def test_a_budget_pays_for_the_autoscaled_month_and_sets_open_thresholds(tmp_path):
    more = "cascade: [left, large]\nservice: {scaling: {}}\n"
    project(tmp_path, "budget: 300 USD/month", more)
    file = tmp_path / "coe.yaml"
    file.write_text(file.read_text().replace("load: 60/s", "load: {mean: 40/s, peak: 120/s}"))
    plan = coe.open(tmp_path).plan()

    assert plan.cascade.members == ("left", "large")
    assert coe.monthly(plan).usd <= 300 < 730 * plan.cost.usd_per_hour_allocation


@pytest.mark.slow
def test_check_mentions_a_better_plan_and_plan_shows_the_trade_without_a_test(tmp_path):
    opened = project(tmp_path, "accuracy: within 2% of large")
    (line,) = re.findall(r"more accurate than large on the test rows.*write `(.*?)`", opened.check().details())
    table = kind_of(opened).plan(PlanOptions(has_details=True), lambda _: None).prose

    assert re.search(r"Rent against accuracy on [\d,]+ test rows", table)
    assert re.search(r"\$[\d,]+ +[+-]\d+\.\d +large +reference", table)
    assert attempts(tmp_path) == 1
    assert project(tmp_path, line).plan().cascade.certificate.epsilon < 0


@pytest.mark.slow
def test_priced_mistakes_buy_a_cascade_that_costs_more_than_the_reference_model(tmp_path):
    mistakes = "mistakes: {fraud: {none: 1 USD}, none: {fraud: 1 USD}}\nprevalence: {fraud: 40%}\n"
    plan = project(tmp_path, "accuracy: within 2% of large", mistakes, small_ms=100).plan()

    assert plan.cost.usd_per_hour_allocation > plan.baseline.cost.usd_per_hour_allocation
    assert plan.stats.accuracy > plan.baseline.accuracy + 0.04

    with pytest.raises(InvalidInput, match="cannot be combined"):
        project(tmp_path, "budget: 100 USD/month", mistakes).plan()


@pytest.mark.slow
def test_cascade_classifier_certifies_a_gain_and_saves_it(tmp_path):
    def on_column(column):
        return make_pipeline(make_column_transformer(("passthrough", [column])), LogisticRegression())

    estimators = [(name, on_column(column)) for column, name in enumerate(("left", "right", "large"))]
    model = coe.CascadeClassifier(estimators, min_gain=0.02, random_state=0).fit(*evidence(6000))
    x, y = evidence(20_000, seed=1)

    assert model.certificate_.epsilon == -0.02
    assert model.score(x, y) > model.named_estimators_["large"].score(x, y) + 0.02
    assert coe.open(model.save(tmp_path)).workload().max_accuracy_loss == -0.02

    with pytest.warns(UserWarning, match="no gain of 30 points could be certified"):
        assert model.set_params(min_gain=0.3).fit(*evidence(2000)).certificate_ is None
