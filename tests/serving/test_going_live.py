"""Through `serve run`: a live share that grows and rolls back under load, and a burst that `at_peak` absorbs."""

import asyncio
import itertools
import json
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import httpx
import numpy as np
import pytest
import yaml

from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.local_cluster import free_port
from tests.serving.service_case import wait_until
from tests.support.planning.peak_project import MODELS, as_rows, write_project
from tests.support.stock_cluster import HTTP_OPTIONS, stock_cluster

pytestmark = [pytest.mark.serving, pytest.mark.long]

NODE_TYPE = "c7i.2xlarge"
SLO_S = 2.0
PEAK_PER_S = 65
BURST_S = 8

RNG = np.random.default_rng(0)
CONFIDENCE = RNG.random(12_000)
ROWS = as_rows((CONFIDENCE, RNG.random(12_000) < 0.6 * (1 - CONFIDENCE) ** 4 + 0.08 * (1 - CONFIDENCE)))
INPUTS = ROWS.to_numpy()[8000:].tolist()


@pytest.fixture
def cluster():
    with stock_cluster(head_options=["--num-cpus=8", f"--labels={NODE_TYPE_LABEL}={NODE_TYPE}"]) as shell:
        yield shell


class Shop:
    """A project whose large model takes `large_s` for each query once it is served."""

    def __init__(self, folder, cluster, large_s=0.04, **settings):
        self.folder, self.cluster, self.port = folder, cluster, free_port()
        self.url = f"http://127.0.0.1:{self.port}"

        write_project(folder, ROWS[:8000], np.tile([*[200.0] * 47, 1000.0], 3), 2)
        delay = f"def large(rows):\n    time.sleep({large_s} * len(rows) * ray.is_initialized() * (len(rows) < 5))\n"
        (folder / "models.py").write_text("import time, ray\n" + MODELS.replace("def large(rows):\n", delay))

        timings = {"small": {"core": {1: "0.2 ms", 64: "1 ms"}}, "large": {"core": {1: f"{large_s} s"}}}
        self.edit(machines=[f"aws/{NODE_TYPE}"], timings=timings, service={"port": self.port}, **settings)

        application = {"name": "shop", "import_path": "coe.serve:app", "args": {"project": str(folder)}}
        options = {"host": "127.0.0.1", "port": self.port}
        config = {"proxy_location": "HeadOnly", "http_options": options, "applications": [application]}
        (folder / "serve.yaml").write_text(yaml.safe_dump(config))

    def edit(self, **changes):
        path = self.folder / "coe.yaml"
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | changes))

    def coe(self, *words):
        return self.cluster.output("coe", *words, cwd=self.folder)

    def serve(self):
        self.coe("check", "--yes")
        self.cluster.output("serve", "run", "--non-blocking", "serve.yaml", cwd=self.folder)
        assert self.cluster.settled("shop")["status"] == "RUNNING"

    def cascade(self):
        return httpx.get(f"{self.url}/plan", **HTTP_OPTIONS).json()["cascade"]


def send_steadily(url, replies, stop):
    with httpx.Client(base_url=url, **HTTP_OPTIONS) as client:
        for number in itertools.count():
            if stop.wait(0.05):
                return
            item = {"id": f"order-{number}", "input": INPUTS[number % len(INPUTS)]}
            response = client.post("/predict?details=1", json={"items": [item]})
            assert response.status_code == 200, response.text
            replies.append({**response.json()["answers"][0], "release": response.headers["x-coe-version"]})


