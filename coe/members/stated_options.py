"""Options that a model's files state. They are added to its entry, so that they reach its fingerprint and its plans."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from coe.io.data.labels import folded, spelled
from coe.members.hub import setfit
from coe.members.hub.source import Source
from coe.members.remote import resolved
from coe.types import Member

_XGBOOST_MISSING = re.compile(rb'"missing\\?": ?(-?\d+(?:\.\d+)?(?:e[+-]?\d+)?)')
"""In the attribute `scikit_learn`, where XGBoost 1 saved an estimator's parameters. Later versions drop them."""
_XGBOOST_ATTRIBUTE_BYTES = 2**16


def with_stated_options(member: Member, base_dir: Path, data_classes: Sequence[str]) -> Member:
    """Return a model with the options that its files state and its entry omits.

    Args:
        member: The model.
        base_dir: The folder of its files.
        data_classes: The classes that the data names, if any.
    """
    stated: dict[str, Any] = {}
    if member.traits.loads_hub_model and member.options.get("head"):
        stated = _setfit_options(Source(member, base_dir), data_classes)
    elif member.runner == "xgboost" and member.weights is not None:
        stated = _xgboost_options(resolved(member.weights, base_dir))

    return member.model_copy(update={"options": stated | dict(member.options)}) if stated else member


def _setfit_options(source: Source, data_classes: Sequence[str]) -> dict[str, Any]:
    """Return the options that SetFit's settings imply for an encoder with a head."""
    settings = source.settings(setfit.CONFIG)
    options: dict[str, Any] = {"normalize": True} if settings.get("normalize_embeddings") else {}

    # Data with other names, such as the numbers that the head was trained on, is matched with the head itself.
    labels = [spelled(label) for label in settings.get("labels") or ()]
    if not labels or (data_classes and set(map(folded, labels)).isdisjoint(map(folded, data_classes))):
        return options

    # SetFit applies its labels only to a head that returns numbers.
    numbers = _head_classes(source)
    if numbers and all(number.isdecimal() and int(number) < len(labels) for number in numbers):
        classes = [labels[int(number)] for number in numbers]
        options |= {} if classes == list(data_classes) else {"classes": classes}
    return options


def _head_classes(source: Source) -> tuple[str, ...]:
    from coe.members.runners.sklearn_runner import SklearnRunner  # takes seconds to import

    head = Member(name=source.member.name, runner="sklearn", weights=source.options.head)
    return SklearnRunner.own_classes(head, source.base_dir)


def _xgboost_options(path: Path) -> dict[str, Any]:
    with suppress(OSError), path.open("rb") as file:  # the runner reports a file that cannot be read
        if found := _XGBOOST_MISSING.search(file.read(_XGBOOST_ATTRIBUTE_BYTES)):
            return {"gaps": float(found[1])}
    return {}
