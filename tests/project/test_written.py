"""The keys `cascade`, `escalate_on` and `placement`, and the verdict where one model is cheaper."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

import coe
from coe.cascade.evaluate import route
from coe.cli.main import run
from coe.deploy.up.up import up
from coe.errors import CannotCertify, Infeasible, InvalidInput
from coe.project.keys.placement_key import plan_as_yaml

pytestmark = pytest.mark.slow

MODELS = """
import numpy as np

def _model(noise, seed):
    def predict(rows):
        score = 3 * (rows[:, 0] + noise * rows[:, seed])
        second = 1 / (1 + np.exp(-score))
        return np.stack([1 - second, second], axis=1).astype(np.float32)
    return predict

a, b, c, large = _model(0.25, 1), _model(0.25, 2), _model(0.25, 3), _model(0.0, 1)
"""
RULES = """
from coe.cascade.rules import score

def doubled(outputs):
    found = score(outputs)
    return type(found)(found.answer, 2 * found.score, found.certain)
"""
SMALL = {"core": {1: "0.5 ms", 16: "1 ms"}, "T4": {1: "1 ms", 16: "2 ms"}, "L4": {1: "1 ms", 16: "2 ms"}}
FILE = {
    "name": "written",
    "models": {name: f"written_models:{name}" for name in ("a", "b", "c", "large")},
    "data": "rows.csv",
    "machines": ["aws/g4dn.xlarge", "aws/g6.xlarge"],
    "timings": {
        **dict.fromkeys("abc", SMALL),
        "large": {"core": {1: "1 s"}, "T4": {1: "25 ms", 16: "160 ms"}, "L4": {1: "10 ms", 16: "64 ms"}},
    },
    "promise": {"accuracy": "within 3% of large", "p99": "500 ms", "load": "400/s"},
}
AGREE = [{"ask": ["a", "b", "c"], "answer_if": "all agree"}, "large"]
USD_PER_MONTH = {"g4dn.xlarge": 730 * 0.526, "g6.xlarge": 730 * 0.8048, "c6a.large": 730 * 0.0765}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    rows = np.random.default_rng(0).normal(size=(2400, 4)).round(3)
    lines = [",".join([*map(str, row), "yes" if row[0] > 0 else "no"]) for row in rows]
    (tmp_path / "rows.csv").write_text("\n".join(["w,x,y,z,label", *lines]))
    (tmp_path / "written_models.py").write_text(MODELS)
    (tmp_path / "written_rules.py").write_text(RULES)
    return tmp_path


def project(folder: Path, more: str = "", **keys: Any) -> coe.Project:
    promise = FILE["promise"] | keys.pop("promise", {})
    (folder / "coe.yaml").write_text(yaml.safe_dump(FILE | {"promise": promise} | keys, sort_keys=False) + more)
    return coe.open(folder)


def test_explicit_cascade_is_certified_and_planned_unchanged(folder: Path) -> None:
    found = project(folder, cascade=AGREE)
    plan, held_out = found.plan(), found.predictions().split("certification")
    assert plan.cascade.tiers == (coe.Tier(members=("a", "b", "c"), quorum=3), coe.Tier(members=("large",)))
    a, b, c, large = held_out.answers.T
    by_hand = np.where((a == b) & (b == c), a, large)
    assert plan.cascade.certificate.losses == ((by_hand != held_out.labels) & (large == held_out.labels)).sum() > 0
    assert "if all agree" in str(found.check())


@pytest.mark.parametrize(
    ("first", "gate"),
    [
        ({"ask": "a", "answer_if": "confidence >= 0.85"}, ("score", None, 0.85)),
        ({"ask": "a", "answer_if": "margin ≥ 70%"}, ("margin", None, 0.7)),
        ({"ask": ["a", "b"], "answer_if": "2 of 2 agree and confidence >= 0.8"}, ("both", 2, 0.8)),
        ({"ask": ["a", "b"], "answer_if": "pool:0.6,0.3 >= 0.8"}, ("pool:0.6,0.3", None, 0.8)),
        ({"ask": "a", "answer_if": "written_rules:doubled >= 1.7"}, ("written_rules:doubled", None, 1.7)),
        ({"ask": ["a", "b", "c"], "answer_if": "agree", "dispatch": "staged"}, ("vote", 3, None)),
    ],
)
def test_every_form_of_answer_if_is_parsed_and_printed(folder: Path, first: dict, gate: tuple) -> None:
    from coe.project.keys.cascade_key import cascade_entries

    (cascade,) = project(folder, cascade=[first, "large"]).cascades()
    assert (cascade.tiers[0].rule, cascade.tiers[0].quorum, cascade.tiers[0].threshold) == gate
    assert project(folder, cascade=cascade_entries(cascade)).cascades()[0].tiers == cascade.tiers


def test_omitted_threshold_is_searched(folder: Path) -> None:
    found = project(folder, cascade=["a", "large"])
    cheapest, *_, safest = found.cascades()
    assert {cascade.members for cascade in found.cascades()} == {("a", "large")}
    assert cheapest.tiers[0].threshold < safest.tiers[0].threshold
    assert cheapest.certificate.upper_bound <= 0.03


def test_escalate_on_restricts_the_search_to_agreement(folder: Path) -> None:
    def rules(found: coe.Project) -> set[str]:
        return {tier.rule for cascade in found.cascades() for tier in cascade.tiers[:-1]}

    assert rules(project(folder, escalate_on="disagreement")) == {"vote"}
    assert rules(project(folder)) - {"vote"}


def test_a_cascade_that_misses_the_guarantee_gets_its_bound_and_is_not_served(folder: Path, capsys) -> None:
    found = project(folder, cascade=["a"])
    held_out = found.predictions().split("certification")
    lost = 100 * (held_out.answers[:, 0] != held_out.labels).mean()
    assert run(["check", str(folder)]) == CannotCertify.exit_code
    text = " ".join(capsys.readouterr().out.split())
    assert "a month" in text
    assert lost < float(re.search(r"at most ([\d.]+) points lower with 95% confidence", text)[1]) < lost + 2.5
    with pytest.raises(CannotCertify, match="a is not certified"):
        up(found, local=True)
    remedy = re.search(r"Write `accuracy: (.*?)`", text)[1]
    assert float(re.search(r"at most ([\d.]+) points", text)[1]) <= float(re.search(r"[\d.]+", remedy)[0])
    assert project(folder, cascade=["a"], promise={"accuracy": remedy}).plan().cascade.certificate is not None


def test_a_missed_recall_guarantee_is_named(folder: Path) -> None:
    promise = {"accuracy": "within 20% of large", "each_class": {"yes": "within 2 points"}}
    refusal = project(folder, cascade=["a"], promise=promise).check().refusal
    assert "Its recall of class 'yes'" in refusal
    assert "Write `accuracy" not in refusal, "no loss of accuracy would help"
    assert "and the guarantee allows 20 points" in refusal


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"cascade": [{"ask": "a", "answer_if": "all agree"}, "large"]}, r"cascade\[0\]: one model cannot disagree"),
        ({"cascade": [{"ask": ["a", "b"], "answer_if": "3 agree"}, "large"]}, "quorum 3 exceeds the tier's 2"),
        ({"cascade": [{"ask": ["a", "b", "c"], "answer_if": "2 agree"}, "large"]}, "always accepts with 2 classes"),
        ({"cascade": [{"ask": "a", "answer_if": "confidence > 0.9"}, "large"]}, "must be written like 'all agree'"),
        ({"cascade": [{"ask": "a", "answer_if": "confidence >= 90"}, "large"]}, r"threshold must be in \(0, 1\]"),
        ({"cascade": [{"ask": "a", "answer_if": "sure"}, "large"]}, "is not a known rule"),
        ({"cascade": ["a", {"ask": "large", "answer_if": "confidence"}]}, r"cascade\[1\]: is the last tier"),
        ({"cascade": ["a", ["a", "large"]]}, "'a' appears twice"),
        ({"cascade": ["a", "lagre"]}, "did you mean 'large'"),
        ({"placement": {"lagre": "T4"}}, "did you mean 'large'"),
        ({"placement": {"a": "A10G"}}, "add an instance type to `machines`, such as aws/g5.xlarge"),
        ({"placement": {"a": {"share": 1.3}}}, "must be a fraction of one GPU, from 0.0001 to 1"),
        ({"placement": {"a": {"share": 0}}}, "must be a fraction of one GPU"),
        ({"placement": {"a": {"share": 0.3, "device": "CPU"}}}, "must be one of 1, 0.5, 0.25, 0.125"),
        ({"placement": {"a": {"machine": "T4", "share": "1/20"}}}, "needs 1.5 GiB of main memory per replica"),
        ({"placement": {"a": {"nodes": 2}}}, "needs one instance type"),
        ({"placement": {"a": {"batch_size": 1000}}}, "must be at most"),
        ({"placement": {"a": [{"machine": "T4"}, {"machine": "aws/g4dn.xlarge"}]}}, "names g4dn.xlarge twice"),
        ({"placement": {"a": "T4"}, "timings": {"a": {"core": {1: "1 ms"}}}}, "runs only on CPUs"),
    ],
)
def test_invalid_keys_are_reported(folder: Path, keys: dict, words: str) -> None:
    with pytest.raises(InvalidInput, match=words):
        project(folder, **({"cascade": AGREE} | keys)).plan()


def test_explicit_placement_is_priced_beside_the_cheapest(folder: Path) -> None:
    placement = {"a": "t4", "b": ["T4", "aws/g5.xlarge"], "large": {"machine": "aws/g6.xlarge", "replicas": 2}}
    check = project(folder, cascade=AGREE, placement=placement).check()
    where = {p.member: (p.node_type, p.replicas, p.share) for p in check.plan.placements}
    assert where["a"][0] == where["b"][0] == "g4dn.xlarge"
    assert where["large"] == ("g6.xlarge", 2, 1.0)
    usd = USD_PER_MONTH["g4dn.xlarge"] + 2 * USD_PER_MONTH["g6.xlarge"]
    assert check.as_dict()["usd_per_month"] == pytest.approx(usd)
    assert "meets its latency SLO" in check.plan.simulated
    least = coe.monthly(project(folder, cascade=AGREE).plan()).usd
    assert check.placement().startswith(f"Your placement: ${usd:,.0f} a month. Cheapest: ${least:,.0f}, with ")


def test_single_pinned_model_prices_the_current_deployment(folder: Path) -> None:
    """Two L4 are 80% busy at this load: more than the planner would choose, and still within the SLO."""
    keys = {"models": {"large": "written_models:large"}, "timings": {"large": FILE["timings"]["large"]}}
    check = project(
        folder, **keys, cascade="large", placement={"large": {"machine": "aws/g6.xlarge", "nodes": 2}}
    ).check()
    assert check.as_dict()["machines"] == {"g6.xlarge": 2}
    assert check.plan.placements[0].utilisation == pytest.approx(0.8)
    assert "add models" not in str(check)


def test_placement_that_misses_the_slo_is_priced_and_rejected(folder: Path) -> None:
    found = project(folder, cascade=["large"], placement={"large": {"machine": "T4", "replicas": 1}})
    with pytest.raises(Infeasible, match=r"(?s)your placement, which costs at least \$384 a month.*no `placement`: \$"):
        found.plan()


@pytest.mark.parametrize("keys", [{}, {"escalate_on": "disagreement"}])
def test_the_printed_plan_gives_the_same_plan_without_another_test(folder: Path, keys: dict) -> None:
    chosen = project(folder, **keys).plan()
    looks = (folder / ".coe/looks.yaml").read_text()
    pasted = project(folder, plan_as_yaml(chosen), **keys)
    assert (pasted.plan().cascade, pasted.plan().nodes) == (chosen.cascade, chosen.nodes)
    assert plan_as_yaml(pasted.plan()) == plan_as_yaml(chosen)
    assert (folder / ".coe/looks.yaml").read_text() == looks
    for name in ("looks.yaml", "front.json", "plan.yaml"):  # as in a fresh clone
        (folder / ".coe" / name).unlink()
    table = pasted.predictions()
    assert (route(coe.open(folder).plan().cascade, table).answer == route(chosen.cascade, table).answer).all()


def test_cheaper_single_model_is_offered_as_a_choice(folder: Path, capsys) -> None:
    """The reference is too slow to serve alone, and `a` is accurate enough on the sample but not certified."""
    slow = {"core": {1: "1 s"}, "T4": {1: "600 ms"}, "L4": {1: "600 ms"}}
    keys = {
        "timings": FILE["timings"] | {"large": slow},
        "promise": {"accuracy": "within 8.5% of large", "load": "20/s"},
    }
    keys["promise"] |= {"p99": None, "p50": "300 ms"}
    check = project(folder, cascade=AGREE, **keys).check()
    text, name = " ".join(str(check).split()), check.plan.baseline.member
    assert text.startswith("One model is cheaper")
    assert f"{name} alone (uncertified)" in text
    assert re.search(
        r"is not certified\. .* accuracy is 9\d\.\d% \(large: 100\.0%\), and its recall of class '\w+' \d+%", text
    )
    assert "The reference, large, has no price, because no plan for it satisfies the latency promise" in text
    assert run(["check", str(folder)]) == 0
    assert "next: choose in coe.yaml" in capsys.readouterr().err
    accuracy, cascade = re.search(r"write `accuracy: (.*?)` and `cascade: \[(.*?)\]`", text).groups()
    keys["promise"]["accuracy"] = accuracy
    assert project(folder, cascade=[cascade], **keys).plan().cascade.members == (name,)


def test_combine_sets_the_rule_of_the_last_tier_and_survives_printing(folder, capsys):
    cascade = [{"ask": ["a", "b"], "answer_if": "all agree"}, {"ask": ["c", "large"], "combine": "vote", "carry": 1}]
    project(folder, cascade=cascade, promise={"accuracy": "within 8% of large"})

    assert run(["plan", str(folder), "--yaml"]) == 0

    assert yaml.safe_load(capsys.readouterr().out)["cascade"] == cascade
    assert coe.open(folder).plan().cascade.tiers[-1].rule == "vote"


def test_p95_sets_the_quantile_of_the_latency_slo(folder):
    promise = {"accuracy": "within 3% of large", "p95": "300 ms", "load": "400/s"}
    (folder / "coe.yaml").write_text(yaml.safe_dump(FILE | {"promise": promise, "cascade": AGREE}))

    workload = coe.open(folder).plan().workload

    assert (workload.latency_quantile, workload.latency_s) == (0.95, 0.3)


def test_each_region_is_explained_and_their_costs_add_up(folder, capsys):
    machines = ["aws/g6.xlarge", {"aws/g6.xlarge": {"usd_per_hour": 2, "region": "eu-central-1"}}]
    project(folder, cascade=AGREE, machines=machines)
    command = ["plan", str(folder), "--regions", "us-east-1=50%,eu-central-1=50%"]

    assert run([*command, "--json"]) == 0
    plans = json.loads(capsys.readouterr().out)
    assert run(command) == 0
    text = capsys.readouterr().out

    total_usd = sum(730 * plan["cost"]["usd_per_hour_allocation"] for plan in plans.values())
    assert text.startswith(f"${total_usd:,.0f} a month")
    assert re.findall(r"^([a-z]+-[a-z]+-1): ", text, re.MULTILINE) == ["us-east-1", "eu-central-1"]
