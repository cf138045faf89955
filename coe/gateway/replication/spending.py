"""The dollars that the clients of all gateways have spent today; their limits need them until midnight."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from pydantic import TypeAdapter

from coe.gateway.routes.events import Shared, event, known_version
from coe.io.web.limits import Spending

SPENT = "spent-today.json"
"""The name of this state in a store."""


@dataclass
class SharedSpending(Spending, Shared):
    """The dollars of this day, of the clients of all gateways."""

    counted: dict[str, int] = field(default_factory=dict)
    version: Annotated[int, known_version(SPENT)] = 1

    @event
    def add(self, client: str, usd: float, day: int) -> None:
        """Add dollars."""
        super().add(client, usd, day)

    @event
    def forget(self, client: str, _now_s: float) -> None:
        """Forget a client. One of its teams has no dollars of its own here."""
        self.usd.pop(client, None)

    def dump(self) -> str:
        """The dollars as JSON."""
        return _JSON.dump_json(self).decode()

    @staticmethod
    def read(text: str) -> SharedSpending:
        """The dumped dollars. ValueError for any other text."""
        return _JSON.validate_json(text)


_JSON = TypeAdapter(SharedSpending)
