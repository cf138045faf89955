"""What a seed decides: the plan, the clients and the faults."""

import random
from dataclasses import dataclass
from functools import cache

from coe.placement.solver.pins import Pin
from coe.types import Audits, Cascade, Plan, Tier
from coe.types.cascades import Borderline, Certificate
from coe.types.plan_parts import PlanCosts
from tests.support import factories
from tests.support.plan_case import planned

LAST = "large"
VOTERS = ("small", "middle")
STRICT, LOOSE = 0.8, 0.6
"""The thresholds of the tier before the last."""
FIRST_OF_THREE = 0.95
SLO_S = 1.0
LAST_ITEM_S = 0.06
"""The planned time of the last model per item. It is long, so that a few queries make a peak."""
BATCH_SIZES = {"small": 16, "middle": 16, LAST: 4}
MAX_LOSS = 0.5


@dataclass(frozen=True)
class Setting:
    """One history. The defaults describe a service without trouble.

    Attributes:
        replicas: Those of each model.
        credit: That of `at_peak`, or None.
        live_share: That of shadow mode, or None.
        next_share: That of the plan after an update.
        errs_at_peak: Whether the borderline answers differ at the peak, or else before it.
        has_uploads: Whether a client sends more large items than a router may hold.
        labels: The traffic of a client whose first queries get labels: "good", "bad", or "drifting" from one to the
            other.
        tries: How often a client sends a query that gets no answer.
        fault: What happens to one model: an input makes it "hang" or "crash"; or a replica suffers a "kill", a "pause",
            or the loss of its "node".
        companions: The harmless items in the request with a bad input.
        change: What happens to the routers: all get an "update" of their plan, or one a "restart".
        end_s: The time at which the clients stop.
        notice_s: The time for which a stopped replica is still listed.
        replacement_s: The further time until its successor runs.
        hop_s: The time of a call between routers.
    """

    seed: int = 0
    routers: int = 2
    replicas: int = 2
    tiers: int = 2
    credit: float | None = None
    live_share: float | None = None
    next_share: float | None = None
    tighten: bool = False
    has_peak: bool = False
    errs_at_peak: bool = False
    has_load_test: bool = False
    has_uploads: bool = False
    labels: str = ""
    repeats_ids: bool = False
    tries: int = 1
    retry_after_s: float = 1.0
    fault: str = ""
    victim: str = LAST
    companions: int = 0
    change: str = ""
    change_s: float = 4.0
    end_s: float = 8.0
    notice_s: float = 2.0
    replacement_s: float = 4.0
    hop_s: float = 0.001

    @property
    def audits(self) -> Audits:
        """Audits whose bounds miss so rarely that a miss is a fault."""
        share = 0.5 if self.live_share is None else 1.0
        return Audits(share=share, usd_per_hour=1000.0, alarm_above=0.2, delta=1e-5, tighten=self.tighten)

    def plan(self, *, is_updated: bool = False) -> Plan:
        """Return the first plan to serve, or that of the update."""
        live_share = self.next_share if is_updated and self.next_share is not None else self.live_share
        return _plan(self.tiers, self.replicas, self.routers, self.credit, live_share)


def draw_setting(seed: int) -> Setting:
    """Return the setting of a seed. Each has only some of the features, so that it is cheap and none hides another."""
    rng = random.Random(seed)
    mode = rng.choice(["plain", "plain", "at_peak", "at_peak", "shadow"])
    labels = rng.choice(["good", "bad", "drifting"]) if mode == "shadow" and rng.random() < 0.25 else ""

    # A fault or an overload would leave a verdict too few queries.
    fault = "" if labels else rng.choice(["", "hang", "hang", "crash", "crash", "kill", "pause", "node"])
    has_peak = not labels and rng.random() < (0.6 if mode == "at_peak" else 0.1)
    end_s = rng.choice([12.0, 24.0, 48.0]) if fault in ("hang", "crash", "node") else 8.0

    return Setting(
        seed=seed,
        routers=rng.choice([1, 2, 2, 3, 4]),
        replicas=rng.choice([1, 2, 2, 3, 4]),
        tiers=rng.choice([2, 2, 3]),
        credit=rng.choice([0.1, 0.25, 0.5]) if mode == "at_peak" else None,
        live_share=rng.choice([0.0, 0.1, 0.5]) if mode == "shadow" else None,
        next_share=rng.choice([0.1, 0.5]) if mode == "shadow" else None,
        tighten=mode != "shadow" and rng.random() < 0.2,
        has_peak=has_peak,
        errs_at_peak=rng.random() < 0.5,
        has_load_test=rng.random() < 0.25,
        has_uploads=not labels and rng.random() < 0.1,
        labels=labels,
        repeats_ids=rng.random() < 0.5,
        tries=rng.choice([1, 3, 50]),
        retry_after_s=rng.choice([0.0, 1.0, 3.0]),
        fault=fault,
        victim=rng.choice([LAST, LAST, VOTERS[0]]),
        companions=rng.choice([0, 0, 3]),
        change=rng.choice(["", "update", "restart"]),
        change_s=rng.uniform(0, 0.75 * end_s),
        end_s=end_s,
        notice_s=rng.uniform(0, 10),
        replacement_s=rng.choice([1.0, 4.0, 30.0]),
        hop_s=rng.choice([0.001, 0.05]),
    )


@cache
def _plan(tiers: int, replicas: int, routers: int, credit: float | None, live_share: float | None) -> Plan:
    plan = _placed(tiers)
    cascade = plan.cascade
    if credit is not None:
        figures = {"peak_epsilon": 0.6, "peak_upper_bound": 0.5, "share": 0.4, "accuracy": 0.9}
        cascade = cascade.with_borderline(Borderline(bar=LOOSE, credit=credit, **figures))
    if live_share is not None:
        certificate = _certificate(cascade)
        cascade = cascade.model_copy(update={"shadow_of": LAST, "live_share": live_share, "certificate": certificate})
        costs = PlanCosts(**{field: getattr(plan, field) for field in PlanCosts.model_fields})
        plan = plan.model_copy(update={"after_shadow": costs})

    placements = tuple(p.model_copy(update={"replicas": replicas}) for p in plan.placements)
    router = plan.router.model_copy(update={"replicas": routers})
    return plan.model_copy(update={"cascade": cascade, "placements": placements, "router": router})


def _certificate(cascade: Cascade) -> Certificate:
    """Return a made-up certificate, by which the plans of one cascade share their evidence."""
    return Certificate(
        claim="excess",
        reference=LAST,
        epsilon=MAX_LOSS,
        delta=0.05,
        items=400,
        losses=0,
        upper_bound=0.01,
        method="made up",
        data_fingerprint="rows",
        cascade_fingerprint=cascade.tiers_fingerprint(),
    )


@cache
def _placed(tiers: int) -> Plan:
    thresholds = (FIRST_OF_THREE, STRICT)[3 - tiers :]
    gates = [Tier(members=(name,), rule="score", threshold=bar) for name, bar in zip(VOTERS, thresholds, strict=False)]
    cascade = Cascade(tiers=(*gates, Tier(members=(LAST,))))

    speeds = factories.profiles({"small": 0.001, "middle": 0.001, LAST: LAST_ITEM_S}, {"T4": 1.0})
    settings = {"waits_for_slow_calls": True, "restarts_hung_replicas": True, "max_accuracy_loss": MAX_LOSS}
    pins = tuple(Pin(name, frozenset({"t4-node"}), batch_size=BATCH_SIZES[name]) for name in cascade.members)
    return planned(cascade, profiles=speeds, pins=pins, rate_per_s=4.0, latency_s=SLO_S, **settings)
