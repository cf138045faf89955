"""The forms of `promise.load`, and the exports that it reads."""

import gzip
import json
import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.storage.versioned import write_fields
from coe.ledger import write_ledger
from coe.project.code_packages import not_served
from coe.project.folder import ProjectFolder
from coe.project.load.curve import project_load
from coe.project.traces import read_trace
from coe.types.records import Answer, NodeSpan

START = datetime(2026, 3, 2, 23, 30, tzinfo=UTC)
RATES = [1200.0, 1500.0, 900.0, 2400.0, 300.0, 1100.0, 1300.0, 700.0, 1000.0, 1600.0, 800.0, 1400.0]
TIMES = [START + timedelta(minutes=5 * number) for number in range(len(RATES))]


def project_with(folder, load):
    (folder / "coe.yaml").write_text(f"models: {{a: a.onnx}}\npromise:\n  p99: 1 s\n  load: {load}\n")
    return ProjectFolder(folder)


def load_of(folder, content, keys=""):
    (folder / "traffic.csv").write_bytes(content if isinstance(content, bytes) else content.encode())
    return project_load(project_with(folder, f"{{file: traffic.csv, {keys}}}" if keys else "traffic.csv"))


def table(header, row):
    return "\n".join([header, *(row(time, rate) for time, rate in zip(TIMES, RATES, strict=True))]) + "\n"


def newest_first(text, header_lines):
    lines = text.splitlines()
    return "\n".join(lines[:header_lines] + lines[: header_lines - 1 : -1])


def prometheus(*series):
    result = [{"metric": labels, "values": values} for labels, values in series]
    return json.dumps({"status": "success", "data": {"resultType": "matrix", "result": result}})


def counter(share, restart_at=None):
    total = 0.0
    samples = [[START.timestamp(), "0"]]
    for number, (time, rate) in enumerate(zip(TIMES, RATES, strict=True)):
        total = share * 300 * rate + (0 if number == restart_at else total)
        samples.append([time.timestamp() + 300, str(total)])
    return samples


def grafana_cell(rate):
    return f"{rate / 1000:.2f}K req/s" if rate >= 1000 else f"{rate:g} req/s"


