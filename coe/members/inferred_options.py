"""The result of trying a model on the data, for options that its file does not record."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from coe.errors import Problem


@dataclass(frozen=True)
class InferredOptions:
    """Options to add to a model's entry.

    Attributes:
        options: The options. They become part of the model's fingerprint and of its plans.
        note: A sentence for the user on what was determined, or on what remains a guess.
        problem: Why the user should set the options instead, if no other check would notice a wrong guess.
    """

    options: dict[str, Any] = field(default_factory=dict)
    note: str = ""
    problem: Problem | None = None

    def to_json(self) -> str:
        """Return the text that `from_json` reads."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> InferredOptions:
        """Read the result of `to_json`."""
        fields = json.loads(text)
        problem = fields["problem"] and Problem(**fields["problem"])
        return cls(fields["options"], fields["note"], problem)
