"""The headers of the files of learned gates."""

from __future__ import annotations

from typing import Any


def rename_features(header: dict[str, Any], _where: str) -> dict[str, Any]:
    """Rename the feature `said` to `answers`."""
    features = header.get("features")
    if not isinstance(features, list):
        return header
    return {**header, "features": ["answers" if name == "said" else name for name in features]}
