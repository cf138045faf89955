"""The work of a query for one tier, estimated before any model sees it. The mean item of the plan has the work 1.

The estimate follows the plan's size curves. Without a curve, a text's work is its length over the recent mean.
An image file of a few kilobytes can take seconds to decode, so the time that its header suggests counts too.

An item is *large* if it far exceeds what the plan was made for, and a batch of such items would delay other queries.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

from coe.errors import Problem
from coe.router.admission import MAX_BULK_S, max_request_s
from coe.router.capacity import TierCapacity
from coe.router.context import RouterContext
from coe.router.queries import Query, TooMuchWork
from coe.types import Placement, Plan

PLANNED_TIME_FACTOR = 2.0
"""A large image takes at least this many times as long to decode as the plan allows for a whole query."""
CURVE_LENGTH_FACTOR = 2
"""The plan's items are shorter than this multiple of a curve's last size. See `coe.cost.item_work.work_by_length`."""
MEAN_LENGTH_FACTOR = 4
"""Without a curve, a large text has more than this multiple of the mean length."""
LARGE_IMAGES_SHARE = 0.25
"""A batch or a request of large images takes more than this share of the SLO to decode."""
LARGE_TEXTS_SHARE = 0.5
"""The same for a batch of large texts. Their estimate is less certain, since a model may truncate them."""
SHORT_LENGTH = 100
"""The initial mean length if the plan has none, which means that its texts are short."""
MEAN_LENGTH_WINDOW = 1000
"""The number of queries in the moving average of the length."""

_BYTES_PER_CHARACTER = 4


def mean_length(plan: Plan) -> float | None:
    """Return the mean characters of a plan's texts or bytes of its records, or None if it has neither."""
    if not (plan.pool.is_text or plan.pool.is_record):
        return None

    payload = plan.workload.payload
    if payload is None:
        return SHORT_LENGTH
    return payload.item_bytes if plan.pool.is_record else payload.item_bytes / _BYTES_PER_CHARACTER


class WorkEstimate:
    """Estimates the work of queries for one tier, and the time of its batches.

    Args:
        placements: The placements of the tier's members.
        capacity: The tier's replicas.
        slo_s: The time within which a query that reaches the tier should be answered.
        context: The router's settings.
    """

    def __init__(
        self, placements: Sequence[Placement], capacity: TierCapacity, slo_s: float, context: RouterContext
    ) -> None:
        self._planned = [placement for placement in placements if not placement.is_standby]
        self._capacity = capacity
        self._slo_s = slo_s
        self._max_request_s = max_request_s(slo_s)
        self._threads = max(context.decoding_threads.get(placement.deployment, 1) for placement in placements)

        self.curves = list({placement.work_by_length for placement in self._planned if placement.work_by_length})
        is_hosted = all(placement.api is not None for placement in self._planned)
        self._mean_length = None if self.curves or is_hosted else context.mean_length
        self._lengths_seen = 1

        self._max_planned_length = MEAN_LENGTH_FACTOR * (self._mean_length or math.inf)
        if self.curves:
            self._max_planned_length = CURVE_LENGTH_FACTOR * max(curve.sizes[-1] for curve in self.curves)

    # --- Queries ------------------------------------------------------------------------------------------------------

    def record_length(self, length: int) -> None:
        """Update the mean length. Outliers are clipped, so that a few documents do not make documents ordinary."""
        if not self._mean_length:
            return

        self._lengths_seen = min(MEAN_LENGTH_WINDOW, self._lengths_seen + 1)
        self._mean_length += (min(length, self._max_planned_length) - self._mean_length) / self._lengths_seen
        self._max_planned_length = MEAN_LENGTH_FACTOR * self._mean_length

    def as_planned(self, query: Query) -> float:
        """Return a query's work by the plan's curves, for the placement that it slows down most."""
        length = query.length
        if length is None or not self.curves:
            return 1.0
        return max(curve.at(length) for curve in self.curves)

    def at_most(self, query: Query) -> float:
        """Return a high estimate of a query's work, for scheduling."""
        if self.is_large_image(query):
            return max(self.as_planned(query), query.decoding_s / self._item_s)
        if self._mean_length and query.length:
            return max(1.0, query.length / self._mean_length)
        return self.as_planned(query)

    def at_least(self, query: Query) -> float:
        """Return a low estimate, for admission. No text is rejected for a length that its model may truncate."""
        return query.decoding_s / self._threads / self._item_s if self.is_large_image(query) else 1.0

    def is_large(self, query: Query) -> bool:
        """Return whether a query must be kept out of the batches of ordinary queries."""
        if query.decoding_s:
            return self.is_large_image(query)
        if query.length is None or query.length <= self._max_planned_length:
            return False
        return self.at_most(query) * self._capacity.full_batch_s > LARGE_TEXTS_SHARE * self._slo_s

    # --- Images -------------------------------------------------------------------------------------------------------

    def is_large_image(self, query: Query) -> bool:
        """Return whether a query is large because of its decoding time."""
        if not query.decoding_s or query.decoding_s / self._threads <= PLANNED_TIME_FACTOR * self._item_s:
            return False

        request_s = 0.0 if query.request is None else query.request.decoding_s
        together_s = max(query.decoding_s * self._capacity.batch_size, request_s) / self._threads
        return together_s > LARGE_IMAGES_SHARE * self._slo_s

    def check_images(self, queries: Sequence[Query]) -> None:
        """Raise `TooMuchWork` if an image or the whole request takes too long even on idle replicas."""
        large = [query for query in queries if self.is_large_image(query)]
        if not large:
            return

        longest = max(large, key=attrgetter("decoding_s"))
        if longest.decoding_s > self._slo_s:
            where = f"image {queries.index(longest) + 1} of the request"
            rule = f"must be decoded within the latency SLO of {self._slo_s:g} s"
            remedy = "send smaller images, or raise `promise.p99`"
            raise TooMuchWork(Problem(where, rule, f"about {longest.decoding_s:.2g} s", remedy))

        request_s = sum(query.decoding_s for query in large) / (self._threads * self._capacity.saturating_batches)
        if request_s > self._max_request_s:
            rule = f"must have images that can be decoded within {self._max_request_s:g} s"
            remedy = "send fewer or smaller images in one request"
            raise TooMuchWork(Problem("request", rule, f"about {request_s:.0f} s", remedy))

    def latest_start_s(self, query: Query) -> float:
        """Return the time from which a query can no longer be answered before its client stops waiting."""
        if not self.is_large_image(query):
            return min(query.deadline_s, query.arrival_s + MAX_BULK_S)
        return min(query.deadline_s, query.arrival_s + self._max_request_s) - query.decoding_s

    # --- Batches ------------------------------------------------------------------------------------------------------

    def batch_s(self, work: float) -> float:
        """Return the planned time of a batch on the slowest placement."""
        return max(placement.work_s(work) for placement in self._planned)

    def within(self, time_s: float) -> float:
        """Return the work of the largest batch that is planned to take at most `time_s`. It is at least 1."""
        batch_size = self._capacity.batch_size
        if time_s >= self.batch_s(batch_size):
            return max(batch_size, time_s / self._item_s)
        return max(1, bisect_right(range(1, batch_size), time_s, key=self.batch_s))

    @property
    def _item_s(self) -> float:
        """The time per item of a full batch. It is positive even for a model that is planned to take no time."""
        return max(1e-9, self._capacity.full_batch_s / self._capacity.batch_size)
