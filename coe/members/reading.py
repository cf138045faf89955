"""How a model's outputs are matched with the classes: by their names, or by their positions."""

from __future__ import annotations

from dataclasses import dataclass

from coe.members.interface import Runner


@dataclass(frozen=True)
class Reading:
    """The order of a model's classes, as its outputs have shown it. The default is a model that names them.

    Attributes:
        order: See `Runner.in_order`.
        is_by_name: See `Runner.is_by_name`.
        example: See `Runner.assumed_reading`.
    """

    order: tuple[str, ...] = ()
    is_by_name: bool = False
    example: str = ""

    @classmethod
    def of(cls, runner: Runner) -> Reading:
        """Return the reading of a runner's outputs so far."""
        return cls(tuple(runner.in_order), runner.is_by_name, runner.assumed_reading())

    @property
    def is_by_position(self) -> bool:
        """Whether neither the outputs nor the model's files name the classes."""
        return bool(self.order or self.example) and not self.is_by_name
