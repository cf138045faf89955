"""Proposes the key `moderation` from the names of a model's labels."""

from __future__ import annotations

from collections.abc import Iterable

from coe.io.data.label_column import words
from coe.types.clients import CATEGORIES, OTHER

_NAMES = {
    "harassment": (
        "toxic", "toxicity", "severe_toxic", "severe_toxicity", "insult", "obscene", "offensive", "abuse", "abusive",
        "bullying", "profanity", "rude",
    ),
    "harassment/threatening": ("threat", "threatening"),
    "hate": ("identity_hate", "identity_attack", "hate_speech", "hateful", "racism", "sexism"),
    "illicit": ("illegal", "criminal"),
    "self-harm": ("suicide",),
    "sexual": ("sexual_explicit", "sexually_explicit", "nsfw", "porn"),
    "violence": ("threat", "threatening", "violent"),
    "violence/graphic": ("gore",),
    OTHER: ("spam", "scam", "phishing", "jailbreak", "prompt_injection", "unsafe", "harmful"),
}  # fmt: skip
"""Common labels by category. Only whole names match, so that `not_toxic` and `sexual_orientation` flag nothing."""


def propose_moderation(labels: Iterable[str]) -> dict[str, str | list[str]]:
    """Return the categories of the labels that are known to mean harm, as `coe.yaml` writes them."""
    by_label = {label: _categories_of(label) for label in labels}
    return {label: own if len(own) > 1 else own[0] for label, own in by_label.items() if own}


def _categories_of(label: str) -> list[str]:
    same_name = [category for category in CATEGORIES if words(category) == words(label)]
    return same_name or [category for category, names in _NAMES.items() if words(label) in map(words, names)]
