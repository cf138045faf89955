"""Counters that reset, series that overlap and bins that are left out, in exports of a known load."""

import json
import re
import shutil
import socket
import subprocess

import httpx
import numpy as np
import pytest
import yaml

from coe.errors import InvalidInput
from coe.project.load.curve import read_load
from coe.project.load.settings import parse_load
from tests.gateway.gateway_case import wait_until

START_S = 1_767_225_600
MINUTES = np.arange(120)
RATES = 100 - 60 * np.cos(2 * np.pi * MINUTES / len(MINUTES))
TIMES_S = START_S + np.arange(0, 60 * len(MINUTES) + 1, 15)
TOTALS = np.append(0, np.cumsum(15 * np.repeat(RATES, 4)))
SAMPLES = np.arange(len(TOTALS))


@pytest.fixture
def read(tmp_path):
    def read_text(text, **keys):
        (tmp_path / "traffic.csv").write_text(text)
        return read_load(tmp_path / "traffic.csv", parse_load({"file": "traffic.csv"} | keys))

    return read_text


def counter(totals, samples=slice(None), name="http_requests_total", **labels):
    values = np.column_stack([TIMES_S, totals])[samples].tolist()
    return {"metric": {"__name__": name, **labels}, "values": values}


def table(**columns):
    rows = np.column_stack([MINUTES, *columns.values()])
    return "\n".join([",".join(["minute", *columns]), *(",".join(f"{cell:.4g}" for cell in row) for row in rows)])


def cloudwatch(minutes):
    points = [{"Timestamp": START_S + 60 * minute, "Sum": 6000, "Unit": "Count"} for minute in minutes]
    return json.dumps({"Label": "Invocations", "Datapoints": points})


IS_OUTAGE = (SAMPLES > 200) & (SAMPLES < 215)
DAMAGED_COUNTERS = {
    "one-pod-of-a-sum-restarts": np.where(SAMPLES > 200, TOTALS - TOTALS[200] / 4, TOTALS),
    "the-oldest-pod-of-a-sum-restarts": np.where(SAMPLES > 200, TOTALS, TOTALS + 1e9),
    "a-pod-drops-out-of-a-sum-and-returns": np.where(IS_OUTAGE, TOTALS, TOTALS + 1e7),
    "scrapes-are-missed": np.where(IS_OUTAGE, TOTALS[200], TOTALS),
}


@pytest.mark.parametrize("name", DAMAGED_COUNTERS)
def test_a_damaged_counter_is_interpolated_and_the_description_says_so(read, name):
    load = read(json.dumps([counter(DAMAGED_COUNTERS[name])]))

    assert load.rate_per_s == pytest.approx(RATES, rel=0.02)
    assert "partial resets or missed scrapes" in load.origin


COUNTERS = {
    "a-pod-is-replaced-within-a-minute": [
        counter(TOTALS, slice(243), pod="old"),
        counter(TOTALS - TOTALS[242], slice(242, None), pod="new"),
    ],
    "a-new-pod-serves-before-its-first-scrape": [
        counter(np.minimum(TOTALS, TOTALS[242]), pod="old"),
        counter(TOTALS - TOTALS[242], slice(243, None), pod="new"),
    ],
    "an-old-pod-gets-another-label": [
        counter(TOTALS, slice(243), team="a"),
        counter(TOTALS, slice(243, None), team="b"),
    ],
    "a-pod-is-scraped-once": [counter(TOTALS, pod="a"), counter(0 * TOTALS, slice(9, 10), pod="b")],
    "evenly-loaded-pods": [counter(TOTALS / share, pod=str(pod)) for pod, share in enumerate((2, 4, 4))],
    "two-targets-report-all-routers": [
        counter(share * TOTALS, samples, "coe_requests_total", instance=target, router=str(share))
        for target, samples in (("a", slice(300)), ("b", slice(100, None)))
        for share in (0.4, 0.6)
    ],
    "two-prometheus-replicas": [counter(TOTALS, prometheus_replica=replica) for replica in "ab"],
}


@pytest.mark.parametrize("name", COUNTERS)
def test_each_request_counts_once(read, name):
    load = read(json.dumps(COUNTERS[name]))

    assert load.rate_per_s == pytest.approx(RATES)
    assert not load.warnings


