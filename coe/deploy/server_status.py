"""The language-model servers of an application on the connected cluster, for `coe up` and `coe doctor`."""

from __future__ import annotations

import time
from collections.abc import Callable

from coe.members.servers.status import ServerStatus
from coe.members.servers.supervisor import TELL_S
from coe.serving.cluster.connection import connected
from coe.serving.llm_servers.heartbeats import EVERY_S, Heartbeats


def servers_in_words(address: str, application: str) -> str:
    """A line for each server: its state, address and process, and its latest failure."""
    with connected(address):
        statuses = ServerWatch(application).statuses()
    lines = []
    for status in statuses:
        place = f" at {status.endpoint.url} (pid {status.pid})" if status.endpoint else ""
        replaced = f"; restarts: {status.restarts}, last failure: it {status.last_failure}" if status.restarts else ""
        lines.append(f"server    {status}{place}{replaced}")
    return "\n".join(lines)


class ServerWatch:
    """A reader of their heartbeats."""

    def __init__(self, application: str, notify: Callable[[str], None] = lambda _: None) -> None:
        self._heartbeats, self._notify = Heartbeats(application, "servers"), notify
        self._told, self._told_s = set[str](), time.monotonic()

    def statuses(self) -> list[ServerStatus]:
        """Those that are alive; it takes some heartbeats to see that."""
        self._read()
        time.sleep(4 * EVERY_S)
        return self._read()

    def is_working(self) -> bool:
        """True while one starts or drains. Their progress is told every few seconds."""
        lines = {str(status) for status in self._read() if status.state in ("starting", "draining")}
        if time.monotonic() - self._told_s > TELL_S:
            for line in sorted(lines - self._told):
                self._notify(f"  {line}")
            self._told, self._told_s = lines, time.monotonic()
        return bool(lines)

    def _read(self) -> list[ServerStatus]:
        found = map(ServerStatus.model_validate, self._heartbeats.read())
        return sorted(found, key=lambda status: (status.model, status.node_type, status.since_s))
