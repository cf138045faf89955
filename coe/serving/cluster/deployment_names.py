"""The names of a cascade's deployments in a Ray Serve application, which may hold several cascades.

A plan calls its deployments `router` and `MODEL@TYPE`. With `bind(prefix_names=True)`, they get the project's name as a
prefix, as in `spam~router`. Ray Serve would otherwise number equal names by their order, so that an update could hand
one cascade's name to another.
"""

from __future__ import annotations

from collections.abc import Mapping

from coe.errors import InvalidInput, Problem

SEPARATOR = "~"
"""Ends a prefix. No project, model or instance type has it in its name."""


def prefix_of(deployment: str) -> str:
    """Return the prefix of a name in Ray Serve, with its separator; empty if it has none."""
    return deployment[: deployment.find(SEPARATOR) + 1]


def planned_name(deployment: str) -> str:
    """Return a name in Ray Serve without its prefix."""
    return deployment.removeprefix(prefix_of(deployment))


def name_conflict(deployment: str) -> InvalidInput:
    """Return the error for an application in which two deployments want the same name."""
    remedy = (
        "bind each project once, with a `name` of its own and `bind(prefix_names=True)`; "
        "for a config file, then run `serve build` again"
    )
    return InvalidInput(Problem("application", f"has another deployment named {deployment}", remedy=remedy))


def with_prefix[Entry](prefix: str, entries: Mapping[str, Entry]) -> dict[str, Entry]:
    """Return the entries of the deployments that have a prefix, by their planned names.

    The user's own deployments count toward the cascade without a prefix.
    """
    return {planned_name(name): entry for name, entry in entries.items() if prefix_of(name) == prefix}