GRAFANA = table('"Time","requests"', lambda t, r: f"{t:%Y-%m-%d %H:%M:%S},{grafana_cell(r)}")
CLOUDWATCH_HEADER = "Id,m1\nStatusCode,Complete\nMessages,\nFull label,app/shop RequestCount\nLabel,RequestCount"
EXPORTS = {
    "grafana": GRAFANA,
    "grafana-for-excel": "\ufeffsep=,\r\n" + GRAFANA.replace("K", " K").replace("\n", "\r\n"),
    "grafana-utf-16": GRAFANA.replace(",", "\t").encode("utf-16"),
    "grafana-unformatted": table(
        '"Time","sum(rate(http_requests_total[5m]))"', lambda t, r: f"{1000 * t.timestamp():.0f},{r}"
    ),
    "grafana-increase": table('"Time","sum(increase(hits_total[1h]))"', lambda t, r: f"{t:%F %T},{3600 * r}"),
    "grafana-per-minute": table('"Time","A"', lambda t, r: f"{t:%F %T},{0.06 * r:g}K req/m"),
    "grafana-series-as-rows": table("Series;Time;Value", lambda t, r: f'"web";"{t.isoformat()}";{r:g} reqps'),
    "cloudwatch": newest_first(table(CLOUDWATCH_HEADER, lambda t, r: f"{t:%Y/%m/%d %T},{300 * r:.0f}"), 5),
    "cloudwatch-data": json.dumps(
        {
            "MetricDataResults": [
                {
                    "Id": "m1",
                    "Label": "RequestCount",
                    "Timestamps": [time.isoformat() for time in reversed(TIMES)],
                    "Values": [300 * rate for rate in reversed(RATES)],
                    "StatusCode": "Complete",
                }
            ]
        }
    ),
    "cloudwatch-statistics": json.dumps(
        {
            "Label": "Invocations",
            "Datapoints": [
                {"Timestamp": time.isoformat(), "Sum": 300 * rate, "Unit": "Count"}
                for rate, time in sorted(zip(RATES, TIMES, strict=True))
            ],
        }
    ),
    "prometheus-counters": prometheus(
        ({"__name__": "http_requests_total", "pod": "a"}, counter(0.25)),
        ({"__name__": "http_requests_total", "pod": "b"}, counter(0.75, restart_at=7)),
    ),
    "counts-from-the-start": table("t_s,requests", lambda t, r: f"{(t - START).total_seconds():g},{300 * r:.0f}"),
    "grouped-seconds": table("seconds,rps", lambda t, r: f'"{(t - START).total_seconds():,.0f}",{r}'),
    "minutes-from-the-start": table("minute,qps", lambda t, r: f"{(t - START).total_seconds() / 60:g},{r}"),
    "german": table(
        "Zeit;Anfragen/s", lambda t, r: f"{t:%d.%m.%Y %H:%M};" + f"{r:_.1f}".replace(".", ",").replace("_", ".")
    ),
    "american": table("date,RequestsPerMinute", lambda t, r: f'{t.month}/{t.day}/{t:%y %I:%M %p},"{60 * r:,.0f}"'),
    "british": table("timestamp,rps", lambda t, r: f"{t:%d/%m/%Y %H:%M},{r}"),
    "month-names": table("time,rps", lambda t, r: f'"{t:%b %d, %Y @ %T}.000",{r}'),
    "web-log-times": table("time,rps", lambda t, r: f"{t:%d/%b/%Y:%T} +0000,{r}"),
    "mail-times": table("time,rps", lambda t, r: f'"{t:%a, %d %b %Y %T} GMT",{r}'),
    "changing-offsets": table(
        "time,rps", lambda t, r: f"{t.astimezone(ZoneInfo('Asia/Tokyo') if r > 1000 else UTC)},{r}"
    ),
    "date-and-time-columns": table("date,time,rps", lambda t, r: f"{t:%F},{t:%T},{r}"),
    "title-and-total": "Traffic report\n\n" + table("time,rps", lambda t, r: f"{t},{r}") + "Total,14200\n",
    "pandas-index": table(",time,rps", lambda t, r: f"{TIMES.index(t)},{t},{r}"),
    "compressed": gzip.compress(GRAFANA.encode()),
}


@pytest.mark.parametrize("name", EXPORTS)
def test_every_export_of_one_load_gives_the_same_curve(tmp_path, name):
    load = load_of(tmp_path, EXPORTS[name])

    assert load.bin_s == 300
    assert load.rate_per_s == pytest.approx(RATES)


def test_the_description_says_how_the_file_was_read(tmp_path):
    assert str(load_of(tmp_path, EXPORTS["cloudwatch"])) == (
        "mean 1,183/s, peak 2,400/s (traffic.csv: 1 h from 2026-03-02 23:30, 12 bins of 5 min, read as counts per bin, "
        "too short to show a daily cycle)"
    )