def test_regular_bursts_of_a_counter_are_not_smoothed(read):
    totals = 6000.0 * (SAMPLES // 12)

    assert read(json.dumps([counter(totals)])).peak_per_s == pytest.approx(100)


def servers(count):
    """Return servers of different sizes that share the load, each with the noise of counted requests."""
    counts = np.random.default_rng(0).poisson(10 * np.outer(1 + np.arange(count), RATES))
    return {f"web{number}": RATES * share for number, share in enumerate(counts / counts.sum(axis=0))}


def regions(count):
    rates = list(servers(count).values())
    return {"eu": sum(rates[::2]), "us": sum(rates[1::2])}


@pytest.mark.parametrize("count", [4, 12, 30])
def test_a_server_with_the_mean_load_of_two_others_is_no_subtotal(read, count):
    assert read(table(**servers(count)), series="all", unit="rps").rate_per_s == pytest.approx(RATES, rel=0.001)


def test_busy_servers_are_no_subtotals_although_their_noise_is_small(read):
    counts = np.random.default_rng(0).poisson(6000 * np.outer([1, 2, 3, 5], RATES))
    load = read(table(**dict(zip("abcd", counts / 60, strict=True))), series="all", unit="rps")
    assert load.rate_per_s == pytest.approx(1100 * RATES, rel=0.01)


def test_a_column_named_total_is_not_added_to_its_parts(read):
    load = read(table(a=0.3 * RATES, b=0.6 * RATES, Total=RATES), series="all", unit="rps")

    assert load.rate_per_s == pytest.approx(RATES, rel=0.001)
    assert "only 'Total'" in load.origin


@pytest.mark.parametrize(
    ("text", "unit"),
    [
        pytest.param(table(a=0.3 * RATES, b=0.7 * RATES, ingress=RATES), "rps", id="total"),
        pytest.param(table(a=0.3 * RATES, b=0.7 * RATES, c=0.3 * RATES), "rps", id="duplicate"),
        pytest.param(table(a=0.1 * RATES, b=0.25 * RATES, eu=0.35 * RATES, us=0.65 * RATES), "rps", id="subtotal"),
        pytest.param(table(**servers(4), **regions(4), site=RATES), "rps", id="subtotals-and-total"),
        pytest.param(table(**servers(30), **regions(30)), "rps", id="subtotals-of-many"),
        pytest.param(json.dumps([counter(TOTALS, instance="a", job=job) for job in "xy"]), "counter", id="two-jobs"),
    ],
)
def test_a_suspected_overlap_is_added_with_a_warning_whose_remedy_gives_the_load(read, text, unit):
    load = read(text, series="all", unit=unit)

    [warning] = load.warnings
    assert load.mean_per_s > 1.2 * RATES.mean()
    assert read(text, **proposed_keys(warning)).rate_per_s == pytest.approx(RATES, rel=0.001)


def proposed_keys(message):
    return yaml.safe_load(re.search("`load: (.*?)`", message)[1])


def test_an_overlap_is_rejected_unless_the_settings_ask_for_the_sum(read):
    text = json.dumps([counter(TOTALS, instance="a", job=job) for job in "xy"])
    with pytest.raises(InvalidInput, match="would count twice") as error:
        read(text)

    assert read(text, **proposed_keys(str(error.value))).rate_per_s == pytest.approx(RATES, rel=0.001)


@pytest.mark.parametrize("shares", [(0.5, 0.5), (1 / 3, 1 / 3, 1 / 3), (0.5, 0.25, 0.25)])
def test_equally_loaded_zones_are_added(read, shares):
    zones = {f"zone{number}": share * RATES for number, share in enumerate(shares)}

    assert read(table(**zones), series="all", unit="rps").rate_per_s == pytest.approx(RATES, rel=0.001)


@pytest.mark.parametrize(
    "series",
    [
        pytest.param([counter(TOTALS + 5000, reporter="source"), counter(TOTALS, reporter="destination")], id="istio"),
        pytest.param([counter(TOTALS, side="client"), counter(1.0005 * TOTALS + 70, side="server")], id="any-label"),
        pytest.param([counter(TOTALS + 9, job="a", node="1"), counter(TOTALS, job="b")], id="other-labels"),
        pytest.param(
            [
                counter(0.3 * TOTALS + 1, direction="outbound", pod="a"),
                counter(0.7 * TOTALS + 2, direction="outbound", pod="b"),
                counter(TOTALS + 3, direction="inbound", pod="c"),
            ],
            id="several-senders",
        ),
    ],
)
def test_counters_at_both_ends_are_refused_wherever_they_start(read, series):
    with pytest.raises(InvalidInput, match="requests would count twice"):
        read(json.dumps(series))

    load = read(json.dumps(series), series="all")

    [warning] = load.warnings
    assert load.rate_per_s == pytest.approx(2 * RATES, rel=0.001)
    assert read(json.dumps(series), **proposed_keys(warning)).rate_per_s == pytest.approx(RATES, rel=0.001)


def test_evenly_loaded_pods_get_no_warning(read):
    assert not read(json.dumps([counter(TOTALS / 2 + start, pod=f"web-{start}") for start in (0, 900)])).warnings


def test_listed_series_are_added_even_if_they_are_equal(read):
    load = read(table(a=RATES / 2, b=RATES / 2), series=["a", "b"], unit="rps")

    assert load.rate_per_s == pytest.approx(RATES, rel=0.001)


CONSOLE_HEADER = "Id,m1\nFull label,AWS/Lambda Invocations Sum 60\nLabel,Invocations\n"
BURSTS = (0, 7, 20, 21, 33, 50, 58, 75)


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        pytest.param(CONSOLE_HEADER + "".join(f"{START_S + 900 * n},6000\n" for n in range(8)), {}, id="in-the-file"),
        pytest.param(cloudwatch(range(0, 120, 15)), {"period": "1 min"}, id="in-the-settings"),
        pytest.param(cloudwatch(BURSTS), {}, id="from-irregular-times"),
        pytest.param("minute,requests\n" + "".join(f"{n},6000\n" for n in BURSTS), {"gaps": "zero"}, id="plain-csv"),
    ],
)
def test_bursts_keep_their_period_if_empty_bins_are_left_out(read, text, keys):
    load = read(text, **keys)

    assert load.peak_per_s == pytest.approx(100)
    assert load.mean_per_s * load.duration_s == pytest.approx(8 * 6000)
    assert not load.warnings


