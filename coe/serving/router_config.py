"""What a router is configured with: settings that it reads at startup, and a plan that can change while it runs."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel, ConfigDict

from coe.errors import InvalidInput, Problem
from coe.serving.readiness import ReadinessRule
from coe.types import Access, Audits, LedgerLimits, Plan, Scaling, Tracing
from coe.types.clients import ClientSettings


class RouterSettings(BaseModel):
    """The settings whose change restarts the routers. `coe.serving.app.CascadeArgs` describes them."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    ledger_dir: str | None = None
    ledger: LedgerLimits = LedgerLimits()
    tracing: Tracing | None = None
    access: Access = Access()
    scaling: Scaling | None = None
    readiness: ReadinessRule = "first_tier"
    clients: ClientSettings = ClientSettings()
    has_peers: bool = False
    """Whether there can be more than one router."""


@dataclass(frozen=True)
class LiveConfig:
    """The plan and the audits that are sized for it. Serve's `user_config` changes them without a restart."""

    plan: Plan
    audits: Audits | None = None

    def to_user_config(self, *, is_bound: bool) -> dict[str, Any]:
        """Return the router's `user_config`. It also tells commands whether the cascade is in a user's application."""
        user_config: dict[str, Any] = {
            "plan": self.plan.model_dump(mode="json", exclude_none=True),
            "audits": None if self.audits is None else self.audits.model_dump(mode="json"),
        }
        if is_bound:
            user_config["is_bound"] = True
        return user_config

    def overridden_by(self, user_config: Mapping[str, Any] | None) -> LiveConfig:
        """Return the config that a `user_config` describes, with this one's values for what it omits."""
        if not user_config:
            return self

        if set(user_config) - {"audits", "is_bound"} != {"plan"}:
            rule = "must have one key, 'plan', besides 'audits'"
            raise InvalidInput(Problem("user_config", rule, ", ".join(user_config)))

        plan = Plan.model_validate(user_config["plan"])
        audits = user_config.get("audits", self.audits)
        return LiveConfig(plan, None if audits is None else Audits.model_validate(audits))

    def is_equivalent_to(self, other: LiveConfig) -> bool:
        """Return whether a router would serve both configs alike."""
        return self.plan.fingerprint() == other.plan.fingerprint() and self.audits == other.audits


def item_format(plan: Plan, *, with_examples: bool = True) -> dict[str, Any]:
    """Return a plan's inputs and classes, which routers and models read only at startup.

    The example values of a table's columns change with its rows. Routers publish them, but no answer depends on them.
    """
    description = plan.pool.model_dump(mode="json", exclude={"members"})
    if not with_examples:
        description.pop("ignored_columns", None)  # no model receives these, and live queries lack them
        for column in description.get("columns", ()):
            column.pop("example", None)
    return description


def check_live_change(old: Plan, new: Plan, undeployed: Collection[str]) -> None:
    """Raise `InvalidInput` if a router that serves `old` cannot switch to `new`, which lacks `undeployed`."""
    reasons = [] if item_format(new) == item_format(old) else ["classes or inputs differ"]
    reasons += [f"{deployment} is not deployed" for deployment in sorted(undeployed)]

    if reasons:
        rule = f"cannot be applied without a restart: {'; '.join(reasons)}"
        raise InvalidInput(Problem("user_config: plan", rule, remedy="deploy it: coe up"))
