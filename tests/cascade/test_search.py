"""The search, compared with brute-force enumeration. `test_cascade_oracles.py` covers all gates of two tiers."""

from __future__ import annotations

import itertools
from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.evaluate import evaluate, route, validate_cascade
from coe.cascade.search import search
from coe.cascade.space import Space
from coe.cost.calls import CallCosts, constant
from coe.errors import InvalidInput
from coe.types import ABSTAINED, Cascade, Claim, Tier
from coe.types.tables import PredictionTable
from tests.support import factories

COST = {"small": 0.1, "middle": 0.16, "other": 0.12, "large": 2.0}
PRICES = constant(COST, "usd", "prices of a test")
PLAIN = Space(last_members=1, carry=(False,))
EPSILON, DELTA = 0.06, 0.1


def _scores(outputs: object) -> np.ndarray:
    from coe.cascade.rules import score

    return score(outputs).score  # type: ignore[arg-type]


def cost_of(cascade: Cascade, table: PredictionTable) -> float:
    """Return the dollars per 1,000 queries, summed item by item."""
    tier = route(cascade, table).tier
    return float(1000 * np.mean([sum(COST[m] for t in cascade.tiers[: last + 1] for m in t.members) for last in tier]))


@pytest.mark.slow
def test_models_without_probabilities_are_searched_by_vote() -> None:
    front = search(factories.table(probs=False), PRICES, "large", EPSILON, DELTA, PLAIN, claim="loss")
    assert all(t.rule == "vote" for p in front.points for t in p.cascade.tiers)
    assert front.evaluated > 10


@pytest.mark.slow
def test_reference_is_chosen_if_small_models_cost_almost_as_much() -> None:
    expensive = {**COST, "small": 1.9, "middle": 1.9, "other": 1.9}
    front = search(factories.table(n=2000), constant(expensive), "large", 0.03, DELTA, PLAIN, claim="loss")
    assert front.chosen.cascade.in_words == "large"
    assert front.verdict.startswith("No cascade cheaper than large ($2,000.00 per 1,000 queries)")


@pytest.mark.slow
def test_explanation_states_both_costs() -> None:
    front = search(factories.table(n=4000), COST, "large", 0.03, DELTA, PLAIN, claim="loss")
    assert front.chosen.cost_per_1k < 2000
    assert f"${front.chosen.cost_per_1k:.2f} per 1,000 queries instead of $2,000.00 for large alone" in front.explain()


@pytest.mark.slow
def test_reference_is_chosen_if_the_sample_is_too_small() -> None:
    front = search(factories.table(n=80), PRICES, "large", 0.01, 0.05, PLAIN, claim="loss")
    assert front.chosen == front.alone
    assert front.explain().startswith("No cascade cheaper than large")


@pytest.mark.slow
@pytest.mark.parametrize("claim", ["excess", "loss", "disagreement"])
def test_candidates_are_in_descending_order_of_cost(claim: Claim) -> None:
    front = search(factories.table(n=4000, seed=2), COST, "large", 0.03, claim=claim)
    costs = [front.alone.cost_per_1k, *(p.cost_per_1k for p in front.candidates)]
    assert len(costs) > 3
    assert costs == sorted(set(costs), reverse=True)
    assert front.chosen in front.candidates


@pytest.mark.slow
def test_disagreement_equals_loss_with_the_reference_as_labels() -> None:
    table = factories.table(n=2000, seed=5)
    reference = table.answers[:, table.members.index("large")]
    right = search(replace(table, labels=reference), PRICES, "large", 0.05, space=PLAIN, claim="loss")
    for labels in (table.labels, np.zeros_like(reference)):
        front = search(replace(table, labels=labels.copy()), PRICES, "large", 0.05, space=PLAIN, claim="disagreement")
        assert front.chosen.cost_per_1k == pytest.approx(right.chosen.cost_per_1k)


def test_cheap_accurate_model_is_chosen_alone() -> None:
    table = factories.table(n=8000, accuracy={"small": 0.95, "middle": 0.8, "other": 0.8, "large": 0.95})
    front = search(table, COST, "large", 0.03)
    assert front.chosen.cascade.members == ("small",)


def test_model_without_a_cost_is_rejected() -> None:
    with pytest.raises(InvalidInput, match="no cost is known for other"):
        search(factories.table(), constant({k: v for k, v in COST.items() if k != "other"}), "large", 0.03, 0.05)


def test_progress_is_reported_for_every_first_tier() -> None:
    seen: list[tuple[int, int]] = []
    search(factories.table(), PRICES, "large", EPSILON, DELTA, progress=lambda done, total: seen.append((done, total)))
    assert [done for done, _ in seen] == list(range(seen[0][1] + 1))


def all_three_tier_cascades(sample: PredictionTable) -> list[Cascade]:
    """Return all three-tier cascades of single models, with and without carried votes, enumerated by plain loops."""
    cascades = []
    for first, middle, last in itertools.permutations(sample.members, 3):
        for one, two in itertools.product(*(sorted(set(_scores(sample.outputs((m,))))) for m in (first, middle))):
            gates = [Tier(members=(m,), rule="score", threshold=min(1.0, t)) for m, t in ((first, one), (middle, two))]
            cascades += [Cascade(tiers=(*gates, Tier(members=(last,), rule="score", carry=c))) for c in (0, 1)]
    return cascades