def test_a_period_that_the_times_cannot_prove_gets_a_warning(read):
    text = cloudwatch(range(0, 120, 15))

    assert "15 times as high" in read(text).warnings[0]
    assert not read(text, period=900).warnings
    with pytest.raises(InvalidInput, match="period: 900 s"):
        read(text, period=3600)


def test_a_peak_that_rests_on_one_bin_gets_a_warning(read):
    load = read(table(rps=np.where(MINUTES == 10, 9000, RATES)))

    assert load.peak_per_s == pytest.approx(9000)
    assert "9,000/s at 600 s rests on one bin; no other exceeds 160/s" in load.warnings[0]


# --- A real Prometheus ---


def scraped_samples():
    """Yield OpenMetrics lines for three pods at a time, of which one restarts and one is replaced."""
    rng = np.random.default_rng(0)
    lifetimes = [("a", 0, 481), ("b", 0, 150), ("b", 150, 481), ("c", 0, 243), ("d", 243, 481)]
    for pod, first, end in lifetimes:
        totals = np.cumsum(rng.poisson(np.diff(TOTALS, prepend=0)[first:end] / 3))
        for time_s, total in zip(TIMES_S[first:end] - rng.uniform(0, 2), totals, strict=True):
            yield f'http_requests_total{{pod="{pod}"}} {total} {time_s:.3f}'


@pytest.fixture(scope="module")
def query_range(tmp_path_factory):
    if not (shutil.which("prometheus") and shutil.which("promtool")):
        pytest.skip("needs Prometheus")

    folder = tmp_path_factory.mktemp("prometheus")
    (folder / "prometheus.yml").write_text("{}")
    (folder / "samples").write_text("\n".join([*scraped_samples(), "# EOF\n"]))
    subprocess.run(["promtool", "tsdb", "create-blocks-from", "openmetrics", "samples", "data"], cwd=folder, check=True)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    client = httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=60)

    def is_ready():
        try:
            return client.get("/-/ready").is_success
        except httpx.TransportError:
            return False

    def query(expression, step_s):
        parameters = {"query": expression, "start": START_S, "end": int(TIMES_S[-1]), "step": step_s}
        return client.get("/api/v1/query_range", params=parameters).raise_for_status()

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--storage.tsdb.retention.time=100y"]
    with client, subprocess.Popen(["prometheus", *options, f"--web.listen-address={address}"], cwd=folder) as server:
        try:
            wait_until(is_ready)
            yield query
        finally:
            server.kill()


@pytest.mark.system
@pytest.mark.parametrize("step_s", [15, 30, 60, 120])
@pytest.mark.parametrize("expression", ["http_requests_total", "sum(http_requests_total)"])
def test_counters_agree_with_the_rate_function_of_prometheus(read, query_range, expression, step_s):
    (result,) = query_range("sum(rate(http_requests_total[10m]))", 600).json()["data"]["result"]
    expected = np.array([float(rate) for time_s, rate in result["values"] if time_s > START_S])

    load = read(query_range(expression, step_s).text, unit="counter")
    by_window = load.rate_per_s.reshape(len(expected), -1).mean(axis=1)

    # The requests between a pod's last exported value and its restart are not in the export.
    assert by_window == pytest.approx(expected, rel=0.02 if step_s <= 60 else 0.07)
    assert load.peak_per_s == pytest.approx(RATES.max(), rel=0.03)


@pytest.mark.system
def test_a_coarse_sum_with_frequent_resets_is_rejected(read, query_range):
    with pytest.raises(InvalidInput, match="without `sum`"):
        read(query_range("sum(http_requests_total)", 300).text, unit="counter")
