"""Makes a key that repeats its default equal to an omitted one, because some code tests whether a key was written."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

CONTEXTUAL_KEYS = (
    "promise.accuracy",  # with `budget`, there is no limit by default
    "service.audits",  # follows `monitoring`
    "service.host",  # these three follow the running cluster
    "service.port",
    "service.route_prefix",
    "service.kubernetes.eks_auto_mode",  # a question, which a tip asks until the user has answered
    "service.kubernetes.ledger_volume",  # `null` accepts the loss of the ledger
    "data.sample",  # without these four, coe refuses data for which they matter
    "data.group",
    "data.time",
    "data.dtype",
    "long_texts",  # follows `multi_label` and `moderation`
)
"""The keys without a fixed default. Any value that is written for them is a decision."""


def without_repeated_defaults(keys: Mapping[str, Any], settings: BaseModel, prefix: str = "") -> dict[str, Any]:
    """Return the keys that decide something.

    Args:
        keys: A valid `coe.yaml` or one of its sections, as written.
        settings: The result of parsing them.
        prefix: The section's path, such as `service.`.
    """
    remaining = {}
    for name, written in keys.items():
        parsed = getattr(settings, name)
        is_default = parsed == type(settings).model_fields[name].get_default(call_default_factory=True)

        if prefix + name in CONTEXTUAL_KEYS:
            remaining[name] = written
        elif isinstance(written, dict) and isinstance(parsed, BaseModel):
            section = without_repeated_defaults(written, parsed, f"{prefix}{name}.")
            if section or not is_default:
                remaining[name] = section
        elif not is_default:
            remaining[name] = written
    return remaining
