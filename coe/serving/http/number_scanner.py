"""A compiled reader of JSON's nested lists of numbers, straight into float32.

Most of a parser's time goes into the last bits of a double, which float32 drops. This one reads the first digits, and knows an
interval around the number: where both ends round to the same float32, so does the nearest double. The few other numbers are left
to Python. Numbers like -0.25 are read many at a time, all others one by one. The first `Scanner` takes seconds to compile.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from coe.serving.http.in_place import Body
from coe.serving.http.vector_instructions import (
    DIGITS,
    ERROR,
    LANES,
    WINDOW,
    below_lowest,
    bit_count,
    byte_at,
    convert_decimals,
    copy_digits,
    digit_bits,
    digit_count,
    equal_bits,
    lowest_bit,
    padded_value,
    without_lowest,
)
from coe.utils.compiled import compiled

MARGIN = 128
"""Bytes from the beginning of a number that may be looked at."""
RUN = 256
"""Numbers that are gathered before they are converted; they stay in the processor's nearest cache."""
MAX_PAUSE = 255
"""Numbers that are read one by one where too few could be read together, as among whole numbers or in short lists."""
MAX_DEPTH = 8
MAX_UNSURE = 256
MAX_EXPONENT = 60
LARGEST = 3e38
"""A little less than the largest float32."""
POWERS = np.array([float(f"1e{exponent}") for exponent in range(-MAX_EXPONENT, MAX_EXPONENT + 1)])
SIGNS = np.array([1, -1], np.float32)
OPEN, CLOSE, COMMA, SPACE, MINUS, PLUS, POINT, ZERO, E = b"[], -+.0e"
TAB, NEWLINE, RETURN = b"\t\n\r"


@compiled(inline="always")
def _number(at: int) -> tuple[int, np.float32, bool]:
    """The address after the number at an address, or 0 where there is none; its value; and True where that is certain."""
    is_negative = byte_at(at) == MINUS
    at += is_negative
    whole, cut = byte_at(at) - ZERO, 0.0
    if not 0 <= whole <= 9:
        return 0, np.float32(0), False
    at += 1
    while 0 <= byte_at(at) - ZERO <= 9 and 0 < whole < 10**14:  # a digit that is left ends the reading later
        whole = 10 * whole + byte_at(at) - ZERO
        at += 1
    value, error = float(whole), 0.0
    if byte_at(at) == POINT:
        count = digit_count(at + 1)
        if count == 0:
            return 0, np.float32(0), False
        value += padded_value(at + 1, count) * 1e-16
        cut, error = 1e-16 * (count > DIGITS), ERROR
        at += 1 + count
    if byte_at(at) | 32 == E:
        sign = byte_at(at + 1)
        at += 2 if sign in (MINUS, PLUS) else 1
        count, exponent = digit_count(at), 0
        for place in range(min(count, 3)):
            exponent = 10 * exponent + byte_at(at + place) - ZERO
        if not 1 <= count <= 3 or exponent > MAX_EXPONENT:
            return 0, np.float32(0), False
        scale = POWERS[MAX_EXPONENT + (-exponent if sign == MINUS else exponent)]
        value, cut, error = value * scale, cut * scale, ERROR
        if value + cut > LARGEST:
            return 0, np.float32(0), False
        at += count
    if error == 0:  # a whole number, of which -0 is 0
        return at, np.float32(float(-whole if is_negative else whole)), True
    low, high = np.float32(value * (1 - ERROR)), np.float32((value + cut) * (1 + ERROR))
    return at, low * SIGNS[np.uint64(is_negative)], low == high


@compiled(inline="always")
def _gather(comma: int, limit: int, points: Any, texts: int) -> int:
    """The count of numbers like -0.25 after the address of a comma; the end of the last one has not been checked.

    points: gets the addresses of their points.   texts: the address that gets their bytes for `convert_decimals`.

    Each bit stands for a byte, so `<< 1` means the byte after. Windows overlap by the two bytes that the rules look back.
    """
    at, count, checked = comma, 0, 0b1
    while count < RUN and at <= limit:
        commas, spaces, signs = equal_bits(at, COMMA), equal_bits(at, SPACE), equal_bits(at, MINUS)
        found, digits = equal_bits(at, POINT), digit_bits(at)
        allowed = digits | found | commas | spaces & commas << 1 | signs & (commas | spaces) << 1
        firsts = (commas | spaces | signs) << 1 & ~(spaces | signs)
        others = (~allowed | (firsts | found << 1) & ~digits | found ^ firsts << 1) & ~checked
        found &= below_lowest(others) & ~checked
        place, count = count, count + bit_count(found)
        while True:
            for _ in range(4):  # some too many cost less than a branch that the processor cannot foresee
                points[np.uint64(place)] = point = at + lowest_bit(found)
                copy_digits(point - 2, texts + DIGITS * place)
                place, found = place + 1, without_lowest(found)
            if not found:
                break
        if others:
            break
        at, checked = at + WINDOW - 2, 0b11
    return count


