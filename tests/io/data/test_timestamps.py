"""Load files, traces, request logs and billing exports agree on what a timestamp means."""

import pytest

from coe.cost.sources.exports.rows import Row
from coe.gateway.routes import logs
from coe.io.data.times import parse_times, parse_timestamp
from coe.project.traces import Unit, read_trace

NOON_S = 1_793_534_400


@pytest.mark.parametrize(
    "text",
    [
        "2026-11-01T12:00:00Z",
        "2026-11-01 12:00:00 UTC",
        "2026-11-01 13:00:00.000 +0100",
        "2026/11/01 12:00",
        "01.11.2026 12:00",
        "01/Nov/2026:12:00:00 +0000",
        "Nov 1, 2026 @ 12:00:00.000",
        "Sun Nov 01 2026 13:00:00 GMT+0100 (CET)",
        "Sun Nov 01 2026 13:00:00 GMT+0100 (Central European Standard Time)",
        "2026-11-01 12:00:00 +0000 UTC",
        "2026-11-01 15:00:00.000000000 +0300 +03 m=+0.000012",
        "Sun Nov 01 12:00:00 +0000 2026",
        "01-Nov-2026 at 12:00",
        "12:00 01-Nov-2026",
        "1 Nov 2026 7:00 AM EST",
        "1793534400.0",
        "1793534400000",
    ],
)
def test_all_readers_accept_the_same_spellings(tmp_path, text):
    trace = tmp_path / "trace.csv"
    trace.write_text(f'time\n"{text}"\n')

    assert parse_times([text], str)[0] == NOON_S
    assert read_trace(trace, "time", Unit.iso)[0][0] == NOON_S
    assert logs._time_s({"startTime": text}, {}) == NOON_S
    assert Row("export.csv:2", {"start": 0}, [text]).time_s("start") == NOON_S


@pytest.mark.parametrize(
    "value", ["01/02/2026 12:00", "soon", "", "1e400", "2026-13-01", 12, {}, "May", "12:30:45", "2026/11/01 12:00 XYZ"]
)
def test_a_value_that_is_ambiguous_or_no_time_is_not_guessed(value):
    assert parse_timestamp(value) is None


@pytest.mark.parametrize("clock", ["T12-45-15", "T12-15", " 12-45-15+01:00", " 12.45", "_12-45-15", " 12.45.15"])
def test_a_time_never_loses_its_minutes(clock):
    assert parse_timestamp(f"2026-11-01{clock}") is None
