"""A load test of a running service with labelled items: its answers, and their latencies.

run = drive("http://127.0.0.1:8000", read_data("data.npz").split("test"), rate_per_s=150, seconds=60)
files.write("bench.json", run)
"""

from __future__ import annotations

import base64
import time
from collections.abc import Iterator, Mapping, Sequence
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import urlsplit

import httpx
import numpy as np
import orjson

from coe.data.dataset import DataSet
from coe.errors import Unavailable
from coe.types import MISSING_VOTE
from coe.types.records import Bench, BenchAnswer
from coe.web.load import open_loop, request_bytes

CLOCK_S = 3.0
"""Responses tell the time by the second, and may be some time on their way."""
POLL_S = 0.5
MAX_REASON_CHARS = 300


def drive(
    url: str,
    data: DataSet,
    *,
    rate_per_s: float,
    seconds: float | None = None,
    seed: int = 0,
    source: str = "data",
    token: str | None = None,
    ready_within_s: float = 60.0,
) -> Bench:
    """Send items to a service at random moments (Poisson arrivals), and record every answer.

    seconds: duration, with all items in turn; by default each is sent once.   seed: of the arrival times.
    source: the name of the data in the result.   token: for a service that asks for one.
    ready_within_s: time allowed for a service that is still starting.

    Raises `Unavailable` where the service does not get ready, and where it answers no query, which says nothing about its models.
    """
    url = url.rstrip("/")
    ahead_s = _wait_until_ready(url, ready_within_s)
    data = _in_its_classes(url, data, token)
    count = len(data) if seconds is None else max(1, round(rate_per_s * seconds))
    due_s = np.cumsum(np.random.default_rng(seed).exponential(1 / rate_per_s, count))
    rows = np.arange(count) % len(data)
    answers: list[BenchAnswer | None] = [None] * count
    reasons: dict[int, str] = {}
    """Status -> the first reason that came with it."""
    started_s = time.time() + ahead_s  # by the service's clock, as in its ledger

    def take(number: int, status: int, body: bytes, latency_s: float) -> None:
        answer, tier, degraded = MISSING_VOTE, -1, True
        if status == httpx.codes.OK:
            (got,) = orjson.loads(body)["answers"]
            answer, tier, degraded = got["class"], got["tier"] - 1, got["degraded"]
        else:
            reasons.setdefault(status, body.decode(errors="replace")[:MAX_REASON_CHARS])
        row, at_s = rows[number], started_s + float(due_s[number])
        answers[number] = BenchAnswer(
            item=str(data.items[row]),
            answer=answer,
            label=int(data.y[row]),
            tier=tier,
            degraded=degraded,
            due_s=at_s,
            done_s=at_s + latency_s,
            http_status=status,
        )

    load = open_loop(url, _requests(url, data, rows.tolist(), token), due_s, take=take)
    # the load begins a moment after `started_s`, so its last answer comes later than `done_s` says
    ended_s = time.time() + ahead_s
    if not load.statuses.get(200):
        raise Unavailable(f"none of the {count:,} queries were answered: {_failures(load.statuses, reasons)}")
    return Bench(
        url=url,
        data=source,
        rate_per_s=rate_per_s,
        seed=seed,
        started_s=started_s,
        ended_s=max(ended_s, *(a.done_s for a in answers if a is not None)),
        answers=tuple(a for a in answers if a is not None),
        late_p99_s=max(0.0, load.late_p99_s),
    )


def _in_its_classes(url: str, data: DataSet, token: str | None) -> DataSet:
    """The labels as indices of the service's classes, whose order may differ; unchanged where one side has no names."""
    if data.classes is None:
        return data
    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    response = _get(f"{url}/plan", headers=headers)
    plan = response.json() if response.status_code == httpx.codes.OK else {}
    return data.in_classes(tuple(plan["pool"]["classes"])) if "pool" in plan else data


def _requests(url: str, data: DataSet, rows: Sequence[int], token: str | None) -> Iterator[bytes]:
    """A request for each row."""
    parts = urlsplit(url)
    extra = "" if token is None else f"Authorization: Bearer {token}\r\n"
    for row in rows:
        given = orjson.Fragment(data.x[row, 0]) if data.columns else data.x[row]
        if data.is_picture:
            given = base64.b64encode(data.x[row, 0]).decode()
        item = {"id": str(data.items[row]), "input": given}
        body = orjson.dumps({"items": [item]}, default=_as_lists, option=orjson.OPT_SERIALIZE_NUMPY)
        yield request_bytes(f"{parts.path}/predict", body, extra=extra, host=parts.netloc.rpartition("@")[2])


def _as_lists(array: np.ndarray) -> list[object]:
    """Lists for arrays that orjson does not support: texts, and arrays that are not contiguous."""
    listed: list[object] = array.tolist()
    return listed


def _get(url: str, **options: Any) -> httpx.Response:
    """A response, without a proxy that the environment may name: the load goes directly, too."""
    with httpx.Client(mounts={"http://": None, "https://": None}) as client:
        return client.get(url, **options)


def _ahead_s(response: httpx.Response) -> float:
    """Seconds by which the clock of the service is ahead of this one; 0 for less than `CLOCK_S`."""
    try:
        ahead_s = parsedate_to_datetime(response.headers["date"]).timestamp() - time.time()
    except (KeyError, ValueError):
        return 0.0
    return ahead_s if abs(ahead_s) > CLOCK_S else 0.0


def _wait_until_ready(url: str, within_s: float) -> float:
    """Return when the service is ready, with the seconds by which its clock is ahead.

    Raises `Unavailable` with the missing part when the time is over.
    """
    deadline_s = time.monotonic() + within_s
    while True:
        try:
            response = _get(f"{url}/readyz", timeout=POLL_S * 10)
        except httpx.HTTPError as error:
            reason, remedy = str(error) or type(error).__name__, "; is the service up (`coe up`)?"
        else:
            if response.status_code < 500:
                return _ahead_s(
                    response
                )  # 200; or a service of another kind, whose first answers will show whether it works
            reason, remedy = response.text[:MAX_REASON_CHARS], ""
        if time.monotonic() >= deadline_s:
            raise Unavailable(f"{url} is not ready after {within_s:g} s: {reason}{remedy}")
        time.sleep(POLL_S)


def _failures(statuses: Mapping[int, int], reasons: Mapping[int, str]) -> str:
    """The errors that came instead of answers, the most frequent first."""
    by_count = sorted(statuses.items(), key=lambda found: -found[1])
    return "; ".join(
        f"{count:,} with status {status} ({reasons.get(status, '')})" if status else f"{count:,} without a response"
        for status, count in by_count
    )
