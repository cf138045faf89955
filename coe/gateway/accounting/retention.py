"""What a gateway keeps under its clients' names: how it forgets one of them, and all of them after `keep_days`.

`coe forget` leaves the client's name in the gateway's folder for a running gateway; where none runs, it changes the files.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Iterable, Mapping
from itertools import product
from pathlib import Path

from coe.errors import Command, NewerVersion, Unavailable, check_version
from coe.gateway import migrations
from coe.gateway.accounting.in_flight_calls import is_alive
from coe.gateway.replication.journal import all_events, catch_up, delete_events
from coe.gateway.replication.spending import SPENT, SharedSpending
from coe.gateway.replication.store import FolderStore, Store
from coe.gateway.route_handler import RouteHandler
from coe.gateway.routes.money import NOBODY, OTHERS, is_of, month_of
from coe.gateway.routes.state import RouteState
from coe.io.storage import files

FORGET = "forget.json"
"""The file with the names that a running gateway is to forget: a JSON list that begins with its version."""
WAIT_S = 30.0
SECONDS_PER_DAY = 86_400

log = logging.getLogger("coe.gateway")


def states_in(folder: Path) -> dict[Path, RouteState]:
    """The state of each route in the folder of a gateway, which may be running or have been killed: up to the latest request."""
    paths = sorted((folder / "routes").glob("*.json"))
    found = {path: RouteState.read(path.read_text(encoding="utf-8")) for path in paths}
    by_name = {f"routes/{path.name}": state for path, state in found.items()}
    for event in all_events(folder, by_name.get):
        catch_up(by_name[event.state], event)
    return found


def forget(folder: Path, client: str, now_s: float, store: Store | None = None) -> None:
    """Forget a client in the folder of a gateway, whether that runs or not. Raises `Unavailable` where it does not answer.

    store: with the states that this gateway shares, if they are not in the folder.
    """
    if not is_alive(folder / "ledger"):
        store = store or FolderStore(folder)
        for name in [f"routes/{path.name}" for path in (folder / "routes").glob("*.json")] + [SPENT]:
            while (text := store.read(name)) is not None:
                state = SharedSpending.read(text) if name == SPENT else RouteState.read(text)
                for event in all_events(folder, {name: state}.get):
                    catch_up(state, event)
                state.forget(client, now_s)
                if store.replace(name, text, state.dump()):
                    break
        delete_events(folder)
        return
    request = folder / FORGET
    files.write_text(request, json.dumps([{"version": 1}, *_wanted(folder), client]))
    ends_s = time.monotonic() + WAIT_S
    while request.exists():
        if time.monotonic() > ends_s:
            raise Unavailable(
                f"the gateway did not delete the data of {client} within {WAIT_S:g} s; check its log, or "
                f"stop it: {Command('down')}"
            )
        time.sleep(0.1)


def known_clients(folder: Path) -> set[str]:
    """The names under which the files have anything."""
    states = states_in(folder).values()
    billed = {name for state in states for month in state.bill.by_client.values() for name in month}
    waiting = {reply.client for state in states for replies in state.unjudged.values() for reply in replies.values()}
    return (billed | waiting) - {NOBODY, OTHERS}


def forget_wanted(folder: Path, routes: Iterable[RouteHandler], now_s: float) -> bool:
    """Forget the clients that `forget` asks for, in the running gateway; False where there are none.

    Delete the file `FORGET` when their names are gone from the disk.
    """
    clients = _wanted(folder)
    for client, route in product(clients, routes):
        for name in [name for name, pair in route.judge.waiting.items() if is_of(pair.client, client)]:
            del route.judge.waiting[name]
        for change in route.state.forget(client, now_s):
            route.shadow.log_change(change)
    return bool(clients)


def delete_old(folder: Path, states: Mapping[Path, RouteState], keep_days: float, now_s: float) -> None:
    """Keep neither names of clients nor files of routes that are gone for longer than `keep_days`. states: by their files."""
    before_s = now_s - keep_days * SECONDS_PER_DAY
    for state in states.values():
        state.bill.forget_before(month_of(before_s))
    left = [path for path in (folder / "routes").glob("*.json") if path not in states]
    for path in [*left, folder / SPENT]:
        if path.exists() and path.stat().st_mtime < before_s and not _is_newer(path):
            path.unlink()
            log.warning("deleted %s, which is older than keep_days", path)


def _is_newer(path: Path) -> bool:
    """Return whether a state has a version that is too new to read."""
    try:
        check_version(str(path), json.loads(path.read_bytes()).get("version"))
    except NewerVersion:
        return True
    except ValueError, AttributeError:  # damaged
        pass
    return False


def _wanted(folder: Path) -> list[str]:
    """The names in the file `FORGET`. Raises `NewerVersion`."""
    try:
        entries = json.loads((folder / FORGET).read_text(encoding="utf-8"))
    except OSError, ValueError:
        return []

    header, *names = migrations.forget_request(entries)
    check_version(str(folder / FORGET), header.get("version"))
    return [str(name) for name in names]