@compiled(inline="always")
def _beginning(point: int) -> int:
    """The address of the number like -0.25 that has its point at this address."""
    return point - 1 - int(byte_at(point - 2) == MINUS)


@compiled()
def _decimals(comma: int, limit: int, values: Any, count: int, points: Any, texts: Any) -> tuple[int, int]:
    """Read numbers of the commonest form, like -0.25, from a comma on; the address of the next number, and the new count."""
    found = _gather(comma, limit, points, np.int64(texts.ctypes.data)) - 1
    if found < 1:
        return comma + 1, count
    for first in range(0, found, LANES):
        if convert_decimals(texts.ctypes.data + DIGITS * first, values.ctypes.data + 4 * (count + first)):
            for place in range(first, min(first + LANES, found)):
                if np.isnan(values[count + place]):
                    _, values[count + place], is_sure = _number(_beginning(points[place]))
                    if not is_sure:
                        return _beginning(points[place]), count + place
    return _beginning(points[found]), count + found


@compiled()
def _scan(text: Any, start: int, values: Any, notes: Any) -> tuple[int, int, int, int]:
    """Read nested lists; the position after them (0 where they are not read), their depth, their numbers, and the unsure ones.

    values: room for all numbers, and `LANES` more.
    notes: its first row gets the length of lists by depth, the second that of the open ones; the others get index, start and end
    of an unsure number each.
    """
    shape, unsure = notes[:2], notes[2:]
    shape[:] = 0
    base = np.int64(text.ctypes.data)
    at, limit = base + start, base + len(text) - MARGIN
    depth = deepest = count = doubts = pause = next_try = 0
    wants_value = True
    points, texts = np.empty(RUN + WINDOW, np.int64), np.empty((RUN + WINDOW) * DIGITS + 2 * MARGIN, np.uint8)
    tail = texts[
        -2 * MARGIN :
    ]  # the end of the text is read from a copy with zeros behind it, so nothing beyond is looked at
    while True:
        if at > limit:
            position = at - base
            for place in range(len(tail)):
                tail[place] = text[position + place] if position + place < len(text) else 0
            at = np.int64(tail.ctypes.data)
            base, limit = at - position, at + MARGIN
        found = byte_at(at)
        if found in (SPACE, NEWLINE, TAB, RETURN):
            at += 1
        elif not wants_value and found == COMMA:
            at, wants_value = at + 1, True
        elif not wants_value:
            if found != CLOSE or (shape[0, depth] and shape[0, depth] != shape[1, depth]):
                return 0, 0, 0, 0
            shape[0, depth], shape[1, depth] = shape[1, depth], 0
            at, depth = at + 1, depth - 1
            if depth == 0:
                return int(at - base), deepest, count, doubts
        elif found == OPEN and depth < MAX_DEPTH:
            shape[1, depth] += 1
            at, depth = at + 1, depth + 1
        elif depth == 0 or (deepest and depth != deepest):
            return 0, 0, 0, 0
        else:
            deepest, before = depth, count
            while wants_value and at <= limit and byte_at(at) > SPACE:  # numbers in a row, as most programs write them
                end, value, is_sure = _number(at)
                if not is_sure:
                    if end == 0 or doubts == MAX_UNSURE:
                        return 0, 0, 0, 0
                    unsure[doubts, 0], unsure[doubts, 1], unsure[doubts, 2] = count, at - base, end - base
                    doubts += 1
                values[np.uint64(count)] = value
                count += 1
                at, wants_value = end, byte_at(end) == COMMA
                if wants_value:
                    at += 1
                    if count >= next_try:
                        at, reached = _decimals(end, limit, values, count, points, texts)
                        pause = 0 if reached - count >= LANES // 2 else min(2 * pause + 1, MAX_PAUSE)
                        count, next_try = reached, reached + pause
                    at += byte_at(at) == SPACE
            if count == before:
                return 0, 0, 0, 0
            shape[1, depth] += count - before


class Scanner:
    """A reader for one thread; it keeps its memory for the next list."""

    def __init__(self) -> None:
        self._values, self._notes = np.empty(0, np.float32), np.empty((2 + MAX_UNSURE, MAX_DEPTH + 1), np.int64)
        self.array_at(b"[0]", 0)  # compiles

    def array_at(self, body: Body, start: int) -> tuple[np.ndarray, int] | None:
        """The list that opens at `start` as an array, and the position after it.

        None for all else than lists of one shape with numbers that float32 can hold, and for some with very unusual numbers.
        """
        if len(self._values) < len(body) // 2 + LANES:
            self._values = np.empty(len(body) + LANES, np.float32)
        text = np.frombuffer(memoryview(body).toreadonly(), np.uint8)  # for a writable one it would be compiled again
        end, depth, count, doubts = _scan(text, start, self._values, self._notes)
        if not end:
            return None
        values = self._values[:count].copy()
        if doubts:
            for index, first, last in self._notes[2 : 2 + doubts, :3].tolist():
                values[index] = float(body[first:last])
        return (values if depth == 1 else values.reshape(self._notes[0, 1 : depth + 1].tolist())), end
