"""Histories of the real routers keep the guide's promises. See `tests.faults.histories`."""

from dataclasses import replace

import pytest

from tests.faults.histories.draws import Setting, draw_setting
from tests.faults.histories.promises import broken_promises
from tests.faults.histories.world import run_history

FAST_SEEDS = 12
SLOW_SEEDS = 40

RETRIED = Setting(tries=50, end_s=48.0)
AT_PEAK = Setting(credit=0.25, has_peak=True)
SHADOW = Setting(live_share=0.0, next_share=0.5, change="update", change_s=2.5)
SCENARIOS = {
    "retries at a peak": replace(AT_PEAK, tries=3),
    "load test before a peak": replace(AT_PEAK, has_load_test=True),
    "errors at a peak": replace(AT_PEAK, errs_at_peak=True),
    "repeated ID": Setting(live_share=0.5, repeats_ids=True, end_s=48.0),
    "good labels and the next share": replace(SHADOW, labels="good"),
    "bad labels and the next share": replace(SHADOW, labels="bad"),
    "labels and then drift": replace(SHADOW, labels="drifting", change=""),
    "labeled bulk request behind a load test": draw_setting(2255),
    "retried hang": replace(RETRIED, fault="hang"),
    "retried crash": replace(RETRIED, fault="crash"),
    "retried crash with a slow replacement": replace(RETRIED, fault="crash", companions=3, replacement_s=60.0),
    "retried crash of a voter": replace(RETRIED, fault="crash", victim="small", replicas=4),
    "hang and trial that hold all slots of a router": Setting(fault="hang", routers=3, replicas=3, end_s=12.0),
    "hang that holds the only slot of a router": Setting(fault="hang", routers=4, end_s=12.0),
    "hang while tighten escalates every answer": draw_setting(9779),
    "killed replica beside two others": Setting(fault="kill", replicas=3),
    "killed replica that is unlisted at once": draw_setting(8638),
    "paused replica": Setting(fault="pause", replicas=1),
    "uploads beside a crash": Setting(has_uploads=True, routers=1, replicas=1, fault="crash"),
    "uploads at a peak": replace(AT_PEAK, has_uploads=True, routers=1, replicas=1),
}


@pytest.fixture(scope="module", autouse=True)
def plans():
    """Plan once, outside the time of any test."""
    return [Setting(tiers=tiers).plan() for tiers in (2, 3)]


def case(setting, name, *, is_slow=False):
    """Return a test's parameter. A report on labels takes over a second with its imports."""
    return pytest.param(setting, id=name, marks=[pytest.mark.slow] * (is_slow or bool(setting.labels)))


@pytest.mark.parametrize(
    "setting",
    [
        *(case(setting, name) for name, setting in SCENARIOS.items()),
        *(case(draw_setting(seed), f"seed {seed}", is_slow=seed >= FAST_SEEDS) for seed in range(SLOW_SEEDS)),
    ],
)
def test_a_history_keeps_every_promise(setting):
    assert broken_promises(run_history(setting)) == []
