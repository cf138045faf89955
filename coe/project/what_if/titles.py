"""The changes of a what-if in words, for readers who do not know the keys of `coe.yaml`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from coe.cost import formatting
from coe.io.storage.parsing import flow_yaml, parse_value
from coe.project.what_if.edits import Changes
from coe.project.what_if.machines import names_machine
from coe.types import Cascade, Offer
from coe.types.workloads import LATENCIES

_PHRASES = {
    "machines": "on {}",
    "gpu_time": "{} the GPU time",
    "escalated": "{} the escalations",
    "load": "load of {}",
    "budget": "budget of {}",
    "spot": "up to {} on spot nodes",
    **{key: f"{key} within {{}}" for key in LATENCIES},
}
_NOUNS = {"service.scaling": "autoscaling", "placement": "a fixed placement"}


def title_of(changes: Changes, cascade: Cascade | None, offers: Sequence[Offer]) -> str:
    """Name a what-if, such as ``searched cascade, 2x the load``.

    Args:
        changes: Its changes.
        cascade: The cascade of its plan, if it has one.
        offers: The project's instance types.
    """
    phrases = []
    for key, written in changes.items():
        value = parse_value(written) if isinstance(written, str) else written
        if key == "cascade":
            phrases.append("searched cascade" if value is None else _written_cascade(cascade))
        else:
            text = written if isinstance(written, str) else flow_yaml(written)
            phrases.append(_phrase(key.removeprefix("promise."), value, text, offers))
    return ", ".join(phrases) or "now"


def _written_cascade(cascade: Cascade | None) -> str:
    if cascade is None:
        return "another cascade"
    return f"{cascade.in_words} alone" if len(cascade.unmonitored.members) == 1 else cascade.in_words


def _phrase(key: str, value: Any, text: str, offers: Sequence[Offer]) -> str:
    noun = _NOUNS.get(key, key.removeprefix("service.").replace("_", " "))
    section, _, subject = key.partition(".")

    if value is None or isinstance(value, bool):
        return f"{'with' if value else 'without'} {noun}"
    if key == "load" and text.endswith("x"):
        return f"{text} the load"
    if key in _PHRASES:
        return _PHRASES[key].format(text)

    if key == "accuracy" and text[:1].isdigit():
        return f"accuracy within {text}"
    if key == "differs" and text[:1].isdigit():
        return f"at most {text} differ"

    if section == "placement" and subject and isinstance(value, str):
        return f"{subject} on {text}"
    if section == "quota":
        return f"quota of {text} for {subject}"
    if isinstance(value, int | float) and names_machine(key, offers):
        return f"{key} at {formatting.usd(value)} an hour"
    return f"{noun}: {text}"
