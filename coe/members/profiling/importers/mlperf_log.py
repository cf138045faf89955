"""MLPerf LoadGen's ``mlperf_log_summary.txt``, one per run, as submissions publish it.

Lines used: Scenario, Result is, ``Samples per second`` (offline, of the whole system), ``50.00`` and ``99.00 percentile latency
(ns)`` (single stream). The file lacks model, device, number of devices and batch size. A run that LoadGen calls INVALID is
refused, as are multistream and server runs, which have no service time.
"""

from __future__ import annotations

import re
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text
from coe.members.profiling.importers.options import ProfileOptions, ProfileReading, Timed, member_name

_LINE = re.compile(r"^\s*(?P<key>[^:]+?)\s*:\s*(?P<value>.*?)\s*$")


def read(path: Path, asked: ProfileOptions, batch_size: int | None = None) -> ProfileReading:
    """One timing: of one item (single stream), or of a batch of the size that the user states (offline)."""
    reading = ProfileReading(asked.source_of("MLPerf LoadGen summary", path), asked.date(path))
    fields = _lines(path)
    if asked.member is None:
        raise InvalidInput(Problem(str(path), "does not state which model it measured", remedy="pass --member"))
    device = asked.device_of_all(path)
    if fields.get("Result is") != "VALID":
        rule = "must be a run that LoadGen reports as VALID"
        raise InvalidInput(Problem(f"{path}: Result is", rule, f"'{fields.get('Result is', '')}'"))
    scenario = fields.get("Scenario", "").replace(" ", "").lower()
    if scenario not in ("offline", "singlestream"):
        rule = "must be Offline or SingleStream; other scenarios include queueing time"
        raise InvalidInput(Problem(f"{path}: Scenario", rule, f"'{fields.get('Scenario', '')}'"))
    if device is None:
        return reading
    member = member_name(asked.member)
    if asked.precision is None:
        reading.notes.append(
            "most submissions run in int8 with TensorRT, many times faster than torch: pass --precision"
        )
    if scenario == "singlestream":
        p50, p99 = (_figure(path, fields, f"{q} percentile latency (ns)") / 1e9 for q in ("50.00", "99.00"))
        reading.timed.append(Timed(str(path), member, device.name, 1, p50, p99))
        return reading
    for what, given, option in (
        ("at which batch size", batch_size, "--batch-size, once per file"),
        ("on how many devices", asked.devices, "--devices"),
    ):
        if given is None:
            raise InvalidInput(Problem(str(path), f"does not state {what} it ran", remedy=f"pass {option}"))
    rate = _figure(path, fields, "Samples per second")
    size, devices = batch_size or 1, asked.devices or 1
    reading.timed.append(Timed(str(path), member, device.name, size, size * devices / rate))
    return reading


def _lines(path: Path) -> dict[str, str]:
    text = read_text(path)
    if "MLPerf Results Summary" not in text:
        rule = "is not an MLPerf LoadGen summary"
        raise InvalidInput(Problem(str(path), rule, remedy="use the mlperf_log_summary.txt of a performance run"))
    found: dict[str, str] = {}
    for line in text.splitlines():
        if parts := _LINE.match(line):
            found.setdefault(parts["key"], parts["value"])
    return found


def _figure(path: Path, fields: dict[str, str], key: str) -> float:
    try:
        value = float(fields[key])
    except KeyError:
        raise InvalidInput(Problem(f"{path}: {key}", "is missing", remedy="is the file complete?")) from None
    except ValueError:
        raise InvalidInput(Problem(f"{path}: {key}", "must be a number", f"'{fields[key]}'")) from None
    if not 0 < value < float("inf"):
        raise InvalidInput(Problem(f"{path}: {key}", "must be > 0", fields[key]))
    return value
