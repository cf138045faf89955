"""Resolves which service a command means. Every command that reaches a cluster calls `resolve_service`.

1. `coe.deploy.services.recognition` finds the project's applications.
2. `--name` chooses among them. Without it, the one with a default name is meant, or else the one at the route.
3. `coe.deploy.services.registry` finds that application's ID and files.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import replace

from coe.deploy import head_node
from coe.deploy.flow import RAY_DEFAULT_NAME
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.recognition import Match, Recognizer
from coe.deploy.services.registry import known_services, look_up, read_head_index
from coe.errors import InvalidInput, Problem, command_application
from coe.io.storage.proposed_keys import Keys
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.running import running
from coe.project.services import (
    Service,
    ServiceIndex,
    is_default_name,
    narrow,
)
from coe.serving.cluster import local_cluster, served_plans
from coe.serving.cluster.applications import Served

log = logging.getLogger("coe")


def resolve_service(project: ProjectFolder, intent: Intent) -> Identity:
    """Return the service that a command means on the connected cluster, and point `project.cache` at its files.

    Raises:
        InvalidInput: The command would change one of several services, or another folder's. Or `--name` names none.
    """
    cluster = head_node.address()
    applications = {name: app.for_project(project.name) for name, app in served_plans.served_applications().items()}
    recognizer = Recognizer(project, intent.read_pool)
    matches = _match_applications(project, recognizer, applications, cluster)
    ours = {name: applications[name] for name in _accept(project, applications, matches, intent)}

    is_private = intent.is_temporary or _is_own_cluster(project, cluster)
    has_index = not (is_private or project.file.routes)
    served_names = [str(app.plan["name"]) for app in ours.values() if app.plan is not None] or [recognizer.name]
    project_name = served_names[0] if has_index and project.name not in served_names else project.name

    index = read_head_index(project_name) if has_index else ServiceIndex()
    indexed = _indexed_applications(project_name, applications, matches)
    known = known_services(index, cluster)
    name = command_application.get() or _choose_application(
        project, project_name, ours, applications, indexed, known, intent
    )

    service = Service(
        project=project_name,
        application=name,
        cluster="" if is_private else cluster,
        ray_service=head_node.ray_service(),
    )
    relatives = {other: applications[other] for other, match in matches.items() if match and other != name}
    is_strangers = matches.get(name) is Match.FOLDER_NAME and name not in ours
    others = indexed if is_strangers else indexed - {name}

    identity = Identity(service, ours.get(name), relatives, others)
    if has_index:
        return look_up(project, identity, index, known, intent)

    project.cache.service = service
    return identity


def identify_plan(project: str, default_name: str, name: str | None, intent: Intent) -> Identity:
    """Return the service of a saved plan, which has no project folder. `name` is that of `--name`."""
    applications = served_plans.served_applications()
    ours = {key: app for key, app in applications.items() if app.plan is not None and app.plan["name"] == project}
    name = name or (_choose_among(ours, project, intent) if ours else default_name)

    service = Service(project=project, application=name, cluster=head_node.address())
    return Identity(service, ours.pop(name, None), ours)


def _choose_among(candidates: Mapping[str, Served], project: str, intent: Intent) -> str:
    """Return the one of a project's applications that a command without `--name` means."""
    names = narrow(
        list(candidates),
        lambda name: is_default_name(name, project),
        lambda name: intent.route_prefix is not None and candidates[name].route_prefix == intent.route_prefix,
        lambda name: name == project,
    )
    return names[0] if len(names) == 1 else _undecided(candidates, names[0], intent)


# --- The application ---


def _is_own_cluster(project: ProjectFolder, cluster: str) -> bool:
    """Return whether the connected cluster is that of `coe up --local`. Both have a node here, so the port decides."""
    own = local_cluster.current(project.cache.folder)
    return own is not None and own.address.rpartition(":")[2] == cluster.rpartition(":")[2]


def _match_applications(
    project: ProjectFolder, recognizer: Recognizer, applications: Mapping[str, Served], cluster: str
) -> dict[str, Match]:
    if _is_own_cluster(project, cluster):
        return {name: Match.SAME for name, served in applications.items() if served.plan or served.folder}
    return {name: recognizer.match(name, served) for name, served in applications.items()}


def _indexed_applications(
    project_name: str, applications: Mapping[str, Served], matches: Mapping[str, Match]
) -> frozenset[str]:
    """Return the applications that the project's entries can mean. Any other has only taken a free name."""
    namesakes = {name for name, app in applications.items() if app.plan and app.plan["name"] == project_name}
    return frozenset(namesakes | {name for name, match in matches.items() if match})


