"""Names for people that tell a route's tasks apart."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from coe.gateway.routes.identity import owner_of, owner_text
from coe.gateway.routes.prompts import in_line
from coe.gateway.routes.route_data import RouteData
from coe.gateway.routes.tasks import NO_SYSTEM_PROMPT, without_secrets


class TaskName(NamedTuple):
    """The parts of a task's name.

    Attributes:
        words: The first words of its prompts, or its team. Empty if they have none in common.
        label: What tells it from other tasks: its client and team if the route has several, and the fingerprint in
            its key if that is not enough.
    """

    words: str = ""
    label: str = ""


def task_names(data: RouteData) -> dict[str, TaskName]:
    """Return the name of each task of a route."""
    owners = {task: data.tasks.owners.get(task, "") for task in data.proofs}

    client_by_owner = {}
    if len(set(owners.values())) > 1:
        clients = {client for month in data.bill.by_client.values() for client in month}
        client_by_owner = {owner_of(client): in_line(without_secrets(owner_text(client))) for client in clients}

    names = {}
    for task, owner in owners.items():
        words = without_secrets(data.tasks.names.get(task, ""))
        client = client_by_owner.get(owner, "")
        names[task] = TaskName(words, "" if client == words else client)

    n_by_title = Counter(task_title(task, name) for task, name in names.items())
    for task, name in names.items():
        if n_by_title[task_title(task, name)] > 1:
            fingerprint = task.rpartition(" ")[2]
            names[task] = TaskName(name.words, f"{name.label} #{fingerprint}".lstrip())
    return names


def task_title(task: str, name: TaskName) -> str:
    """Return a task's name in one line, with its kind of answer: ``Classify the ticket (choice) [shop · web]``."""
    kind, _, fingerprint = task.rpartition(" ") if " " in task else (task, "", "")
    kind = kind.replace("_", " ")

    if name.words:
        title = f"{name.words} ({kind})"
    else:
        title = f"{kind}, {'no system prompt' if fingerprint == NO_SYSTEM_PROMPT else 'other prompts'}"
    return f"{title} [{name.label}]" if name.label else title
