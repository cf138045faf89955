"""The items of a request. In a *partial* request, an item with an invalid input fails alone."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import itemgetter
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
        is_partial: Whether the client has asked that items fail alone.

    Raises:
        InvalidInput: No item is valid. It is the first item's error.
    """

    def __init__(self, results: Mapping[str, np.ndarray | InvalidInput], *, is_partial: bool = False) -> None:
        self.is_partial = is_partial
        self._errors: list[tuple[int, str, InvalidInput]] = []
        for position, (name, result) in enumerate(results.items()):
            if isinstance(result, InvalidInput):
                self._errors.append((position, name, result))
            else:
                self[name] = result

        self._check_not_empty()

    def fail(self, errors: Mapping[str, InvalidInput]) -> None:
        """Replace some inputs with errors, by id. If no input is left, raise the first item's error."""
        failed = {position for position, _, _ in self._errors}
        positions = [position for position in range(len(self) + len(failed)) if position not in failed]

        for position, name in zip(positions, list(self), strict=True):
            if name in errors:
                del self[name]
                self._errors.append((position, name, errors[name]))

        self._errors.sort(key=itemgetter(0))
        self._check_not_empty()

    def _check_not_empty(self) -> None:
        if not self:
            _, _, first_error = self._errors[0]
            raise type(first_error)(first_error.problems)  # Raising the stored one would make a reference cycle.

    def with_errors(self, answers: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        """Return an entry for every item of the request, given the answers to the valid ones."""
        entries = list(answers)
        for position, name, error in self._errors:
            entries.insert(position, {"id": name, "error": str(error)})
        return entries