UNNAMED = table("time,value", lambda t, r: f"{t},{r:g}")
TWO_SERIES = table("time,a rps,b rps", lambda t, r: f"{t},{r / 4},{3 * r / 4}")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        pytest.param(UNNAMED, "unit: per second", id="unnamed-values"),
        pytest.param(table('"Time","requests"', lambda t, r: f"{t},{r:g}"), "unit: per second", id="grafana-legend"),
        pytest.param(table("time,requests", lambda t, r: f"{t},{r + 0.5}"), "unit: per second", id="fractional-counts"),
        pytest.param(
            table("time,requests", lambda t, _: f"{t},{t.timestamp():.0f}"), "unit: per second", id="rising-counts"
        ),
        pytest.param(table("time,rate(a[1m]) * 60", lambda t, r: f"{t},{r}"), "unit: per second", id="scaled-rate"),
        pytest.param(table("time,bytes/s", lambda t, r: f"{t},{r}"), "unit: per second", id="other-rate"),
        pytest.param(table(CLOUDWATCH_HEADER, lambda t, _: f"{t},1"), "unit: per second", id="average-of-a-count"),
        pytest.param(prometheus(({}, counter(1))), "unit: per second", id="prometheus-query"),
        pytest.param(table("time,p99", lambda t, r: f"{t},{r} ms"), "must be a number of requests", id="latency"),
        pytest.param(TWO_SERIES, "series: all", id="several-series"),
        pytest.param(table("time;rps", lambda t, _: f"{t};1.200"), "decimal: ','", id="ambiguous-separator"),
        pytest.param(table("time,rps", lambda t, r: f"{t},-{r}"), "traffic.csv:2: rps: .* at least 0", id="negative"),
        pytest.param(table("time,rps", lambda t, _: f"{t},0"), "has no requests", id="no-requests"),
        pytest.param(table("time,rps", lambda t, r: f"{t:%M},{r}"), "rename the column", id="times-without-a-unit"),
        pytest.param(GRAFANA + "2026-09-01 00:00:00,5 req/s\n", "at least half of its time", id="stray-time"),
        pytest.param(GRAFANA + "soon,5 req/s\n", "traffic.csv:14: Time: must be a time", id="not-a-time"),
        pytest.param(table("time", lambda t, _: str(t)), "evenly spaced times, but no values", id="only-times"),
        pytest.param("requests\n5\n7\n9\n", "has no column of times", id="no-times"),
        pytest.param('{"MetricDataResults": [], "NextToken": "a"}', "only the first page", id="first-page"),
        pytest.param('{"data": {"result": [{"metric": {}, "value": [1, "2"]}]}}', "query_range", id="instant-query"),
    ],
)
def test_a_file_that_could_be_misread_is_rejected_with_a_remedy(tmp_path, content, message):
    with pytest.raises(InvalidInput, match=message):
        load_of(tmp_path, content)


@pytest.mark.parametrize(
    ("content", "keys", "factor"),
    [
        (UNNAMED, "unit: per second", 1),
        (UNNAMED, "unit: req/min", 1 / 60),
        (UNNAMED, "unit: count", 1 / 300),
        (prometheus(({}, counter(1))), "unit: counter", 1),
        (TWO_SERIES, "series: all", 1),
        (TWO_SERIES, "series: a rps", 0.25),
        (GRAFANA, "peak: 240/s", 0.1),
        (GRAFANA, "mean: 1/s", 1 / np.mean(RATES)),
    ],
    ids=lambda value: value if isinstance(value, str) and len(value) < 20 else "",
)
def test_keys_say_what_the_file_does_not(tmp_path, content, keys, factor):
    assert load_of(tmp_path, content, keys).rate_per_s == pytest.approx(factor * np.array(RATES))


def test_a_unit_that_contradicts_the_cells_is_rejected(tmp_path):
    with pytest.raises(InvalidInput, match="holds requests per second"):
        load_of(tmp_path, GRAFANA, "unit: count")


def without_row(text, time):
    return "\n".join(line for line in text.splitlines() if time not in line)


def test_a_missing_bin_is_interpolated_unless_the_source_omits_zeros(tmp_path):
    assert load_of(tmp_path, without_row(GRAFANA, "23:40")).rate_per_s[2] == pytest.approx(1950)
    assert load_of(tmp_path, without_row(GRAFANA, "23:40"), "gaps: zero").rate_per_s[2] == 0
    assert load_of(tmp_path, GRAFANA.replace("900 req/s", "0 req/s"), "zero_is_gap: true").rate_per_s[2] == 1950

    counts = load_of(tmp_path, without_row(EXPORTS["cloudwatch"], "23:40"))
    assert counts.rate_per_s[1:4] == pytest.approx([1500, 0, 2400])


