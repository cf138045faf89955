"""The keys under which scoring jobs stored the answers of hosted models. They are hashes, so they stay as they are."""

from __future__ import annotations

from coe.types import Member


def as_keyed_earlier(member: Member) -> Member:
    """Return a hosted model as its entry was read up to 0.11.0 without `defaults: 2`: without `extract: label`.

    Its stored answers remain valid, because `label` only reads more forms of replies.
    """
    options = {name: value for name, value in member.options.items() if (name, value) != ("extract", "label")}
    return member.model_copy(update={"options": options})
