"""A contract test for deferral rules. Run it on a custom rule before you serve with it.

from coe.cascade.contract import check_rule
check_rule(my_package.rules.entropy)
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from coe.cascade.rules import Rule, Scored
from coe.types import ABSTAINED, MISSING_VOTE
from coe.types.tables import Outputs

ROUNDS = 60
_COMPLETIONS = 12
_TEXTS = ("the white house", "a white house", "white houses", "Paris, France", "France")


def check_rule(rule: Rule, seed: int = 0) -> None:
    """Test a deferral rule against the rule contract, on random inputs.

    The contract has these clauses:

    - The result has the right shapes and types.
    - An item gets the same result alone as in a batch.
    - The input is not modified.
    - The answer is a class that some model voted for.
    - Filling in a missing vote never lowers the score, raises it above `highest`, or changes an answer marked as
      certain.

    Args:
        rule: A function from a tier's `Outputs` to a `Scored`.
        seed: The seed for the random inputs.

    Raises:
        AssertionError: If the rule violates a clause. The message names the clause.
    """
    rng = np.random.default_rng(seed)
    for _ in range(ROUNDS):
        outputs = _random_outputs(rng)
        kept = outputs.answers.copy()
        scored = rule(outputs)
        assert (outputs.answers == kept).all(), "the rule must not change its input"
        _check_shapes(scored, len(kept))
        _check_items_alone(rule, outputs, scored)
        for i, row in enumerate(kept):
            voted = {a for a in row.tolist() if a >= 0}
            allowed = voted or {MISSING_VOTE if MISSING_VOTE in row else ABSTAINED}
            assert int(scored.answer[i]) in allowed, f"the answer must be one that a model gave, {sorted(allowed)}"
        _check_missing_votes(rule, outputs, scored, rng)


def _random_outputs(rng: np.random.Generator) -> Outputs:
    items, members, classes = int(rng.integers(1, 9)), int(rng.integers(1, 5)), int(rng.integers(2, 5))
    probs = rng.dirichlet(np.full(classes, 0.5), size=(items, members)).astype(np.float32)
    answers = probs.argmax(axis=2).astype(np.int64)
    answers[rng.random(answers.shape) < 0.1] = ABSTAINED
    answers[rng.random(answers.shape) < 0.2] = MISSING_VOTE
    return Outputs(answers, probs, texts=_TEXTS[:classes])


def _check_shapes(scored: Scored, items: int) -> None:
    for name, array in (("answer", scored.answer), ("score", scored.score), ("certain", scored.certain)):
        assert array.shape == (items,), f"{name} must have shape ({items},), got {array.shape}"
    assert scored.certain.dtype == np.bool_, "certain must be boolean"
    assert not np.isnan(scored.score).any(), "a score must not be NaN"


def _check_items_alone(rule: Rule, outputs: Outputs, scored: Scored) -> None:
    assert outputs.probs is not None
    for i in range(len(outputs.answers)):
        alone = rule(outputs.rows(np.array([i])))
        one, within = (
            (int(s.answer[k]), bool(s.certain[k]), round(float(s.score[k]), 6)) for s, k in ((alone, 0), (scored, i))
        )
        assert one == within, f"an item must get the same score alone as in a batch: {one} is not {within}"


def _check_missing_votes(rule: Rule, outputs: Outputs, scored: Scored, rng: np.random.Generator) -> None:
    """Fill the missing votes at random and compare."""
    assert outputs.probs is not None
    holes = outputs.answers == MISSING_VOTE
    assert scored.certain[~holes.any(axis=1)].all(), "without a missing vote, every answer must be certain"
    for _ in range(_COMPLETIONS):
        probs, answers = outputs.probs.copy(), outputs.answers.copy()
        classes = probs.shape[2]
        probs[holes] = rng.dirichlet(np.full(classes, 0.2), size=int(holes.sum())).astype(np.float32)
        answers[holes] = probs[holes].argmax(axis=1)
        full = rule(replace(outputs, answers=answers, probs=probs))
        if scored.highest is not None:
            assert (full.score <= scored.highest + 1e-9).all(), "a missing vote raised the score above `highest`"
        sure = scored.certain & (scored.answer != MISSING_VOTE)
        assert (full.answer[sure] == scored.answer[sure]).all(), "a missing vote changed an answer marked as certain"
        lower = full.score[sure] >= scored.score[sure] - 1e-9
        assert lower.all(), "with a missing vote, the score must be the lowest that any value of that vote could give"