def test_a_missing_day_gets_the_shape_of_the_other_days(tmp_path):
    rows = [f"{hour},{10 + hour % 24}" for hour in range(96) if not 24 <= hour < 48]

    assert load_of(tmp_path, "\n".join(["hour,rps", *rows])).rate_per_s == pytest.approx(10 + np.arange(96) % 24)


def test_counts_in_bins_of_two_widths_give_one_rate(tmp_path):
    wide = [f"{time_s},3000" for time_s in range(0, 6000, 300)]
    narrow = [f"{time_s},600" for time_s in range(6000, 9000, 60)]

    assert load_of(tmp_path, "\n".join(["t_s,requests", *wide, *narrow])).rate_per_s == pytest.approx([10] * 150)


def test_the_hour_that_repeats_in_autumn_needs_the_time_zone(tmp_path):
    times = [datetime(2026, 10, 24, 22, tzinfo=UTC) + timedelta(minutes=30 * number) for number in range(12)]
    rows = [
        f"{time.astimezone(ZoneInfo('Europe/Berlin')):%F %T},{rate}" for time, rate in zip(times, RATES, strict=True)
    ]
    text = "\n".join(["time,rps", *rows])

    with pytest.raises(InvalidInput, match="timezone: Europe/Berlin"):
        load_of(tmp_path, text)
    assert load_of(tmp_path, text, "timezone: Europe/Berlin").rate_per_s == pytest.approx(RATES)
    assert load_of(tmp_path, newest_first(text, 1), "timezone: Europe/Berlin").rate_per_s == pytest.approx(RATES)


def test_arrival_times_are_counted_by_the_minute(tmp_path):
    times_s = [*np.arange(0, 120, 0.5), *np.arange(120, 240.01, 0.1)]
    load = load_of(tmp_path, "\n".join(["t_s", *(f"{time_s:.2f}" for time_s in times_s)]))

    assert load.rate_per_s == pytest.approx([2, 2, 10, 10], rel=0.01)


@pytest.mark.parametrize("column", ["requests", "value"])
def test_counts_are_not_taken_for_arrival_times(tmp_path, column):
    path = tmp_path / "counts.csv"
    path.write_text(EXPORTS["counts-from-the-start"].replace("requests", column))

    with pytest.raises(InvalidInput, match="one row per time bin.*load: .*counts.csv"):
        read_trace(path)


def test_the_ledger_gives_the_load_of_all_plans_by_the_hour(tmp_path):
    hour_s = START.timestamp() + 1800
    for plan, start_s, seconds, gap_s in (("a", hour_s, 3600, 10), ("b", hour_s + 3600, 1800, 2)):
        answers = [Answer(str(t), start_s + t, start_s + t + 0.1, 0, 0, 1.0, False) for t in range(0, seconds, gap_s)]
        span = NodeSpan("cpu", 1, 1.0, start_s, start_s + seconds)
        write_ledger(tmp_path / ".coe" / "ledger" / f"{plan}.jsonl", plan * 64, start_s, [*answers, span])

    assert project_load(project_with(tmp_path, "ledger")).rate_per_s == pytest.approx([0.1, 0.5])


@pytest.mark.parametrize(("gap_s", "rates_per_s"), [(11, [0.1]), (5, [0.1, 0.2])])
def test_a_further_hour_changes_the_planned_load_only_if_it_differs(tmp_path, gap_s, rates_per_s):
    def serve_hour(plan, start_s, gap_s):
        answers = [Answer(str(t), start_s + t, start_s + t + 0.1, 0, 0, 1.0, False) for t in range(0, 3600, gap_s)]
        span = NodeSpan("cpu", 1, 1.0, start_s, start_s + 3600)
        write_ledger(tmp_path / ".coe" / "ledger" / f"{plan}.jsonl", plan * 64, start_s, [*answers, span])

    serve_hour("a", START.timestamp() + 1800, 10)
    serve_hour("b", START.timestamp() + 5400, 10)
    first = project_load(project_with(tmp_path, "ledger"))

    serve_hour("c", START.timestamp() + 9000, gap_s)
    second = project_load(project_with(tmp_path, "ledger"))

    assert first.rate_per_s == pytest.approx([0.1, 0.1])
    assert second.rate_per_s == pytest.approx([0.1, *rates_per_s])


