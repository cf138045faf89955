"""The `cascade` key of `coe.yaml`: converts its entries to tiers, and a cascade back to entries.

Example:
    cascade:
      - {ask: [a, b, c], answer_if: all agree}
      - large
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pydantic import ValidationError

from coe.cascade.space import AGREEMENT_RULES
from coe.cascade.user_defined import WrittenTier
from coe.errors import InvalidInput, Problem
from coe.project.entries import CONFIDENCE, Condition, TierEntry, condition
from coe.types import Cascade, Tier


def parse_tiers(
    entries: Sequence[TierEntry], rules: Sequence[str], last_rule: str, location: str
) -> tuple[WrittenTier, ...]:
    """Convert the entries of `cascade` to tiers.

    Args:
        entries: One entry per tier.
        rules: The deferral rules to search for a tier without `answer_if`.
        last_rule: The rule that combines the last tier's models if it has no `combine`.
        location: The file and key, for error messages.

    Raises:
        InvalidInput: The tiers do not form a valid cascade. The error lists all invalid entries.
    """
    tiers = []
    problems = []
    for index, entry in enumerate(entries):
        # With `carry`, the models of that many earlier tiers vote too.
        voting_entries = entries[max(0, index - entry.carry) : index + 1]
        voters = sum(len(voting.ask) for voting in voting_entries)
        is_last = index == len(entries) - 1
        try:
            tiers.append(_last_tier(entry, voters, last_rule) if is_last else _gated_tier(entry, voters, rules))
        except ValueError as error:
            problems.append(Problem(f"{location}[{index}]", _error_message(error)))
    if problems:
        raise InvalidInput(problems)

    # `Cascade` validates the rules that span several tiers.
    try:
        Cascade(tiers=tuple(tier.choices[0] for tier in tiers))
    except ValidationError as error:
        raise InvalidInput(Problem(location, _error_message(error).removeprefix("tiers: "))) from None
    return tuple(tiers)


def _error_message(error: ValueError) -> str:
    if isinstance(error, ValidationError):
        return error.errors()[0]["msg"].removeprefix("Value error, ")
    return str(error)


def _last_tier(entry: TierEntry, voters: int, default_rule: str) -> WrittenTier:
    if entry.answer_if is not None:
        raise ValueError("is the last tier, which always answers; remove answer_if, or add a tier to escalate to")

    rule = entry.combine or ("vote" if voters == 1 else default_rule)
    return WrittenTier((_tier(entry, rule),))


def _gated_tier(entry: TierEntry, voters: int, rules: Sequence[str]) -> WrittenTier:
    """Return a tier that can escalate, with one choice for every rule to search."""
    if entry.combine is not None:
        line = f"answer_if: {'agree' if entry.combine in AGREEMENT_RULES else entry.combine}"
        raise ValueError(f"combine applies only to the last tier; write `{line}` instead of `combine`")

    gates = [Condition(rule) for rule in rules] if entry.answer_if is None else [condition(entry.answer_if)]
    if voters <= 1:
        gates = [gate for gate in gates if gate.rule not in AGREEMENT_RULES]
    if not gates:
        raise ValueError("one model cannot disagree with itself; list two or more, or write `answer_if: confidence`")

    choices = tuple(_tier_with_gate(entry, gate, voters) for gate in gates)
    cutoff = gates[0].votes if gates[0].rule == "vote" else gates[0].threshold
    return WrittenTier(choices, is_open=cutoff is None)


def _tier_with_gate(entry: TierEntry, gate: Condition, voters: int) -> Tier:
    """Return a tier with this gate. A quorum or threshold that is left to the search gets its strictest value."""
    if gate.of not in (None, voters):
        raise ValueError(f"answer_if counts {gate.of} models, but the tier has {voters}")

    cutoffs: dict[str, Any] = {}
    if gate.rule in AGREEMENT_RULES:
        cutoffs["quorum"] = voters if gate.votes in ("all", None) else gate.votes
    if gate.rule != "vote":
        cutoffs["threshold"] = 1.0 if gate.threshold is None else gate.threshold
    return _tier(entry, gate.rule, **cutoffs)


def _tier(entry: TierEntry, rule: str, **cutoffs: Any) -> Tier:
    return Tier(members=entry.ask, rule=rule, carry=entry.carry, dispatch=entry.dispatch, **cutoffs)


def cascade_entries(cascade: Cascade) -> list[str | dict[str, Any]]:
    """Return the value of `cascade` that reproduces these tiers."""
    return [_tier_entry(tier, len(cascade.voters(index))) for index, tier in enumerate(cascade.tiers)]


def _tier_entry(tier: Tier, voters: int) -> str | dict[str, Any]:
    """Return a tier's entry without default values. A single model with no other keys is just its name."""
    options: dict[str, Any] = {}
    if not tier.always_answers:
        options["answer_if"] = _answer_if(tier, voters)
    elif voters > 1 or tier.rule != "vote":
        options["combine"] = tier.rule
    if tier.carry:
        options["carry"] = tier.carry
    if tier.dispatch != "parallel":
        options["dispatch"] = tier.dispatch

    if len(tier.members) == 1 and not options:
        return tier.members[0]
    return {"ask": list(tier.members), **options}


def _answer_if(tier: Tier, voters: int) -> str:
    clauses = []
    if tier.quorum is not None:
        clauses.append("all agree" if tier.quorum == voters else f"{tier.quorum} agree")
    if tier.threshold is not None:
        score = CONFIDENCE if tier.rule in ("score", "both") else tier.rule
        clauses.append(f"{score} >= {tier.threshold!r}")
    return " and ".join(clauses)
