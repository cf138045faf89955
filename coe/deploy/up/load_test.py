"""An open-loop load test that sends labeled rows to a running service and records the answers and latencies.

Example:
    run = drive("http://127.0.0.1:8000", read_data("data.npz").split("test"), rate_per_s=150, seconds=60)
    files.write("bench.json", run)
"""

from __future__ import annotations

import base64
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import urlsplit

import httpx
import numpy as np
import orjson

from coe.errors import Command, Unavailable
from coe.io.data.dataset import DataSet
from coe.io.web.api_keys import clean_key
from coe.io.web.httpx_transport import OutgoingTransport
from coe.io.web.load import Post, open_loop
from coe.io.web.request_context import TEST_HEADER
from coe.types import MISSING_VOTE
from coe.types.records import Bench, BenchAnswer

MIN_CLOCK_OFFSET_S = 3.0
"""Smaller clock offsets are ignored, because the `Date` header has a resolution of 1 s and takes time to arrive."""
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
    """Send rows to a service with Poisson arrivals, and record every answer.

    Args:
        url: The service's base URL.
        data: The rows to send.
        rate_per_s: The mean request rate.
        seconds: The duration, during which the rows are sent in a cycle. By default, every row is sent once.
        seed: The seed of the arrival times.
        source: The name of the data in the result.
        token: A bearer token, if the service requires one.
        ready_within_s: How long to wait for a service that is still starting.

    Raises:
        Unavailable: The service does not become ready, or answers no query. Such a run says nothing about the models.
    """
    url = url.rstrip("/")
    token = clean_key(token, "--token", "the token") or None
    clock_offset_s = _clock_offset_s(_wait_until_ready(url, ready_within_s))
    data = _align_classes(url, data, token)

    count = len(data) if seconds is None else max(1, round(rate_per_s * seconds))
    due_s = np.cumsum(np.random.default_rng(seed).exponential(1 / rate_per_s, count))
    rows = np.arange(count) % len(data)

    answers: list[BenchAnswer | None] = [None] * count
    first_error_by_status: dict[int, str] = {}
    started_s = time.time() + clock_offset_s  # on the service's clock, like the times in its ledger

    def record_response(index: int, status: int, body: bytes, latency_s: float) -> None:
        if status == httpx.codes.OK:
            (result,) = orjson.loads(body)["answers"]
            answer = result["class"]
            tier = result["tier"] - 1
            degraded = result["degraded"]
            without = ",".join(result.get("without", ()))
        else:
            first_error_by_status.setdefault(status, body.decode(errors="replace")[:MAX_REASON_CHARS])
            answer = MISSING_VOTE
            tier = -1
            degraded = True
            without = ""

        row = rows[index]
        scheduled_s = started_s + float(due_s[index])
        answers[index] = BenchAnswer(
            item=str(data.items[row]),
            answer=answer,
            label=int(data.y[row]),
            tier=tier,
            degraded=degraded,
            due_s=scheduled_s,
            done_s=scheduled_s + latency_s,
            http_status=status,
            without=without,
        )

    load = open_loop(url, _requests(url, data, rows.tolist(), token), due_s, take=record_response)

    # The load starts slightly after `started_s`, so its last answer arrives later than its `done_s`.
    ended_s = time.time() + clock_offset_s
    if not load.statuses.get(200):
        failures = summarize_failures(load.statuses, first_error_by_status)
        raise Unavailable(f"none of the {count:,} queries were answered: {failures}")

    recorded = tuple(answer for answer in answers if answer is not None)
    return Bench(
        url=url,
        data=source,
        rate_per_s=rate_per_s,
        seed=seed,
        started_s=started_s,
        ended_s=max(ended_s, *(answer.done_s for answer in recorded)),
        answers=recorded,
        late_p99_s=max(0.0, load.late_p99_s),
    )


def _wait_until_ready(url: str, timeout_s: float) -> httpx.Response:
    """Poll the service until it is ready, and return its response.

    Raises:
        Unavailable: The service is not ready in time. The message says what it is waiting for.
    """
    deadline_s = time.monotonic() + timeout_s
    while True:
        try:
            response = _get(f"{url}/readyz", timeout=POLL_S * 10)
        except httpx.HTTPError as error:
            reason = f"{str(error) or type(error).__name__}; is the service up (`{Command('up')}`)?"
        else:
            # A service of another kind may have no `/readyz`. Its first answers will show whether it works.
            if response.status_code < 500:
                return response
            reason = response.text[:MAX_REASON_CHARS]

        if time.monotonic() >= deadline_s:
            raise Unavailable(f"{url} is not ready after {timeout_s:g} s: {reason}")
        time.sleep(POLL_S)


def _clock_offset_s(response: httpx.Response) -> float:
    """Return how far the service's clock is ahead of this machine's, given a response that has just arrived."""
    try:
        offset_s = parsedate_to_datetime(response.headers["date"]).timestamp() - time.time()
    except KeyError, ValueError:
        return 0.0
    return offset_s if abs(offset_s) > MIN_CLOCK_OFFSET_S else 0.0


def _align_classes(url: str, data: DataSet, token: str | None) -> DataSet:
    """Renumber the labels to match the order of the service's classes, if both sides have class names."""
    if data.classes is None:
        return data

    headers = {} if token is None else {"Authorization": f"Bearer {token}"}
    response = _get(f"{url}/plan", headers=headers)
    plan = response.json() if response.status_code == httpx.codes.OK else {}
    if "pool" not in plan:
        return data
    return data.in_classes(tuple(plan["pool"]["classes"]))


def _requests(url: str, data: DataSet, rows: Sequence[int], token: str | None) -> Iterator[Post]:
    """Yield a request for every row."""
    path = f"{urlsplit(url).path}/predict"
    headers = {TEST_HEADER: "1"} | ({} if token is None else {"Authorization": f"Bearer {token}"})

    for row in rows:
        value = orjson.Fragment(data.x[row, 0]) if data.columns else data.x[row]
        if data.is_picture:
            value = base64.b64encode(data.x[row, 0]).decode()

        item = {"id": str(data.items[row]), "input": value}
        body = orjson.dumps({"items": [item]}, default=_to_list, option=orjson.OPT_SERIALIZE_NUMPY)
        yield Post(path, body, headers=headers)


def _to_list(array: np.ndarray) -> list[object]:
    """Convert an array that orjson cannot serialize, because it holds strings or is not contiguous."""
    values: list[object] = array.tolist()
    return values


def _get(url: str, **options: Any) -> httpx.Response:
    """Send a GET request. It takes the same way as the load."""
    with httpx.Client(transport=OutgoingTransport()) as client:
        return client.get(url, **options)


def summarize_failures(counts: Mapping[int, int], reasons: Mapping[int, str]) -> str:
    """List the failures by HTTP status, most frequent first. Status 0 means that there was no response."""
    failures = []
    for status, count in Counter(counts).most_common():
        if status:
            reason = f" ({reasons[status]})" if status in reasons else ""
            failures.append(f"{count:,} with status {status}{reason}")
        else:
            failures.append(f"{count:,} without a response")
    return "; ".join(failures)
