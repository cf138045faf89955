"""Checks the `parameters` of a Hugging Face pipeline that a certificate has fixed. A request may only repeat them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from coe.members.served_labels import scored_labels
from coe.serving.http.protocol import check_switch, refused, shown
from coe.types import Pool
from coe.types.clients import ClientSettings

KEYS = frozenset({"max_length", "padding", "batch_size", "candidate_labels", "multi_label", "hypothesis_template"})
"""`padding` and `batch_size` change no answer, so they are ignored."""


def check_fixed_parameters(parameters: Mapping[str, Any], pool: Pool, settings: ClientSettings) -> None:
    """Raise `InvalidInput` if a parameter asks for other answers than the certified ones."""
    _check_equal(parameters, "max_length", settings.max_length)
    _check_equal(parameters, "hypothesis_template", settings.hypothesis)

    # In a zero-shot call, the default is a softmax over the labels, unless there is only one.
    is_multi_label = check_switch("parameters.multi_label", parameters.get("multi_label"))
    is_stated = is_multi_label is not None or "candidate_labels" in parameters
    if is_stated and len(scored_labels(pool)) > 1 and bool(is_multi_label) != bool(pool.labels):
        rule = f"must be {shown(bool(pool.labels))} for this model"
        raise refused("parameters.multi_label", rule, shown(bool(is_multi_label)))


def _check_equal(parameters: Mapping[str, Any], key: str, certified: object) -> None:
    if parameters.get(key, certified) != certified:
        allowed = "omitted" if certified is None else f"{shown(certified)} or omitted"
        raise refused(
            f"parameters.{key}", f"must be {allowed}: the certificate covers no other", shown(parameters[key])
        )


def candidate_names(parameters: Mapping[str, Any], pool: Pool, settings: ClientSettings) -> dict[str, str]:
    """Return a zero-shot call's name for each label, which is the label or its description. Other calls have none.

    Raises:
        InvalidInput: The candidates are not the served labels.
    """
    given = parameters.get("candidate_labels")
    if given is None:
        return {}

    candidates = [name.strip() for name in given.split(",")] if isinstance(given, str) else given
    described = {label: settings.descriptions.get(label, label) for label in scored_labels(pool)}
    for names in (described, {label: label for label in described}):
        if isinstance(candidates, list) and sorted(candidates, key=str) == sorted(names.values()):
            return names

    served = json.dumps(list(described.values()), ensure_ascii=False)
    raise refused("parameters.candidate_labels", f"must be the served labels {served}, in any order", shown(given))
