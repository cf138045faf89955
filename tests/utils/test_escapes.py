"""Names stay text in a terminal and in a spreadsheet, and can be read back."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.cli.console import say, show
from coe.deploy.retraining.label_file import read_labels
from coe.utils.escapes import escape_cell, unescape_cell

NAMES = ("=x", "'=x", "-1", "@home", "\x1b[31mred", "+\x9b2J", "bell\x07", "plain", "C:\\x41", "\\x41\x07")


@pytest.mark.parametrize("name", NAMES)
def test_a_cell_is_text_and_gives_its_name_back(name: str) -> None:
    cell = escape_cell(name)

    assert cell.isprintable()
    assert cell[0] not in "=+-@"
    assert unescape_cell(cell) == name


def test_labels_may_be_escaped(tmp_path: Path) -> None:
    classes = [name for name in NAMES if name != "'=x"]
    rows = [f"{index},{escape_cell(name)}\n" for index, name in enumerate(classes)]
    (tmp_path / "labels.csv").write_text("id,label\n" + "".join(rows))

    assert read_labels(tmp_path / "labels.csv", classes) == {str(index): index for index in range(len(classes))}


def test_results_and_messages_do_not_control_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    show("recall of '\x1b[2Jred'\n  next")
    say("class '\x9b2J\r'")

    assert capsys.readouterr() == ("recall of '\\x1b[2Jred'\n  next\n", "class '\\x9b2J\\x0d'\n")
