"""In 0.9.0, the history of answered queries also held the state of the rounds."""

from __future__ import annotations

import zipfile
from pathlib import Path
from typing import Any

import numpy as np


def rounds_in_history(path: Path) -> dict[str, Any] | None:
    """Return a history's state as a record of rounds, or None if it has none. Its reader reports a damaged file."""
    try:
        with path.open("rb") as file, np.load(file) as stored:
            tested_until_s = float(stored["tested_until_s"])
            released_until_s = float(stored["released_until_s"])
            failed_rounds = int(stored["failed_rounds"])
    except OSError, ValueError, KeyError, EOFError, RuntimeError, zipfile.BadZipFile:
        return None

    period = {"since_s": released_until_s, "until_s": tested_until_s}
    tests = [
        {"number": number, "name": f"round {number + 1} after {released_until_s}", "is_round": True, **period}
        for number in range(failed_rounds)
    ]
    return {"tested_until_s": tested_until_s, "released_until_s": released_until_s, "tests": tests}
