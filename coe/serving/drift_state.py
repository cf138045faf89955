"""Keeps the audits' window, the drift alert and the debt of `tighten` across restarts and changes of plan.

The state belongs to the models and gates, so a new placement continues it and a new cascade does not. It is stored
twice: beside the ledger, which outlives the cluster, and in Ray, which outlives the router's node.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from copy import deepcopy
from pathlib import Path
from typing import Protocol, Self

from pydantic import model_validator

from coe.ledger.sums_file import replace_file
from coe.report.sums.audits import AuditSums
from coe.report.sums.drift import AuditWindow, DriftAlert
from coe.router.tightening import Debt, GateController
from coe.serving.live_totals import LiveTotals
from coe.types import FrozenModel, Plan

log = logging.getLogger("coe.router")

SAVE_INTERVAL_S = 5.0
"""The time between checkpoints, which is the most that a killed router forgets."""
CLOSE_TIMEOUT_S = 2.0


class DriftState(FrozenModel):
    """A checkpoint of the audit window, the drift alert and the debt, taken at `at_s`."""

    at_s: float
    window: AuditWindow
    alert: DriftAlert
    debt: Debt

    @model_validator(mode="after")
    def _check_ranges(self) -> Self:
        if not (self.window.is_valid and self.alert.is_valid and self.debt.answers >= 0 and self.debt.unit >= 1):
            raise ValueError("a value is out of range")
        return self


class DriftStore(Protocol):
    """A place for serialized states. Its calls may block."""

    def load_drift_state(self, key: str) -> bytes | None:
        """Return the state that was last stored under a key, if any."""

    def store_drift_state(self, key: str, content: bytes) -> None:
        """Replace the state under a key."""


class FolderStore:
    """Stores states as hidden files in the ledger's folder, which the ledger's readers ignore."""

    def __init__(self, folder: str) -> None:
        self._folder = Path(folder).expanduser()

    def load_drift_state(self, key: str) -> bytes | None:
        """Return the state that was last stored under a key, if any."""
        path = self._path(key)
        return path.read_bytes() if path.exists() else None

    def store_drift_state(self, key: str, content: bytes) -> None:
        """Replace the state under a key."""
        replace_file(self._path(key), content)

    def _path(self, key: str) -> Path:
        return self._folder / f".drift-{key}.json"


class DriftMemory:
    """Restores, shares and saves the state of one active plan. A failing store is logged and never stops a router.

    Args:
        totals: The plan's totals, which must have received the audit settings.
        controller: The controller of `tighten`, if that is on.
        stores: The places for checkpoints.
        clock: Returns the time in seconds.
    """

    def __init__(
        self,
        totals: LiveTotals,
        controller: GateController | None,
        stores: Sequence[DriftStore],
        clock: Callable[[], float],
    ) -> None:
        self.key = _fingerprint_of_answers(totals.running.plan)
        self._totals = totals
        self._controller = controller
        self._stores = stores
        self._clock = clock
        self._failing: set[DriftStore] = set()
        self._writer = ThreadPoolExecutor(max_workers=1, thread_name_prefix="coe-drift")
        self._is_finished = False

        if totals.shared is not None and controller is not None:
            totals.shared.take_debt_change = controller.take_change

        if (state := self._load()) is not None:
            self._restore(state)

    def hand_over(self, successor: DriftMemory | None) -> None:
        """Save the final state, and pass it to the router's next plan if that has the same models and gates."""
        if successor is not None and successor.key == self.key:
            successor._restore(self._snapshot())
        self.close(timeout_s=0.0)

    def adopt_shared_debt(self) -> None:
        """Let the controller follow the audits of all routers. Call this after each exchange of totals."""
        if self._totals.shared is not None and self._controller is not None:
            self._controller.adopt(self._totals.shared.debt)

    async def save_periodically(self) -> None:
        """Save each new state until canceled."""
        saved = self._snapshot()
        write = None
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            if self._is_finished or (write is not None and not write.done()):
                continue

            state = self._snapshot()
            if self._failing or state.window != saved.window or state.debt != saved.debt:
                write = self._writer.submit(self._save, state)
                saved = state

    def close(self, timeout_s: float = CLOSE_TIMEOUT_S) -> None:
        """Save the final state, unless that was done. The wait is limited, since the cluster may be shutting down."""
        if self._is_finished:
            return

        self._is_finished = True
        wait([self._writer.submit(self._save, self._snapshot())], timeout_s)
        self._writer.shutdown(wait=False)

    @property
    def _audits(self) -> AuditSums:
        """The audits of the whole service."""
        shared = self._totals.shared
        return self._totals.running.audits if shared is None else shared.totals.audits

    def _snapshot(self) -> DriftState:
        debt = Debt() if self._controller is None else self._controller.debt
        return deepcopy(DriftState(at_s=self._clock(), window=self._audits.window, alert=self._audits.alert, debt=debt))

    def _restore(self, state: DriftState) -> None:
        self._audits.window = state.window
        self._audits.alert = state.alert
        if self._totals.shared is not None:
            self._totals.shared.debt = state.debt
        if self._controller is not None:
            self._controller.adopt(state.debt)

    def _load(self) -> DriftState | None:
        """Return the latest state in any store."""
        states = []
        for store in self._stores:
            try:
                if (content := store.load_drift_state(self.key)) is not None:
                    states.append(DriftState.model_validate_json(content))
            except Exception as error:  # The file may be damaged, or the head node may be restarting.
                log.warning("cannot read drift state %s, so earlier audits may be forgotten: %s", self.key, error)

        return max(states, key=lambda state: state.at_s, default=None)

    def _save(self, state: DriftState) -> None:
        content = state.model_dump_json().encode()
        for store in self._stores:
            try:
                store.store_drift_state(self.key, content)
                self._failing.discard(store)
            except Exception as error:  # The disk may be full, or the head node may be restarting.
                if store not in self._failing:
                    log.warning("cannot store the drift state, so a restart may forget recent audits: %s", error)
                self._failing.add(store)


def _fingerprint_of_answers(plan: Plan) -> str:
    """Return a digest of the parts of a plan that determine its answers."""
    gates = plan.cascade.model_dump(mode="json", include={"tiers", "top_k", "temperatures"})
    models = {
        member.name: member.model_dump(mode="json", exclude={"description"})
        for member in plan.pool.members
        if member.name in plan.cascade.members
    }

    text = json.dumps([gates, models, plan.pool.classes], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]
