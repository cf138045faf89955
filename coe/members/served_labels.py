"""The labels that a pool's replies score, and those of them that flag a text at `/v1/moderations`."""

from __future__ import annotations

from coe.members.threshold import class_and_threshold
from coe.types import Member, Pool
from coe.types.clients import CATEGORIES, CategoriesByLabel


def scoring_member(pool: Pool) -> Member | None:
    """Return the last model that has one output instead of classes, or None. Its scale is the service's."""
    return next((member for member in reversed(pool.members) if member.score is not None), None)


def scored_labels(pool: Pool) -> tuple[str, ...]:
    """Return the labels or classes that have a score. A single score belongs to the class of the high scores."""
    scorer = scoring_member(pool)
    if scorer is None:
        return pool.labels or pool.classes

    positive, _ = class_and_threshold(scorer, pool)
    return (pool.classes[positive],)


def flagging_labels(pool: Pool, moderation: CategoriesByLabel | None) -> CategoriesByLabel:
    """Return the labels that flag a text, each with those of OpenAI's categories that it sets.

    Without a map, all labels of a multi-label model flag, or else the class that has a threshold. A label that is named
    like a category always sets it, because a reply has one key for both.
    """
    if not pool.is_text:
        return {}
    if moderation is None:
        moderation = dict.fromkeys(_default_labels(pool), ())

    return {
        label: tuple(category for category in CATEGORIES if category in (label, *categories))
        for label, categories in moderation.items()
    }


def _default_labels(pool: Pool) -> tuple[str, ...]:
    if pool.labels or scoring_member(pool) is not None:
        return scored_labels(pool)

    with_threshold = (member for member in pool.members if member.threshold is not None)
    return tuple(pool.classes[class_and_threshold(member, pool)[0]] for member in with_threshold)
