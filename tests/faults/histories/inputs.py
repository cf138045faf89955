"""The clients' inputs. They state what each model says about them, and a large one takes no real memory."""

from dataclasses import dataclass
from typing import NamedTuple, Self

import numpy as np

BAD_SERIAL = -1
"""The number of the input that hangs or crashes a model."""


class Row(NamedTuple):
    """An input's own number, what the voters say about it, and what the last model says."""

    serial: int
    confidence: float
    vote: int
    truth: int
    size_bytes: int = 16


@dataclass
class MemoryMeter:
    """The bytes of the files that exist in one router's process, now and at most."""

    held_bytes: int = 0
    peak_bytes: int = 0

    def note_peak(self) -> None:
        """Take the bytes that are held now into account."""
        self.peak_bytes = max(self.peak_bytes, self.held_bytes)


class File(bytes):
    """A parsed input, which counts toward a meter for as long as anything refers to it."""

    row: Row
    _meter: MemoryMeter

    def __new__(cls, row: Row, meter: MemoryMeter) -> Self:
        """Return a file whose content identifies its row."""
        file = super().__new__(cls, b"%d" % row.serial)
        file.row = row
        file._meter = meter
        meter.held_bytes += row.size_bytes
        return file

    def __len__(self) -> int:
        return self.row.size_bytes

    def __del__(self) -> None:
        self._meter.held_bytes -= self.row.size_bytes


def parse(row: Row, meter: MemoryMeter) -> np.ndarray:
    """Return a row as a router's item."""
    item = np.empty(1, dtype=object)
    item[0] = File(row, meter)
    return item


def rows_of(batch: np.ndarray) -> list[Row]:
    """Return the rows of a batch of items."""
    return [file.row for file in batch[:, 0]]