def _accept(
    project: ProjectFolder, applications: Mapping[str, Served], matches: Mapping[str, Match], intent: Intent
) -> list[str]:
    """Return the applications that a command may mean. Another folder's is read, but changed only by its name."""
    if intent.is_serve_run:  # it would replace the user's own deployments too
        matches = {name: match for name, match in matches.items() if not applications[name].is_bound}

    def matching(level: Match) -> list[str]:
        return [name for name, match in matches.items() if match == level]

    if (name := command_application.get()) is not None and matches.get(name):
        return [name]

    if same := matching(Match.SAME):
        return same

    route = intent.route_prefix or stated_route(project)
    copies = [] if intent.is_builder else matching(Match.COPY)
    related = [*copies, *matching(Match.FOLDER_NAME)]
    at_route = [other for other in related if route in (None, applications[other].route_prefix)]

    if intent.action == "read":
        return at_route or matching(Match.FOLDER_NAME)
    if at_route and name is None:
        raise InvalidInput(_needs_name(project, at_route[0], applications[at_route[0]], intent))
    return []


def _needs_name(project: ProjectFolder, application: str, served: Served, intent: Intent) -> Problem:
    """Describe an application that may be an earlier version of the project, or an unrelated one."""
    assert served.plan is not None
    served_name = served.plan["name"]
    own_name = f"{project.name}-2" if project.name == served_name else project.name

    rule = f"is required, because another folder has deployed the similar application {application}"
    remedy = (
        f"nothing was changed. If that is this project, write {Keys(name=served_name)}, or use: "
        f"{intent.command_for(application)}\nOtherwise write {Keys(name=own_name)}"
    )
    return Problem(f"{FILE}: name", rule, remedy=remedy)


def stated_route(project: ProjectFolder) -> str | None:
    """Return the route prefix in `coe.yaml`, if it has one."""
    settings = project.file.service
    return settings.route_prefix if "route_prefix" in settings.model_fields_set else None


def _implied_route(project: ProjectFolder, intent: Intent) -> str | None:
    """Return the route at which a command expects its service. Only `coe up` and its services have a default one."""
    if intent.is_builder or (intent.action == "change" and running(project) is None):
        return intent.route_prefix or stated_route(project)
    return project.file.service.route_prefix


def _choose_application(
    project: ProjectFolder,
    project_name: str,
    ours: Mapping[str, Served],
    applications: Mapping[str, Served],
    indexed: frozenset[str],
    known: list[Service],
    intent: Intent,
) -> str:
    """Return the name of the application that a command without `--name` means. It may not be running."""
    additional = {entry.application for entry in known if entry.is_additional and not entry.has_default_name}
    stopped = [entry for entry in known if entry.application not in applications]

    # Staging does not stand in for a production service that has been stopped, or that a new cluster still lacks.
    has_only_additional = ours.keys() <= additional
    lacks_first = intent.action == "deploy" and has_only_additional and all(entry.is_additional for entry in known)
    has_stopped_default = any(entry.has_default_name and entry.application not in indexed for entry in known)

    if any(is_default_name(name, project_name) for name in ours):
        return _choose_among(ours, project_name, intent)
    if ours and not (lacks_first or has_stopped_default):
        intent = replace(intent, route_prefix=_implied_route(project, intent))
        return _undecided(ours, min(ours), intent) if has_only_additional else _choose_among(ours, project_name, intent)

    if stopped and intent.action != "deploy":
        return narrow(stopped, lambda e: e.has_default_name, lambda e: not e.is_additional)[0].application

    takes_rays_name = intent.is_serve_run and project.file.name is None and RAY_DEFAULT_NAME not in applications
    return RAY_DEFAULT_NAME if takes_rays_name else project_name


def _undecided(candidates: Mapping[str, Served], first: str, intent: Intent) -> str:
    """Warn that a reading command gets the first candidate, and reject any other."""
    lines = [f"  {intent.command_for(name)}    # at {app.route_prefix}" for name, app in candidates.items()]
    if intent.action == "read":
        log.warning("this uses the application %s. To choose one, add:\n%s", first, "\n".join(lines))
        return first

    rule = f"is required, because this project has several services on the cluster {head_node.address()}"
    raise InvalidInput(Problem("--name", rule, remedy="\n".join(["nothing was changed. Run one of:", *lines])))
