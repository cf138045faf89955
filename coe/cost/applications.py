"""The replicas of a user's Ray Serve application under a load, for forecasts and reports.

`coe` does not scale an application, so its replicas follow its own settings, whether or not the plan's nodes autoscale.
If those settings are unknown, the assumption is the one with the smaller saving: the model that the plan relieves
autoscales with Serve's defaults, and any other is fixed.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Self

import numpy as np

from coe.cost import formatting
from coe.cost.fees import deployment_placements
from coe.cost.peaks import calls_per_query, recent_max
from coe.cost.replay import SteppedLoad, recent_min
from coe.types import FloatArray, Plan
from coe.types.hardware import RunningServers, ServerScaling
from coe.types.loads import LoadCurve
from coe.types.plan_parts import deployment_api


@dataclass(frozen=True)
class Application:
    """An application's part in a plan or in its baseline.

    Attributes:
        model: The name of its model.
        replica: The price and the capacity of one replica.
        planned: The replicas at the planned load.
        per_replica_per_s: The load at the first tier for which it needs one replica.
        is_relieved: Whether it would answer every query without the cascade.
    """

    model: str
    replica: RunningServers
    planned: int
    per_replica_per_s: float
    is_relieved: bool

    @classmethod
    def of(cls, plan: Plan, model: str, planned: int, share: float, *, is_relieved: bool) -> Self | None:
        """Return a model that gets a share of the queries, or None if the plan has no such application."""
        replica = next((price.servers for price in plan.apis if price.model == deployment_api(model)), None)
        if replica is None:
            return None

        # A tight SLO can need more replicas than the throughput does.
        peak_per_s = plan.workload.rate_per_s
        has_extra_replicas = planned > replica.count_for(share * peak_per_s)
        per_replica_per_s = peak_per_s / planned if has_extra_replicas else replica.rate_per_s / share
        return cls(model, replica, planned, per_replica_per_s, is_relieved)

    @property
    def scaling(self) -> ServerScaling | None:
        """The known or assumed autoscaling settings, or None if the replicas are fixed."""
        if self.replica.scaling is None:
            return ServerScaling() if self.is_relieved else None
        return None if self.replica.scaling == "fixed" else self.replica.scaling

    def steady_replicas(self, rate_per_s: FloatArray) -> FloatArray:
        """Return the replicas at constant loads. The planned ones are allowed even above `max_replicas`."""
        if (scaling := self.scaling) is None:
            return np.full(len(rate_per_s), float(self.planned))

        needed = np.ceil(rate_per_s / self.per_replica_per_s - 1e-9)
        return np.clip(needed, scaling.min_replicas, max(self.planned, scaling.max_replicas))

    def replay_replicas(self, load: SteppedLoad) -> FloatArray:
        """Return the replicas in each step. Serve acts on a change only once it has lasted for the delay."""
        needed = self.steady_replicas(load.rate_per_s)
        if (scaling := self.scaling) is None:
            return needed

        sustained = recent_min(needed.astype(np.int64), load.steps(scaling.upscale_delay_s))
        return recent_max(sustained, load.steps(scaling.downscale_delay_s)).astype(np.float64)

    def released_usd_per_hour(self, replicas: FloatArray) -> FloatArray:
        """Return the rent of the planned replicas minus that of these."""
        return (self.planned - replicas) * self.replica.usd_per_hour

    def released_by_bin(self, load: LoadCurve) -> FloatArray:
        """Return the mean of `released_usd_per_hour` in each bin of a load."""
        replicas = self.replay_replicas(SteppedLoad.of(load))
        return self.released_usd_per_hour(replicas.reshape(len(load.rate_per_s), -1).mean(axis=1))


def planned_applications(plan: Plan) -> Iterator[Application]:
    """Yield the applications that a plan calls."""
    for placement in deployment_placements(plan):
        model = placement.member
        is_relieved = model == plan.workload.reference or plan.cascade.unmonitored.members == (model,)
        share = calls_per_query(plan, model)
        if application := Application.of(plan, model, placement.servers or 1, share, is_relieved=is_relieved):
            yield application


def baseline_application(plan: Plan) -> Application | None:
    """Return a plan's baseline if that is an application."""
    baseline = plan.baseline
    if baseline is None or baseline.servers is None:
        return None
    return Application.of(plan, baseline.member, baseline.servers, share=1.0, is_relieved=True)


def describe_scaling(application: Application) -> str:
    """State how an application is priced, and whether that is an assumption."""
    model = application.model
    scaling = application.scaling
    if application.replica.scaling is None:
        assumed = "keep its replicas" if scaling is None else "autoscale with Ray Serve's default delays"
        return f"The scaling of {model} is unknown. It is assumed to {assumed}, which gives the smaller saving."
    if scaling is None:
        return f"{model} does not autoscale in Ray Serve, so it is priced as a fixed fleet."

    text = (
        f"{model} is priced as it autoscales in Ray Serve, with `min_replicas={scaling.min_replicas}` and a downscale "
        f"delay of {formatting.duration(scaling.downscale_delay_s)}."
    )
    if application.planned > scaling.max_replicas:
        text += (
            f" That assumes {application.planned} replicas at the peak, above `max_replicas={scaling.max_replicas}`."
        )
    return text


def baseline_scaling_notes(plan: Plan) -> list[str]:
    """Return a note on the baseline's scaling if it is an application."""
    application = baseline_application(plan)
    return [] if application is None else [describe_scaling(application)]
