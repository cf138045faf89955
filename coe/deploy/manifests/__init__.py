"""Writers of cluster files: KubeRay, Ray's cluster launcher and systemd."""

from __future__ import annotations

from typing import Any

from coe.errors import InvalidInput

Fields = dict[str, Any]
"""An object of another system's API, with that system's field names."""


class InvalidSetting(InvalidInput):
    """A setting is wrong. Other errors only mean that one kind of file cannot express the plan."""


def without_none(fields: Fields) -> Fields:
    """The fields that are set."""
    return {name: value for name, value in fields.items() if value is not None}
