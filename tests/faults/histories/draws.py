"""What a seed decides: the plan, the clients and the faults."""

import random
from dataclasses import dataclass
from functools import cache

from coe.types import Audits, Cascade, Plan, Tier
from coe.types.cascades import Borderline
from tests.support import factories
from tests.support.plan_case import planned

LAST = "large"
VOTERS = ("small", "middle")
STRICT, LOOSE = 0.8, 0.6
"""The thresholds of the tier before the last."""
FIRST_OF_THREE = 0.95
SLO_S = 1.0


@dataclass(frozen=True)
class Setting:
    """One history.

    Attributes:
        replicas: Those of each model.
        credit: That of `at_peak`, or None.
        live_share: That of shadow mode, or None.
        errs_at_peak: Whether the borderline answers differ at the peak, or else before it.
        tries: How often a client sends a query that gets no answer.
        fault: What happens to one model: an input hangs it, an input crashes it, or a replica is killed.
        companions: The harmless items in the request with a bad input.
        change: What happens to the routers: all get a new plan, or one is replaced.
        notice_s: The time for which a stopped replica is still listed.
        replacement_s: The further time until its successor runs.
        hop_s: The time of a call between routers.
    """

    seed: int
    routers: int
    replicas: int
    tiers: int
    credit: float | None
    live_share: float | None
    tighten: bool
    has_peak: bool
    errs_at_peak: bool
    has_load_test: bool
    repeats_ids: bool
    tries: int
    retry_after_s: float
    fault: str
    victim: str
    companions: int
    change: str
    change_s: float
    notice_s: float
    replacement_s: float
    hop_s: float

    @property
    def voters(self) -> tuple[str, ...]:
        """The model of each tier before the last."""
        return VOTERS[: self.tiers - 1]

    @property
    def audits(self) -> Audits:
        """Audits whose bounds miss so rarely that a miss is a fault."""
        share = 0.5 if self.live_share is None else 1.0
        return Audits(share=share, usd_per_hour=1000.0, alarm_above=0.2, delta=1e-5, tighten=self.tighten)

    def plan(self) -> Plan:
        """Return the plan to serve."""
        plan = _plan_with(self.tiers)
        cascade = plan.cascade
        if self.credit is not None:
            figures = {"peak_epsilon": 0.6, "peak_upper_bound": 0.5, "share": 0.4, "accuracy": 0.9}
            cascade = cascade.with_borderline(Borderline(bar=LOOSE, credit=self.credit, **figures))
        if self.live_share is not None:
            cascade = cascade.model_copy(update={"shadow_of": LAST, "live_share": self.live_share})

        placements = tuple(p.model_copy(update={"replicas": self.replicas}) for p in plan.placements)
        router = plan.router.model_copy(update={"replicas": self.routers})
        return plan.model_copy(update={"cascade": cascade, "placements": placements, "router": router})


def draw_setting(seed: int) -> Setting:
    """Return the setting of a seed."""
    rng = random.Random(seed)
    tiers = rng.choice([2, 3])
    mode = rng.choice(["plain", "at_peak", "at_peak", "shadow"])

    return Setting(
        seed=seed,
        routers=rng.choice([1, 2, 2, 3]),
        replicas=rng.choice([1, 2, 2, 3, 4]),
        tiers=tiers,
        credit=rng.choice([0.1, 0.25, 0.5]) if mode == "at_peak" else None,
        live_share=rng.choice([0.0, 0.1, 0.5]) if mode == "shadow" else None,
        tighten=mode != "shadow" and rng.random() < 0.25,
        has_peak=rng.random() < (0.6 if mode == "at_peak" else 0.1),
        errs_at_peak=rng.random() < 0.5,
        has_load_test=rng.random() < 0.25,
        repeats_ids=rng.random() < 0.5,
        tries=rng.choice([1, 3, 20]),
        retry_after_s=rng.choice([0.0, 1.0, 3.0]),
        fault=rng.choice(["", "hang", "hang", "crash", "crash", "kill"]),
        victim=rng.choice([LAST, LAST, VOTERS[0]]),
        companions=rng.choice([0, 0, 3]),
        change=rng.choice(["", "update", "restart"]),
        change_s=rng.uniform(1, 50),
        notice_s=rng.uniform(0, 10),
        replacement_s=rng.choice([2.0, 15.0, 60.0]),
        hop_s=rng.choice([0.001, 0.05]),
    )


@cache
def _plan_with(tiers: int) -> Plan:
    thresholds = (FIRST_OF_THREE, STRICT)[3 - tiers :]
    gates = [Tier(members=(name,), rule="score", threshold=bar) for name, bar in zip(VOTERS, thresholds, strict=False)]
    cascade = Cascade(tiers=(*gates, Tier(members=(LAST,))))

    speeds = factories.profiles({"small": 0.001, "middle": 0.001, LAST: 0.02}, {"T4": 1.0})
    settings = {"waits_for_slow_calls": True, "restarts_hung_replicas": True, "max_accuracy_loss": 0.5}
    return planned(cascade, profiles=speeds, rate_per_s=40.0, latency_s=SLO_S, **settings)
