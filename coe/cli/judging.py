"""A person at the terminal who compares two replies with one key, before a route is deployed."""

from __future__ import annotations

import os
import random
import shutil
import sys
import termios
import textwrap
import tty
from collections.abc import Callable, Iterator, Mapping
from itertools import zip_longest
from typing import Any

from coe.cli.consent import is_attended
from coe.gateway.judges import Pair
from coe.gateway.routes.proof import Judgement

KEYS = {"1": "first", "2": "second", " ": "neither", "\r": "neither", "\n": "neither"}
"""The key that is pressed -> which reply is better."""
NARROWEST, WIDEST = 60, 160
"""Columns of the terminal between which both replies stand side by side."""
MAX_LINES = 30
"""Lines that are shown of a request or a reply."""

PersonJudge = Callable[[Mapping[str, Any], Mapping[str, Any], Mapping[str, Any]], Judgement]


def person_judge() -> PersonJudge | None:
    """A function that shows a request with both replies and waits for a key; None where nobody sits at the terminal.

    Which model wrote which reply is not shown. `KeyboardInterrupt` ends it.
    """
    if not is_attended():
        return None
    judged = 0

    def judge(request: Mapping[str, Any], cheap: Mapping[str, Any], expensive: Mapping[str, Any]) -> Judgement:
        nonlocal judged
        judged += 1
        pair = Pair("", "", request, cheap, expensive, cheap_is_first=random.random() < 0.5)
        width = min(WIDEST, max(NARROWEST, shutil.get_terminal_size().columns))
        print(*in_columns(pair.shown(), width), sep="\n", file=sys.stderr)
        print(f"{judged}. Which one is better? [1], [2], or [space] for neither", file=sys.stderr, flush=True)
        while (better := KEYS.get(_key())) is None:
            pass
        return pair.judgement(better)  # type: ignore[arg-type]  # one of the three

    return judge


def in_columns(shown: Mapping[str, str], width: int) -> Iterator[str]:
    """The lines of `Pair.shown`: the request, and below it both replies side by side."""
    yield "\n" + "─" * width
    yield from _lines(shown["request"], width)
    yield ""
    half = (width - 3) // 2
    for left, right in zip_longest(_lines(shown["first"], half), _lines(shown["second"], half), fillvalue=""):
        yield f"{left:<{half}} │ {right}".rstrip()
    yield ""


def _lines(text: str, width: int) -> list[str]:
    """A text in lines of this width, without what could control the terminal."""
    printable = ("".join(c if c.isprintable() else " " for c in line) for line in text.splitlines())
    lines = [part for line in printable for part in textwrap.wrap(line, width) or [""]]
    return lines if len(lines) <= MAX_LINES else [*lines[: MAX_LINES - 1], "..."]


def _key() -> str:
    """The next key; it need not be followed by return. Raises `KeyboardInterrupt`."""
    terminal = sys.stdin.fileno()
    before = termios.tcgetattr(terminal)
    try:
        tty.setcbreak(terminal, termios.TCSADRAIN)
        found = os.read(terminal, 1)
    finally:
        termios.tcsetattr(terminal, termios.TCSADRAIN, before)
    if found in (b"", b"\x04"):
        raise KeyboardInterrupt
    return found.decode(errors="replace")
