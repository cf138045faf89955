"""The cached records of how models' outputs are matched with the classes."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any


def reading_fields(text: str, classes: Sequence[str]) -> dict[str, Any]:
    """Return the fields of a record.

    Releases up to 0.12.0 stored only the example of an output that was read by position. A deployment is not called
    without approval, so nothing else would show that its order is assumed.
    """
    with suppress(ValueError):
        return dict(json.loads(text))
    return {"order": classes if text else (), "is_by_name": False, "example": text}
