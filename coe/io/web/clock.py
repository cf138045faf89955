"""The service's clock. It is independent of changes to the wall clock, which must affect neither queries in flight nor the bill.

A machine that sleeps for an hour is rented for it, too, so the clock goes on meanwhile where the system has such a clock.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial


def steady(wall: Callable[[], float] = time.time, monotonic: Callable[[], float] | None = None) -> Callable[[], float]:
    """A clock that shows the wall's time but never jumps: the wall clock is read once, here, and the rest is elapsed time.

    monotonic: by default the seconds since the machine was started, sleep included; `time.monotonic` leaves it out on Linux.
    """
    has_boottime = hasattr(time, "CLOCK_BOOTTIME")
    by_default = partial(time.clock_gettime, time.CLOCK_BOOTTIME) if has_boottime else time.monotonic
    elapsed_s = monotonic or by_default
    epoch_s = wall() - elapsed_s()
    return lambda: epoch_s + elapsed_s()


now_s = steady()
"""Seconds since the Unix epoch, the same for everything in this process."""
