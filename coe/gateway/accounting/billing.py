"""Prices every call to a model and writes it to the route's ledger."""

from __future__ import annotations

import logging
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

from coe.cost.hosted import listed_price
from coe.cost.tokens import TokenUsage, known_usd, missing_price
from coe.gateway.accounting.in_flight_calls import BegunCalls
from coe.gateway.calls import CHEAP, OTHER, Call
from coe.gateway.config import LanguageModel
from coe.io.web.clock import now_s
from coe.ledger import Ledger, LedgerLimits
from coe.types import TokenPrice
from coe.types.records import BatchRun, NodeSpan, Record
from coe.types.sums import HOUR_S

log = logging.getLogger("coe.gateway")

RENT_SPAN_S = 10.0
"""The interval at which the rent of self-hosted servers is written to the ledger."""


def ledger_path(folder: Path, at_s: float) -> Path:
    """Return a unique path for a ledger that begins at `at_s`."""
    timestamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime(at_s))
    return folder / f"{timestamp}-{uuid.uuid4().hex[:8]}.jsonl"


class Billing:
    """Prices the calls of one route and writes them to its ledger.

    A call to a server that is paid by the hour costs its share of the server's time: each second is split equally
    among the calls in flight. The ledger gets that server's hours, and no fee for the call. The hours of servers that
    `coe` runs are written by `coe.gateway.accounting.rent_meter`.

    Args:
        models: The route's models by name.
        fingerprint: The route's fingerprint, which identifies its ledgers.
        ledger_dir: The folder for the ledger, or None to write none.
        limits: The limits of the ledger.
        clock: Returns the current time in seconds.
        rented_elsewhere: The models whose hours are in another route's ledger and must not be counted twice.
        has_rent: Returns whether this gateway, rather than another one, records the hours.

    Raises:
        InvalidInput: If the ledger cannot be written.
    """

    def __init__(
        self,
        models: Mapping[str, LanguageModel],
        fingerprint: str,
        ledger_dir: str | None = None,
        limits: LedgerLimits | None = None,
        clock: Callable[[], float] = now_s,
        rented_elsewhere: Collection[str] = (),
        has_rent: Callable[[], bool] = lambda: True,
    ) -> None:
        self.fingerprint = fingerprint
        self._models = models
        self._models_by_served_name = {model.openai: model for model in models.values()}
        self._clock = clock
        self._reported_missing_prices: set[tuple[str, str]] = set()

        self._rented_elsewhere = frozenset(rented_elsewhere)
        self._has_rent = has_rent
        self._rent_recorded_until_s = clock()
        self._in_flight: Counter[str] = Counter()
        self._time_meters: dict[str, tuple[float, float]] = {}
        """Model -> the latest reading of `_advance_time_meter`, and its time."""

        self._ledger: Ledger | None = None
        self._begun_calls: BegunCalls | None = None
        if ledger_dir is not None:
            path = ledger_path(Path(ledger_dir), clock())
            self._ledger = Ledger(path, fingerprint, clock(), limits, clock)
            self._begun_calls = BegunCalls(path, [*models, OTHER])

    # --- Calls ---

    def begin_call(self, call: Call) -> None:
        """Record that a call has begun."""
        call.busy_before_s = self._advance_time_meter(call.model, call.start_s)
        self._in_flight[call.model] += 1
        if self._begun_calls is not None:
            self._begun_calls.add(call.model)

    def end_call(self, call: Call) -> None:
        """Set the tokens and the cost of a call that has ended, and write it to the ledger."""
        time_share_s = self._advance_time_meter(call.model, call.end_s) - call.busy_before_s
        self._in_flight[call.model] -= 1

        usage = TokenUsage.if_known(call.usage)
        call.tokens = usage
        model = self._models.get(call.model) or self._models_by_served_name.get(call.model)

        busy_s = 0.0
        if not call.may_be_billed:
            call.usd = 0.0
        elif call.replica is not None:
            busy_s = time_share_s
            call.usd = call.replica.usd(usage, busy_s) if call.status == "ok" else 0.0
        elif model is not None and model.usd_per_hour is not None:
            busy_s = time_share_s
            call.usd = model.usd_per_hour * busy_s / HOUR_S
        elif call.has_list_price:
            price = self._list_price(call) if model is None else model.price
            call.usd = known_usd(price, usage, call.service_tier)
            if call.usd is None and price is not None and usage is not None:
                self._warn_of_missing_price(call.model, missing_price(price, usage, call.service_tier))

        is_paid_as_rent = busy_s or call.replica is not None
        self.record(
            BatchRun(
                call.request.tier,
                member=call.model,
                node_type=call.model,
                share=1.0,
                items=1,
                start_s=call.start_s,
                busy_s=busy_s,
                status=call.status,
                fee_usd=0.0 if is_paid_as_rent or call.usd is None else call.usd,
                audit=call.request.is_extra,
                prompt_tokens=0 if usage is None else usage.prompt_tokens,
                completion_tokens=0 if usage is None else usage.completion_tokens,
                unpriced=int(call.usd is None),
            )
        )

    def record_orphaned_call(self, model: str) -> None:
        """Record a call that a killed gateway began but did not record, as a failed call of unknown cost."""
        self.record(
            BatchRun(
                CHEAP,
                member=model,
                node_type=model,
                share=1.0,
                items=1,
                start_s=self._clock(),
                busy_s=0.0,
                status="failed",
                unpriced=1,
            )
        )

    @property
    def is_busy(self) -> bool:
        """Whether calls are in flight."""
        return self._in_flight.total() > 0

    def _advance_time_meter(self, model: str, at_s: float) -> float:
        """Advance a model's time meter to `at_s` and return its reading.

        With n calls in flight, the meter runs at 1/n of real time. A call's share of the server's time is therefore
        the difference between the readings at its end and its beginning.
        """
        reading_s, updated_s = self._time_meters.get(model, (0.0, at_s))
        reading_s += (at_s - updated_s) / max(1, self._in_flight[model])
        self._time_meters[model] = (reading_s, at_s)
        return reading_s

    def _list_price(self, call: Call) -> TokenPrice | None:
        """Return the price of a model that is not in coe.yaml. List prices do not apply to self-hosted servers."""
        provider = self._models.get(call.provider)
        if provider is not None and provider.usd_per_hour is not None:
            return None
        return listed_price(call.model, () if provider is None else provider.at)

    def _warn_of_missing_price(self, model: str, key: str) -> None:
        if (model, key) not in self._reported_missing_prices:
            self._reported_missing_prices.add((model, key))
            log.warning("calls to %s have an unknown price: add %s to its price in coe.yaml", model, key)

    # --- The ledger ---

    def record(self, record: Record) -> None:
        """Append a record to the ledger, if there is one."""
        if self._ledger is not None:
            self._ledger.append(record)

    def flush(self) -> None:
        """Write the buffered records on the ledger's own thread."""
        if self._clock() - self._rent_recorded_until_s >= RENT_SPAN_S:
            self._record_rent()
        if self._ledger is not None:
            self._ledger.flush_in_background()

    def close(self) -> None:
        """Write the remaining records and close the ledger."""
        self._record_rent()
        if self._ledger is not None and self._begun_calls is not None:
            self._ledger.close()
            self._begun_calls.close()

    def _record_rent(self) -> None:
        """Record the time since the last call of this method for each server that is paid by the hour."""
        start_s = self._rent_recorded_until_s
        end_s = self._clock()
        self._rent_recorded_until_s = end_s
        if not self._has_rent():
            return

        for name, model in self._models.items():
            if model.usd_per_hour is not None and model.server is None and name not in self._rented_elsewhere:
                self.record(NodeSpan(name, 1, model.usd_per_hour, start_s, end_s))
