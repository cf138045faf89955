"""The result of `coe check` for a gateway: its routes, and the savings from self-hosted models if it has any."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from coe.cost.hosted import listed_price
from coe.gateway.config import GatewayConfig
from coe.gateway.project.access_notes import access_notes
from coe.gateway.project.config import found_routes
from coe.gateway.project.prompts import who_gets_prompts
from coe.types import ApiPrice


@dataclass(frozen=True)
class Savings:
    """The estimated savings from self-hosted models. All fields are empty for a gateway without such models."""

    text: str = ""
    figures: Mapping[str, object] = field(default_factory=dict)
    """The same estimate as JSON fields."""
    notes: Sequence[str] = ()


@dataclass(frozen=True, repr=False)
class GatewayCheck:
    """A validated gateway. Print it for a summary, or call `as_dict()` for what `coe check --json` prints."""

    config: GatewayConfig
    savings: Savings

    def __str__(self) -> str:
        paragraphs = [self.savings.text, self.routes, *self.savings.notes, *self.warnings]
        return "\n\n".join(paragraph.strip("\n") for paragraph in paragraphs if paragraph)

    def as_dict(self) -> dict[str, Any]:
        """Return the savings, the models and the routes as JSON values."""
        routes = self.config.model_dump(mode="json", include={"models", "routes"}, exclude_none=True)
        return {**self.savings.figures, **routes}

    @property
    def routes(self) -> str:
        """A description of the routes, and of the providers that receive prompts."""
        return f"{found_routes(self.config)}\n\n{who_gets_prompts(self.config)}"

    @property
    def warnings(self) -> list[str]:
        """The notes on who can access the gateway."""
        return list(access_notes(self.config))

    @property
    def list_prices(self) -> list[ApiPrice]:
        """The list prices of the models that have one."""
        prices = (listed_price(model.openai, model.at) for model in self.config.models.values())
        return [price for price in prices if price is not None]
