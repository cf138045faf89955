"""Results for a terminal."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

import pytest
from rich.console import Console

from coe.cli import console
from coe.cli.console import for_terminal
from coe.project.progress import Activity

TEXT = """$3 saved: a sentence that is longer than the terminal

Tiers
  1. small + other  always answers, reached by 100%
done"""


def test_lines_end_between_words_and_titles_are_bold() -> None:
    assert for_terminal(TEXT, 80, bold=False) == TEXT
    lines = for_terminal(TEXT, 30, bold=True).split("\n")
    assert lines[:2] == ["\x1b[1m$3 saved: a sentence that is\x1b[0m", "\x1b[1mlonger than the terminal\x1b[0m"]
    assert lines[3:] == ["\x1b[1mTiers\x1b[0m", "  1. small + other  always", "    answers, reached by 100%", "done"]


@pytest.mark.parametrize(("is_terminal", "age_s"), [(True, 0.0), (True, 3.0), (False, 3.0)])
def test_only_a_terminal_shows_an_activity_and_only_after_two_seconds(monkeypatch, capfd, is_terminal, age_s) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(console, "Console", partial(Console, force_terminal=is_terminal))
    monkeypatch.setattr(console, "settings", console.CommandSettings())
    monkeypatch.setattr(console, "time", SimpleNamespace(monotonic=lambda: console._STARTED_S + age_s))

    with console.steps() as progress:
        progress(Activity("planning"), 0, 1)
        console.settings.bar.refresh()
        progress(Activity("planning"), 1, 1)

    assert ("planning" in capfd.readouterr().err) == (is_terminal and age_s > 2)
