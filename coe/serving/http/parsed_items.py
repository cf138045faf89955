"""The items of a request. In a *partial* request, an item with an invalid input fails alone."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from coe.errors import InvalidInput
from coe.serving.http.protocol import YES_NO, JsonSchema

PARTIAL: JsonSchema = {
    "enum": [*YES_NO],
    "description": "1 or true: an item with an invalid input gets an `error`, and the others are answered. "
    "Forms always work this way.",
}


class ParsedItems(dict[str, np.ndarray]):
    """The valid inputs of a request by id, and the errors of the others.

    Args:
        results: Each item's input or error by id, in the order of the request.

    Raises:
        InvalidInput: No item is valid. It is the first item's error.
    """

    def __init__(self, results: Mapping[str, np.ndarray | InvalidInput]) -> None:
        self._errors: list[tuple[int, str, InvalidInput]] = []
        for position, (name, result) in enumerate(results.items()):
            if isinstance(result, InvalidInput):
                self._errors.append((position, name, result))
            else:
                self[name] = result

        if not self:
            _, _, first_error = self._errors[0]
            raise first_error

    def with_errors(self, answers: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return an entry for every item of the request, given the answers to the valid ones."""
        entries = list(answers)
        for position, name, error in self._errors:
            entries.insert(position, {"id": name, "error": str(error)})
        return entries