@pytest.mark.parametrize(("hours", "peak_per_s"), [(8, 5.0), (24, 0.01)])
def test_the_planned_load_falls_only_after_a_whole_day(tmp_path, hours, peak_per_s):
    start_s = START.timestamp() + 1800
    answers = [Answer(str(t), start_s + t, start_s + t + 0.1, 0, 0, 1.0, False) for t in range(0, 3600 * hours, 100)]
    span = NodeSpan("cpu", 1, 1.0, start_s, start_s + 3600 * hours)
    write_ledger(tmp_path / ".coe/ledger/a.jsonl", "a" * 64, start_s, [*answers, span])
    write_fields(
        tmp_path / ".coe/ledger-load.json", {"hours_s": [start_s - 7200, start_s - 3600], "rate_per_s": [4, 5]}
    )

    assert project_load(project_with(tmp_path, "ledger")).peak_per_s == pytest.approx(peak_per_s)


@pytest.mark.parametrize("ratio", [1.01, 3, 100])
def test_a_mean_and_a_peak_give_a_day_with_both(tmp_path, ratio):
    project = project_with(tmp_path, f"{{mean: 60/min, peak: {ratio}/s}}")
    load = project_load(project)

    assert project.file.promise.load == ratio
    assert load.peak_per_s == ratio
    assert load.mean_per_s == pytest.approx(1)
    assert "assumed shape" in str(load)


@pytest.mark.parametrize(
    ("load", "message"),
    [
        ("{mean: 5/s}", "needs both a mean and a peak"),
        ("{mean: 5/s, peak: 2/s}", "must not exceed the peak"),
        ("{mean: 5/s, peek: 9/s}", "did you mean 'peak'"),
        ("{file: a.csv, unit: bytes}", "unit: must be per second"),
        ("{file: a.csv, timezone: Mars}", "timezone: must be a time zone"),
        ("150/fortnight", "must be a rate such as 150/s"),
    ],
)
def test_invalid_settings_name_the_key(tmp_path, load, message):
    with pytest.raises(InvalidInput, match=f"promise.load.*{message}"):
        project_with(tmp_path, load)


def test_the_file_is_needed_only_for_planning(tmp_path):
    project = project_with(tmp_path, "data/traffic.csv")

    assert tmp_path / "data/traffic.csv" in not_served(project)
    with pytest.raises(InvalidInput, match="traffic.csv: does not exist"):
        project_load(project)


@pytest.mark.slow
def test_a_damaged_file_gives_a_valid_curve_or_an_error_message(tmp_path):
    rng = random.Random(0)
    texts = [text for text in EXPORTS.values() if isinstance(text, str)]
    pieces = [*',;"\n\t:-./0159eK{}[]', "", "NaN", "1e400", "null", "Time", "req/s", "9" * 30, "\x00", "²"]

    curves = 0
    for _ in range(600):
        text = rng.choice(texts)
        for _ in range(rng.randint(1, 3)):
            start = rng.randrange(len(text) + 1)
            text = text[:start] + rng.choice(pieces) + text[start + rng.choice([0, 1, 1, 5, 40, 2000]) :]

        try:
            load = load_of(tmp_path, text)
        except InvalidInput:
            continue
        curves += 1
        assert np.isfinite(load.rate_per_s).all(), text
        assert load.rate_per_s.min() >= 0, text
        assert load.peak_per_s > 0, text
    assert curves > 20
