"""The steps that `serve run` and `coe up` take to deploy one application on a cluster that others may use.

1. `choose_mount` gives it a name and a route prefix, and finds the applications that are in its way.
2. The command rejects those conflicts with its own remedy, or calls `stop_conflicts` if it may replace them.
3. `deploy_and_wait` starts or updates the application, and returns when it answers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

from ray.serve import RunTarget

from coe.deploy.rolling_update import roll_out
from coe.serving.cluster import applications, service
from coe.serving.cluster.applications import Served
from coe.serving.cluster.capabilities import uses_private_apis, warn_of_public_apis
from coe.serving.cluster.private_api import BuiltApplication

Log = Callable[[str], None]

RAY_DEFAULT_NAME = "default"
"""The name that `serve run` gives an application."""


@dataclass(frozen=True)
class Mount:
    """An application's name and route prefix.

    Attributes:
        name: The name to deploy under.
        route_prefix: The prefix to serve at.
        replaced: The other applications that have the name or the prefix, in that order.
        route_owner: The one of them that has the prefix.
        free_name: `name`, or an unused one if it is taken.
        free_route: An unused prefix.
        notes: The choices that the user may not expect.
    """

    name: str
    route_prefix: str
    replaced: tuple[str, ...]
    route_owner: str | None
    free_name: str
    free_route: str
    notes: tuple[str, ...] = ()


def choose_mount(
    running: Mapping[str, Served],
    ours: Collection[str],
    *,
    name: str,
    route_prefix: str | None,
    project: str,
    replace: bool,
) -> Mount:
    """Place an application among the running ones, without changing any.

    Args:
        running: The cluster's applications by name.
        ours: Those that already serve the project.
        name: The application's name.
        route_prefix: The prefix that was asked for. None takes the current one, else `/`, else one that is free.
        project: The project's name.
        replace: Whether `/` may be taken from another application.
    """
    others = {other: served for other, served in running.items() if other != name or other not in ours}
    owners = {served.route_prefix: other for other, served in others.items()}

    free_name = _unused(name, others)
    route_name = project if free_name == RAY_DEFAULT_NAME else free_name
    free_route = _unused("/" + route_name.strip("/").replace("+", "-"), owners)

    notes = []
    if route_prefix is None and name in ours and name in running:
        route_prefix = running[name].route_prefix
    if route_prefix is None and "/" in owners and not replace:
        route_prefix = free_route
        notes.append(f"the application {owners['/']} uses the route /, so {name} is served at {route_prefix}")
    route_prefix = route_prefix or "/"

    route_owner = owners.get(route_prefix)
    replaced = [name] if name in others else []
    if route_owner is not None and route_owner != name:
        replaced.append(route_owner)
    return Mount(name, route_prefix, tuple(replaced), route_owner, free_name, free_route, tuple(notes))


def stop_conflicts(mount: Mount, log: Log) -> None:
    """Delete the applications that have the mount's name or route prefix."""
    for name in mount.replaced:
        log(f"stopping the application {name}")
        applications.end(name)


def deploy_and_wait(
    application: BuiltApplication | RunTarget | Mapping[str, Any],
    url: str,
    log: Log,
    *,
    command: str,
    loading_s: Mapping[str, float] | None = None,
    needs_room: bool = True,
    is_working: Callable[[], bool] = lambda: False,
) -> dict[str, float]:
    """Deploy an application to the running Ray Serve, and return its models' start-up times once it answers.

    Args:
        application: The new version: the result of `applications.mounted`, or a Serve config.
        url: Its URL; empty without an HTTP proxy.
        log: Receives the progress, and notes on the expected downtime.
        command: The command to repeat after a failure.
        loading_s: Each model's previous start-up time.
        needs_room: Whether to reject a new application for which the nodes have no capacity.
        is_working: While it returns True, there is no time limit.

    Raises:
        Unavailable: The application does not come up.
    """
    warn_of_public_apis(log)
    name = application["applications"][0]["name"] if isinstance(application, Mapping) else application.name
    start_times_s = dict(loading_s or {})
    from_head = service.head() != ""

    def wait(*, is_partial: bool = True) -> None:
        measured_s = service.wait_until_ready(
            name,
            url,
            is_partial=is_partial,
            from_head=from_head,
            notify=log,
            is_working=is_working,
            command=command,
        )
        start_times_s.update(measured_s)

    if isinstance(application, Mapping) and uses_private_apis():
        application = applications.built(application)

    if isinstance(application, Mapping):
        applications.send_file(application)
    elif isinstance(application, RunTarget):
        applications.send(application)
    else:
        roll_out(application, wait, log, loading_s or {}, needs_room=needs_room)

    wait(is_partial=False)
    return start_times_s


def _unused(word: str, used: Collection[str | None]) -> str:
    """Return the word, or else the first of `word-2`, `word-3`, ... that is not in use."""
    candidates = [word, *(f"{word}-{number}" for number in range(2, len(used) + 2))]
    return next(candidate for candidate in candidates if candidate not in used)
