"""Shadow audits: how often a service also asks its last tier about what an earlier tier has answered."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import ConfigDict, Field

from coe.types.base import FrozenModel, OpenFraction, Positive


class Audits(FrozenModel):
    """The share and budget of shadow audits, and the response to drift; the part `audits` of the deployment's arguments."""

    model_config = ConfigDict(strict=True)

    kind: Literal["audits"] = "audits"
    version: Literal[1] = 1
    share: Annotated[float, Field(gt=0, le=1)]
    """Share of the answers given before the last tier that are audited, chosen at random."""
    usd_per_hour: Positive
    """The budget for audits, at usage prices. Audits that it does not cover are skipped and counted."""
    delta: OpenFraction = 0.05
    """The highest probability that a bound is ever wrong, over the whole life of the service."""
    alarm_above: OpenFraction | None = None
    """The share of all queries on which the last tier may answer differently before it is called drift. None takes the epsilon of
    the certificate, if that claims `disagreement`."""
    tighten: bool = False
    """While there is drift, early tiers answer only when they are surer: one step stricter each time drift is shown again."""
