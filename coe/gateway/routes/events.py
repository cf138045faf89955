"""Changes of a state as events, which another gateway can repeat on its copy of it.

    @dataclass
    class Sums(Shared):
        counted: dict[str, int]
        total: float = 0.0

        @event
        def add(self, number: float) -> None:
            self.total += number

    sums.tell = print                      # gets (sums, "add", (3.0,), None) for sums.add(3.0)
    other.repeat("add", (3.0,))

A method that calls others is a single event. Arguments can be written as JSON.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import fields
from functools import cache, update_wrapper
from typing import Any, Concatenate, Self, get_type_hints

from pydantic import BeforeValidator, TypeAdapter

from coe.errors import check_version

MAX_GATEWAYS = 1_000
"""The most gateway processes whose latest event a state names."""
Tell = Callable[[Any, str, tuple[Any, ...], Any], None]


def known_version(where: str) -> BeforeValidator:
    """A validator for the `version` of a stored state.

    It raises `NewerVersion`. That is no ValueError, so the state is not taken for a damaged one and replaced.
    """

    def checked(version: object) -> object:
        check_version(where, version)
        return version

    return BeforeValidator(checked)


class Shared:
    """A state whose changes are events; its subclasses are dataclasses."""

    counted: dict[str, int]
    """Gateway -> the number of its latest event that this state contains, so that none is counted twice."""
    tell: Tell | None = None
    """Gets this state, and the name, arguments and result of each event."""

    def contains(self, gateway: str, number: int) -> None:
        """Record that a gateway's events up to this one are in this state."""
        self.counted.pop(gateway, None)  # the latest gateway stands last
        self.counted[gateway] = number
        if len(self.counted) > MAX_GATEWAYS:
            del self.counted[next(iter(self.counted))]

    def repeat(self, name: str, arguments: tuple[Any, ...]) -> None:
        """Repeat an event of another copy, and tell nobody."""
        tell, self.tell = self.tell, None
        try:
            getattr(self, name)(*arguments)
        finally:
            self.tell = tell

    def become(self, other: Self) -> None:
        """Take over all that another copy has."""
        for each in fields(other):  # type: ignore[arg-type]
            setattr(self, each.name, getattr(other, each.name))

    def dump(self) -> str:
        """The state as JSON."""
        raise NotImplementedError


def event[S: Shared, **P, R](method: Callable[Concatenate[S, P], R]) -> Callable[Concatenate[S, P], R]:
    """A method that changes a state, and that others are to repeat."""
    name, signature = method.__name__, inspect.signature(method)

    def changed(self: S, /, *arguments: P.args, **named: P.kwargs) -> R:
        tell = self.tell
        if tell is None:
            return method(self, *arguments, **named)
        self.tell = None
        try:
            found = method(self, *arguments, **named)
        finally:
            self.tell = tell
        tell(self, name, signature.bind(self, *arguments, **named).args[1:] if named else arguments, found)
        return found

    update_wrapper(changed, method)
    return changed


def arguments_of(kind: type[Shared], name: str, written: list[Any]) -> tuple[Any, ...]:
    """The arguments of an event from JSON. ValueError for others, and for an event that there is not."""
    method = getattr(kind, name, None)
    if not hasattr(method, "__wrapped__"):
        raise ValueError(f"unknown event {name}")
    adapter, defaults = _reader(method)
    return adapter.validate_python([*written, *defaults[len(written) :]])


@cache
def _reader(method: Callable[..., Any]) -> tuple[TypeAdapter[tuple[Any, ...]], tuple[Any, ...]]:
    method = inspect.unwrap(method)
    hints = get_type_hints(method, include_extras=True)
    known = [each for each in inspect.signature(method).parameters.values() if each.name != "self"]
    return TypeAdapter(tuple[tuple(hints[each.name] for each in known)]), tuple(each.default for each in known)  # type: ignore[arg-type, misc]
