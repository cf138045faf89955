"""Replicates states between gateways. Each applies its own events at once, and the others get them a second later.

    sharing = Sharing(store, folder)
    sharing.share("routes/gpt-5.5.json", state, read, text)     # starts replicating the state's events
    await sharing.exchange()                                    # called periodically

Every gateway has a copy of each state. It reads the stored state, replays its own pending events on it, and writes it
back with compare-and-swap. If another gateway was faster, it starts over.

- A state records the latest event that it contains from each gateway, so an event counts once however often it is sent.
- Until the store has an event, it is also in a journal file. The next gateway replays what a killed one left there.
- While the store is unavailable, gateways continue with their local copies.
- A busy gateway replays only a sample of its routine events, and adds the rest as sums (`coe.gateway.routes.sums`).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import deque
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

from coe.cost import formatting
from coe.errors import NewerVersion, Unavailable
from coe.gateway.replication.journal import Event, Journal, OrphanedJournal, catch_up
from coe.gateway.replication.store import Store
from coe.gateway.routes.events import Shared
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.sums import carried_sums, is_routine
from coe.io.web.clock import now_s

log = logging.getLogger("coe.gateway")

MAX_WAITING = 20_000
"""The maximum number of pending events in memory. Beyond that, they are kept only in journal files."""
MAX_ORPHANED_PER_EXCHANGE = 2_000
"""The maximum number of a killed gateway's events to replay in one exchange, since requests wait meanwhile."""
MAX_ROUTINE = 100
"""The maximum number of a route's routine events to replay in one exchange."""
MAX_WRITE_ATTEMPTS = 5


class _LocalCopy[S: Shared]:
    """This gateway's copy of one state, which equals the last seen stored state plus the pending events.

    Attributes:
        pending: The events that the stored state may lack.
        is_behind: Whether other gateways were faster at every write attempt of the latest exchange.
    """

    state: S

    def __init__(self, name: str, journal: Journal, stored_text: str | None) -> None:
        self.name = name
        self.pending: deque[Event] = deque()
        self.is_behind = False
        self._journal = journal
        self._stored_text = stored_text

    def attach(self, state: S, read: Callable[[str], S]) -> None:
        """Make `state` the object that holds this copy, and subscribe to its events."""
        self.state = state
        self._read = read
        state.tell = self._on_event

    def _on_event(self, state: S, name: str, arguments: tuple[Any, ...], result: object) -> None:
        if state is not self.state:  # a request in flight still uses the object from before a reconfiguration
            getattr(self.state, name)(*arguments)
            return

        event = self._journal.add(self.name, name, arguments, bool(result))
        state.contains(event.gateway, event.number)
        self.pending.append(event)

    def replay_orphaned(self, event: Event) -> None:
        """Apply an event of a killed gateway, unless the state already contains it."""
        if catch_up(self.state, event):
            self.pending.append(event)

    def drop_pending(self) -> None:
        """Remove the pending events from memory. They remain in the journal files."""
        self.pending.clear()
        self._stored_text = None

    async def exchange(self, store: Store) -> None:
        """Merge the stored state into this copy, and write the result back.

        Raises:
            Unavailable: If the store does not respond.
            NewerVersion: If a newer release wrote the stored state.
        """
        for _ in range(MAX_WRITE_ATTEMPTS):
            stored_text = await asyncio.to_thread(store.read, self.name)
            if stored_text is not None and stored_text != self._stored_text:
                self._merge(stored_text)

            new_text = self.state.dump()
            n_written = len(self.pending)  # more events may arrive during the write
            if new_text == stored_text or await asyncio.to_thread(store.replace, self.name, stored_text, new_text):
                self._stored_text = new_text
                self.is_behind = False
                for _ in range(n_written):
                    self.pending.popleft()
                return
        self.is_behind = True

    def _merge(self, stored_text: str) -> None:
        """Replace this copy with the stored state plus the pending events that it lacks."""
        try:
            stored = self._read(stored_text)
        except ValueError as error:
            log.error("%s cannot be read and will be replaced: %s", self.name, error)
            return

        if not self._merge_by_sums(stored):
            self.pending = deque(event for event in self.pending if catch_up(stored, event))
        self.state.become(stored)
        self._stored_text = stored_text

    def _merge_by_sums(self, stored: Shared) -> bool:
        """Add many pending events of a route to `stored` as sums. Return False if each has to be replayed instead."""
        local = self.state
        if not isinstance(local, RouteState) or not isinstance(stored, RouteState) or len(self.pending) <= MAX_ROUTINE:
            return False
        try:
            base = RouteState.read(self._stored_text or "")
        except ValueError:
            return False

        # The store may have some of the events already, for example if the response to a write was lost.
        last_numbers = {event.gateway: event.number for event in self.pending}
        is_partly_stored = any(stored.counted.get(gateway) != base.counted.get(gateway) for gateway in last_numbers)
        if base.route != local.route or is_partly_stored:
            return False

        forgotten_clients = [event.arguments[0] for event in self.pending if event.name == "forget"]
        sampled = set(random.sample(range(len(self.pending)), MAX_ROUTINE))
        with carried_sums(stored, base, local, forgotten_clients):
            for index, event in enumerate(self.pending):
                if index in sampled or event.has_result or not is_routine(event.name, event.arguments):
                    catch_up(stored, event)

        for gateway, number in last_numbers.items():
            stored.contains(gateway, number)
        return True


