"""What the servers of models have refused in requests, for all gateways, so that it is learnt once."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from pydantic import TypeAdapter

from coe.gateway.providers import Provider
from coe.gateway.routes.events import Shared, event, known_version
from coe.io.llm.rewrites import Rule

REFUSED = "refused.json"
"""The name of this state in a store."""
KEPT_S = 30 * 86_400.0
"""Seconds after which a server is asked again for what it has refused: it may have changed."""


@dataclass
class Refusals(Shared):
    """The rules of `coe.io.llm.dialect` that were learnt."""

    learnt: dict[str, list[tuple[Rule, float]]] = field(default_factory=dict)
    """Model and address -> its rules, each with the time when it was learnt."""
    counted: dict[str, int] = field(default_factory=dict)
    version: Annotated[int, known_version(REFUSED)] = 1

    @event
    def learn(self, server: str, rules: tuple[Rule, ...], now_s: float) -> None:
        """Add the rules of one model."""
        known = self.learnt.get(server, [])
        new = [(rule, now_s) for rule in rules if all(rule != each for each, _ in known)]
        self.learnt[server] = [(rule, at_s) for rule, at_s in known if at_s > now_s - KEPT_S] + new

    def exchange(self, provider: Provider, now_s: float) -> None:
        """Tell a model's dialect what is known about its server, and learn from it what is not."""
        server = f"{provider.served_as} {min(provider.origins)}"
        known = {rule for rule, at_s in self.learnt.get(server, []) if at_s > now_s - KEPT_S}
        if new := tuple(rule for rule in provider.dialect.rules if rule not in known):
            self.learn(server, new, now_s)
        provider.dialect.add_rules(known)

    def dump(self) -> str:
        """The rules as JSON."""
        return _JSON.dump_json(self).decode()

    @staticmethod
    def read(text: str) -> Refusals:
        """The dumped rules. ValueError for any other text."""
        return _JSON.validate_json(text)


_JSON = TypeAdapter(Refusals)
