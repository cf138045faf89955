"""Keeps the audits' window, the drift and shift alerts and the debt of `tighten` across restarts and changes of plan.

The state belongs to the models and gates, so a new placement continues it and a new cascade does not. It is stored
twice: beside the ledger, which outlives the cluster, and in Ray, which outlives the router's node.

A store is read before every write. A state that is damaged, or of a newer release, is reported and never replaced.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import math
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from copy import deepcopy
from pathlib import Path
from typing import Any, ClassVar, Literal, Protocol, Self

from pydantic import BaseModel, Field, model_validator

from coe.errors import NewerVersion, check_version
from coe.ledger.report.sums.audits import AuditSums
from coe.ledger.report.sums.drift import AuditWindow, ClassMonitor, DriftAlert
from coe.ledger.report.sums.shift import ShiftState
from coe.ledger.sums_file import replace_file
from coe.router.tightening import Debt, GateController
from coe.serving.live_totals import LiveTotals
from coe.types import Plan
from coe.types.base import ExtendedModel

log = logging.getLogger("coe.router")

SAVE_INTERVAL_S = 5.0
"""The time between checkpoints, which is the most that a killed router forgets."""
CLOSE_TIMEOUT_S = 2.0

_TIER_FIELDS = {"members", "rule", "quorum", "threshold", "carry", "dispatch"}
_MEMBER_FIELDS = {"name", "runner", "model", "weights", "options", "sha256"}
"""The fields that are always part of a state's key. Others count only if they are set, so new ones change no key."""


class DriftState(ExtendedModel):
    """A checkpoint of the audit window, the alerts and the debt, taken at `at_s`."""

    added: ClassVar[tuple[str, ...]] = ("shift",)
    kind: Literal["drift_state"] = "drift_state"
    version: Literal[1] = 1
    at_s: float
    window: AuditWindow
    alert: DriftAlert
    debt: Debt
    classes: dict[int, ClassMonitor] = Field(default_factory=dict)
    shift: ShiftState | None = None

    @model_validator(mode="after")
    def _check_ranges(self) -> Self:
        are_classes_valid = all(entry.window.is_valid and entry.alert.is_valid for entry in self.classes.values())
        are_audits_valid = self.window.is_valid and self.alert.is_valid and are_classes_valid
        is_shift_valid = self.shift is None or self.shift.is_valid
        if not (are_audits_valid and is_shift_valid and self.debt.answers >= 0 and self.debt.unit >= 1):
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
        path = self.path(key)
        return path.read_bytes() if path.exists() else None

    def store_drift_state(self, key: str, content: bytes) -> None:
        """Replace the state under a key."""
        replace_file(self.path(key), content)

    def path(self, key: str) -> Path:
        """Return the file of a key."""
        return self._folder / f".drift-{key}.json"


