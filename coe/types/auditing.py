"""Shadow audits: how often a service also asks its last tier about what an earlier tier has answered."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import ConfigDict, Field

from coe.types.base import FrozenModel, OpenFraction, Positive


class Audits(FrozenModel):
    """Audits detect drift by rerunning a random sample of *early answers*, those of earlier tiers, on the last tier."""

    model_config = ConfigDict(strict=True)

    kind: Literal["audits"] = "audits"
    version: Literal[1] = 1
    share: Annotated[float, Field(gt=0, le=1)]
    """Share of early answers to audit."""
    usd_per_hour: Positive
    """Budget for compute time and API fees. Audits beyond it are skipped and counted."""
    delta: OpenFraction = 0.05
    """Error probability of each bound, and the risk of one false alert soon after new models or gates start."""
    alarm_above: OpenFraction | None = None
    """Disagreement rate, over all queries, above which drift is reported. Defaults to the certified limit if the
    certificate bounds disagreement.
    """
    class_alarm_above: dict[str, OpenFraction] | None = None
    """For each class, the share of the last tier's answers with it that the cascade may miss before drift is reported.
    The classes of `each_class` get one by default.
    """
    tighten: bool = False
    """Keep disagreement below `alarm_above` by escalating the least confident early answers while necessary."""
