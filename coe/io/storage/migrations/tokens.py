"""In 0.7.0, a model's token counts had the kind `tokens`, which is that of the clients' bearer tokens."""

from __future__ import annotations

from pathlib import PurePath
from typing import Any


def rename_token_counts(data: dict[str, Any], where: str) -> dict[str, Any]:
    """Give token counts their own kind. Those of a model without a tokenizer have no keys, so their path decides."""
    has_counts = "tokens" not in data and ("counts" in data or PurePath(where).match("tokens/*.json"))
    return {**data, "kind": "token_counts"} if has_counts else data