def test_a_share_goes_live_and_rolls_back_without_a_lost_query(tmp_path, cluster):
    promise = {"differs": "at most 2% from large", "p99": "20 s", "load": "20/s"}
    shop = Shop(tmp_path, cluster, promise=promise, monitoring="shadow")
    replies, stop, shares = [], threading.Event(), {}

    def hold(live_share):
        wait_until(lambda: client.done() or shop.cascade().get("live_share", 0) == live_share % 1)
        end = len(replies) + 150
        wait_until(lambda: len(replies) >= end or client.done())
        assert not client.done(), client.exception()
        shares[replies[-1]["release"]] = live_share

    shop.serve()
    looks = (tmp_path / ".coe/looks.yaml").read_text()
    with ThreadPoolExecutor(1) as threads:
        client = threads.submit(send_steadily, shop.url, replies, stop)
        try:
            hold(0.0)
            for mode, live_share in (({"shadow": "90%"}, 0.1), ({"shadow": "50%"}, 0.5), ("audits", 1.0)):
                shop.edit(monitoring=mode)
                shop.serve()
                hold(live_share)

            shop.coe("up", "--rollback", "--address", cluster.address)
            hold(0.5)
        finally:
            stop.set()
    client.result()
    time.sleep(2)  # the ledger is written twice a second

    assert (tmp_path / ".coe/looks.yaml").read_text() == looks
    by_release = defaultdict(Counter)
    for reply in replies:
        live_share = shares[reply["release"]]
        assert ("side" in reply) == (0 < live_share < 1)
        side = reply.get("side", "cascade" if live_share else "reference")
        assert reply["tier"] == 2 or side == "cascade"
        by_release[reply["release"]][side] += 1

    bills = {bill["plan_fingerprint"][:12]: bill for bill in json.loads(shop.coe("report", "--all", "--json"))}
    assert bills.keys() == by_release.keys()
    for release, counts in by_release.items():
        assert (bills[release]["served"]["answered"], bills[release]["served"]["failed"]) == (counts.total(), 0)
        if 0 < shares[release] < 1:
            assert {side: bills[release]["decisions"][side]["answers"] for side in counts} == counts

    escalated = next(reply for reply in replies if reply.get("side") == "cascade" and reply["tier"] == 2)
    (stored,) = json.loads(shop.coe("report", "--query", escalated["id"], "--json"))
    assert (stored["tiers"], stored["release"]) == (escalated["tiers"], escalated["release"])
    print(dict(by_release), shop.coe("report", "--query", escalated["id"]), shop.coe("report"), sep="\n")


async def send_phases(url, phases):
    """Send queries at a rate for some seconds, phase by phase. Return the status, seconds and body of each reply."""

    async def ask(session, number, due_s):
        await asyncio.sleep(due_s - time.monotonic())
        async with session.post(f"{url}/predict", json={"items": [{"input": INPUTS[number % len(INPUTS)]}]}) as reply:
            return reply.status, time.monotonic() - due_s, await reply.json()

    gaps_s = np.concatenate([np.full(round(rate_per_s * seconds), 1 / rate_per_s) for seconds, rate_per_s in phases])
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        due_s = time.monotonic() + 1 + gaps_s.cumsum()
        return await asyncio.gather(*(ask(session, number, at_s) for number, at_s in enumerate(due_s)))


def test_a_burst_that_one_threshold_rejects_is_answered_in_time(tmp_path, cluster):
    load = {"file": "traffic.csv", "unit": "count", "peak": f"{PEAK_PER_S}/s"}
    promise = {"differs": "at most 2% from large", "p99": f"{SLO_S} s", "load": load, "target_utilization": "80%"}
    placement = {"large": {"machine": f"aws/{NODE_TYPE}", "replicas": 2, "share": 1}}

    # The same two replicas, planned for the load that they carry with one threshold.
    shop = Shop(tmp_path, cluster, large_s=0.08, promise=promise | {"load": "25/s"}, placement=placement)
    shop.serve()
    before = asyncio.run(send_phases(shop.url, [(BURST_S, PEAK_PER_S)]))

    shop.edit(promise=promise | {"at_peak": "8%"})
    shop.serve()
    wait_until(lambda: "borderline" in shop.cascade())
    after = asyncio.run(send_phases(shop.url, [(130, 17), (BURST_S, PEAK_PER_S)]))
    time.sleep(2)

    assert Counter(status for status, _, _ in before)[503] > 50
    failed = [(number, body) for number, (status, _, body) in enumerate(after) if status != 200]
    assert not failed, (len(failed), failed[0], failed[-1], shop.coe("report"))
    assert np.quantile([seconds for _, seconds, _ in after], 0.99) < SLO_S

    answers = [body["answers"][0] for _, _, body in after]
    credit = json.loads(shop.coe("report", "--json"))["decisions"]["credit"]
    assert 0 < sum("borderline" in answer for answer in answers) == credit["answered"] <= credit["earned"]
    assert not any(answer["degraded"] for answer in answers)
    print(Counter(status for status, _, _ in before), np.quantile([reply[1] for reply in after], 0.99), credit)
    print(shop.coe("check"), shop.coe("report"))