class DriftMemory:
    """Restores, shares and saves the state of one active plan. A failing store is logged and never stops a router.

    Args:
        totals: The plan's totals, which must have received the audit settings if there are any.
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
        self._unreadable: dict[DriftStore, str] = {}  # store -> alert
        self._unread = set(stores)
        self._restored_at_s = -math.inf
        self._found: DriftState | None = None  # a state that a store returned only after the start
        self._writer = ThreadPoolExecutor(max_workers=1, thread_name_prefix="coe-drift")
        self._is_finished = False

        if totals.shared is not None and controller is not None:
            totals.shared.take_debt_change = controller.take_change

        if (state := self._load()) is not None:
            self._restore(state)

    def alerts(self) -> list[str]:
        """Return an alert for each store whose state cannot be read."""
        return list(self._unreadable.copy().values())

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

            found, self._found = self._found, None
            if found is not None:
                self._restore(found)

            state = self._snapshot()
            if (
                found
                or self._failing
                or self._unread
                or self._unreadable
                or state.window != saved.window
                or state.debt != saved.debt
                or state.shift != saved.shift
            ):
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
        return self._totals.service_audits

    def _snapshot(self) -> DriftState:
        debt = Debt() if self._controller is None else self._controller.debt
        audits = self._audits
        shift = self._totals.service_shift
        state = DriftState(
            at_s=self._clock(),
            window=audits.window,
            alert=audits.alert,
            debt=debt,
            classes=audits.classes,
            shift=None if shift is None else shift.state,
        )
        return deepcopy(state)

    def _restore(self, state: DriftState) -> None:
        self._restored_at_s = state.at_s
        self._audits.window = state.window
        self._audits.alert = state.alert
        self._audits.classes = state.classes
        if (shift := self._totals.service_shift) is not None:
            shift.restore(state.shift)
        if self._totals.shared is not None:
            self._totals.shared.debt = state.debt
        if self._controller is not None:
            self._controller.adopt(state.debt)

    def _load(self) -> DriftState | None:
        """Return the latest state in any store."""
        states = []
        for store in self._stores:
            try:
                states.append(self._read(store))
            except Exception as error:  # The head node may be restarting.
                log.warning("cannot read drift state %s yet: %s", self.key, error)

        return max(filter(None, states), key=lambda state: state.at_s, default=None)

    def _read(self, store: DriftStore) -> DriftState | None:
        """Return a store's state, or None if it has none that can be read. Errors of the store propagate."""
        try:
            content = store.load_drift_state(self.key)
            state = None if content is None else _parse(content)
        except NewerVersion:
            self._report(store, "was written by a newer release of coe. Upgrade coe")
        except ValueError, PermissionError:
            self._report(store, "is damaged, or private to another user. Restore it")
        else:
            self._unreadable.pop(store, None)
            self._unread.discard(store)
            return state
        return None

    def _report(self, store: DriftStore, problem: str) -> None:
        place, reset = "Ray's memory", "restart Ray"
        if isinstance(store, FolderStore):
            place, reset = str(store.path(self.key)), "remove the file"

        alert = (
            f"The drift state in {place} {problem}, or {reset} to discard it. Until then, it is not updated, and an "
            "earlier drift alert may be missing."
        )
        if self._unreadable.get(store) != alert:
            log.warning("%s", alert)
        self._unreadable[store] = alert

    def _save(self, state: DriftState) -> None:
        for store in self._stores:
            try:
                self._save_to(store, state)
                self._failing.discard(store)
            except Exception as error:  # The disk may be full, or the head node may be restarting.
                if store not in self._failing:
                    log.warning("cannot store the drift state, so a restart may forget recent audits: %s", error)
                self._failing.add(store)

    def _save_to(self, store: DriftStore, state: DriftState) -> None:
        """Replace a store's state, unless it cannot be read or has an alert that this router has missed."""
        is_first_read = store in self._unread
        stored = self._read(store)
        if store in self._unreadable:
            return

        is_missed = is_first_read and stored is not None and stored.at_s > self._restored_at_s
        if is_missed and state.alert.since_s is None:
            self._found = stored
        else:
            store.store_drift_state(self.key, state.model_dump_json().encode())


def _parse(content: bytes) -> DriftState:
    """Read a state. Raise `NewerVersion`, or `ValueError` if it is damaged."""
    fields = json.loads(content)
    if isinstance(fields, dict):
        check_version("drift state", fields.get("version"))
    return DriftState.model_validate_json(content)


def _fingerprint_of_answers(plan: Plan) -> str:
    """Return a digest of the parts of a plan that determine its answers. It is the same in every release."""
    gates = plan.cascade.model_dump(mode="json", include={"top_k", "temperatures"})
    gates["tiers"] = [_key_fields(tier, _TIER_FIELDS) for tier in plan.cascade.tiers]
    models = {
        member.name: _key_fields(member, _MEMBER_FIELDS)
        for member in plan.pool.members
        if member.name in plan.cascade.members
    }

    text = json.dumps([gates, models, plan.pool.classes], sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def _key_fields(value: BaseModel, always: set[str]) -> dict[str, Any]:
    if_set = value.model_dump(mode="json", exclude={"description"}, exclude_defaults=True)
    return if_set | value.model_dump(mode="json", include=always)