class Sharing:
    """All states that this gateway shares with others.

    Args:
        store: The store that all gateways use.
        folder: The gateway's folder, which holds the journal files.

    Attributes:
        problem: A message for the operator while the store is unavailable, and otherwise ``""``.
    """

    def __init__(self, store: Store, folder: Path) -> None:
        self.store = store
        self.folder = folder
        self.problem = ""
        self._journal = Journal(folder)
        self._copies: dict[str, _LocalCopy[Any]] = {}
        self._failing_since_s: float | None = None
        self._orphan: OrphanedJournal | None = None
        """The journal of a killed gateway that is being replayed."""

    def share[S: Shared](self, name: str, state: S, read: Callable[[str], S], text: str | None = None) -> None:
        """Start sharing a state, or replace the object that holds a shared one.

        Args:
            name: The state's name in the store.
            state: The object that holds the state.
            read: Parses a stored text into the state as this gateway needs it. Raises `ValueError` for other texts.
            text: The stored text from which `state` was read, if any.
        """
        if name not in self._copies:
            self._copies[name] = _LocalCopy(name, self._journal, text)
        self._copies[name].attach(state, read)

    def chance(self, name: str) -> float:
        """Return the random number that decides whether a request of a route is compared.

        The number is 1, so that nothing is compared, while other gateways write so much evidence that this one does
        not get its turn at the store.
        """
        if self._copies[name].is_behind and self._failing_since_s is None:
            return 1.0
        return random.random()

    def stored_text(self, name: str) -> str | None:
        """Return a state's text from the store, or else from its local backup, or None."""
        try:
            text = self.store.read(name)
        except Unavailable as error:
            self._record_failure(error)
            text = None
        return self.store.copy(name) if text is None else text

    async def exchange(self) -> None:
        """Merge what other gateways have stored, and store this gateway's pending events."""
        if self._failing_since_s is None:
            self._replay_orphaned_events()

        try:
            for copy in list(self._copies.values()):
                await copy.exchange(self.store)
        except (Unavailable, NewerVersion) as error:
            self._record_failure(error)
            return

        if self._failing_since_s is not None:
            log.warning("state sharing between gateways has resumed")
        self._failing_since_s = None
        self.problem = ""

        pending_numbers = [event.number for event in self._pending if event.gateway == self._journal.gateway]
        first_pending = min(pending_numbers, default=self._journal.number + 1)
        self._journal.stored(first_pending - 1)

    async def close(self) -> None:
        """Store all pending events. Those that the store does not take remain in journal files."""
        await self.exchange()
        if self._orphan is not None:
            await self.exchange()  # deletes the orphaned journal, unless it has more events than one exchange replays
        if self._orphan is not None:
            self._orphan.close(is_stored=False)
        self._journal.close(is_stored=not self._pending)

    @property
    def _pending(self) -> list[Event]:
        return [event for copy in self._copies.values() for event in copy.pending]

    def _record_failure(self, error: Unavailable | NewerVersion) -> None:
        """Report that the store is failing, and keep the pending events in memory within their limit."""
        if self._failing_since_s is None:
            self._failing_since_s = now_s()
            log.error("cannot share route state with other gateways: %s", error)

        since = formatting.moment(self._failing_since_s)
        self.problem = (
            f"State sharing has been failing since {since}: {error}. This gateway continues with its local state."
        )

        if len(self._pending) > MAX_WAITING:
            self._journal.renew()  # its files so far become orphans, which are replayed once the store responds
            for copy in self._copies.values():
                copy.drop_pending()

    def _replay_orphaned_events(self) -> None:
        """Replay the next events that a killed gateway left, and delete its journal once the store has them all."""
        orphan = self._orphan or OrphanedJournal.first(self.folder, self._state_of)
        self._orphan = orphan
        if orphan is None:
            return

        events = list(islice(orphan.events, MAX_ORPHANED_PER_EXCHANGE))
        for event in events:
            self._copies[event.state].replay_orphaned(event)

        if not events and all(event.gateway != orphan.gateway for event in self._pending):
            orphan.close(is_stored=True)
            self._orphan = None

    def _state_of(self, name: str) -> Shared | None:
        return self._copies[name].state if name in self._copies else None