@pytest.mark.slow
def test_three_tier_front_matches_brute_force_if_the_grid_has_every_gate() -> None:
    table = factories.table(n=40, seed=3, members=("small", "middle", "large"))  # 10 items: fewer gates than the grid
    sample = table.split("calibration")
    space = Space(first_members=1, last_members=1, tiers=3, rules=("score",))
    front = search(table, PRICES, "large", 0.3, DELTA, space)
    everything = [(cost_of(c, sample), evaluate(c, sample).accuracy) for c in all_three_tier_cascades(sample)]
    for cost, accuracy in everything:
        assert any(p.cost_per_1k <= cost + 1e-9 and p.stats.accuracy >= accuracy - 1e-12 for p in front.points)
    assert "three tiers" in front.method


def test_three_tier_vote_gates_can_all_escalate() -> None:
    members = ("a", "b", "c", "d", "e", "large")
    table = factories.table(n=2000, members=members, classes=2, probs=False, missing=0.1)
    table = replace(table, answers=np.where(np.array(members) == "large", table.labels[:, None], table.answers))
    front = search(table, dict.fromkeys(members, 1) | {"large": 99}, "large", 0.05, space=Space(tiers=3))
    assert max(len(point.cascade.tiers) for point in front.points) == 3
    for point in front.points:
        validate_cascade(point.cascade, table)


def test_method_reports_too_few_models_for_three_tiers() -> None:
    front = search(factories.table(probs=False), PRICES, "large", EPSILON, space=Space(tiers=3))
    assert front.method.endswith("three tiers: none")


@pytest.mark.slow
@pytest.mark.parametrize("probs", [True, False], ids=["probabilities", "answers"])
def test_front_matches_brute_force_with_carried_votes_and_staged_dispatch(probs: bool) -> None:
    table = factories.table(n=160, seed=5, probs=probs)
    sample = table.split("calibration")
    space = Space(first_members=2, last_members=2, dispatch=("parallel", "staged"))
    front = search(table, PRICES, "large", EPSILON, DELTA, space)
    rules = ("vote", "score") if probs else ("vote",)
    right = (sample.answers == sample.labels[:, None]).mean(axis=0)
    ranked = sorted(sample.members, key=lambda m: -right[sample.members.index(m)])
    tried = [Cascade(tiers=(Tier(members=(m,)),)) for m in ranked]
    for size, rule, dispatch in itertools.product((1, 2), rules, ("parallel", "staged")):
        for first in itertools.combinations(ranked, size):
            bars = [2.0] if rule == "vote" else sorted(set(_scores(sample.outputs(first))))
            if rule == "vote" and size == 1:
                continue
            for bar, width in itertools.product(bars, (1, 2)):
                gate = {"quorum": 2} if rule == "vote" else {"threshold": min(1.0, bar)}
                head = Tier.model_validate({"members": first, "rule": rule, "dispatch": dispatch} | gate)
                for last in itertools.combinations([m for m in ranked if m not in first], width):
                    for carry in (0,) if dispatch == "staged" else (0, 1):
                        tried.append(Cascade(tiers=(head, Tier(members=last, rule=rules[-1], carry=carry))))
    for cascade in tried:
        stats = evaluate(cascade, sample)
        cost = 1000 * sum(COST[m] * calls for m, calls in stats.calls.items())
        assert any(p.cost_per_1k <= cost + 1e-9 and p.stats.accuracy >= stats.accuracy - 1e-12 for p in front.points), (
            cascade,
            cost,
            stats.accuracy,
        )


def test_per_item_costs_are_charged_by_item() -> None:
    table = factories.table(n=400, seed=8)
    rng = np.random.default_rng(1)
    per_call = rng.gamma(2.0, [COST[m] / 2 for m in table.members], size=(400, 4))
    front = search(table, CallCosts(table.members, per_call), "large", 0.1, DELTA)
    sample = table.split("calibration")
    sample_cost = per_call[table.splits == "calibration"]
    for point in front.points:
        asked = route(point.cascade, sample).asked
        columns = [table.members.index(m) for m in point.cascade.members]
        assert point.cost_per_1k == pytest.approx(1000 * (sample_cost[:, columns] * asked).sum(axis=1).mean())


def test_oracle_cost_is_below_the_most_accurate_cascade() -> None:
    front = search(factories.table(n=800), PRICES, "large", 0.1, DELTA)
    best = max(front.points, key=lambda p: p.stats.accuracy)
    assert 0 < front.oracle_cost_per_1k < best.cost_per_1k


def test_label_only_models_are_combined_by_default() -> None:
    members = {f"small-{n}": 0.84 + 0.01 * n for n in range(5)} | {"large": 0.95}
    table = factories.table(n=8000, members=tuple(members), accuracy=members, probs=False)
    chosen = search(table, dict.fromkeys(members, 0.0001) | {"large": 0.01}, "large", 0.02).chosen.cascade
    assert len(chosen.tiers[0].members) >= 2
    assert chosen.tiers[0].rule == "vote"


def test_binary_majority_is_a_gate_if_models_abstain() -> None:
    table = factories.table(n=2000, classes=2, probs=False)
    answers = table.answers.copy()
    answers[:, :3][table.answers[:, :3] != table.labels[:, None]] = ABSTAINED  # small models know what they do not know
    front = search(replace(table, answers=answers), PRICES, "large", 0.03, space=PLAIN)
    assert any(point.cascade.tiers[0].quorum == 2 < len(point.cascade.tiers[0].members) for point in front.points)
