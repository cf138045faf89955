"""OpenAI's Batch API: requests are uploaded as files, and answered within 24 hours at a lower price.

A batch is recorded in the store before it is created, so a resumed job collects it instead of paying for it again.
Rows that a batch leaves unanswered, because it expired or its output is gone, stay pending. Whether to send them as
ordinary requests is the caller's decision.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, NamedTuple

import httpx
import numpy as np
import orjson
from numpy.typing import NDArray

from coe.errors import Unavailable
from coe.io.web.api_keys import quoted_reply
from coe.members.runners.openai_runner import ParsedReply
from coe.scoring.hosted import HostedModel
from coe.scoring.items import Items
from coe.scoring.request_prices import BATCH_TIER
from coe.scoring.store import OutputStore, Scores
from coe.types import IntArray
from coe.types.jobs import API, BATCH_API

MAX_REQUESTS = 50_000
MAX_FILE_BYTES = 200 * 10**6
MIN_JUDGED_REQUESTS = 50
"""The size from which a batch without any answer counts as a failure of the API, and not of its rows."""
POLL_S = 1.0
MAX_POLL_S = 60.0
READ_ATTEMPTS = 6
TRANSFER_TIMEOUT_S = 600.0
FINAL_STATUSES = frozenset({"completed", "expired", "cancelled", "failed"})
QUEUE_FULL_CODES = frozenset({"token_limit_exceeded", "request_limit_exceeded"})
_ENDPOINT = "/v1/chat/completions"

Batch = dict[str, Any]


class _NotFound(Unavailable):
    """The provider no longer has a batch or a file."""


@dataclass(frozen=True)
class _OpenBatch:
    """A batch at the provider."""

    file_id: str
    rows: IntArray
    opened_s: float


class _Result(NamedTuple):
    """A reply in a batch's output. Its key is empty and its size 0 if the request's ID has neither."""

    reply: ParsedReply
    key: bytes
    request_bytes: int


class BatchApi:
    """Submits and collects the batches of one hosted model.

    Args:
        model: The hosted model.
        store: Its store. The batches that are pending in it are collected too.
        request_bytes: The size of the request for each row of the table.
        on_stored: Called with outputs after they are stored, and with the API that gave them.
        notify: Shows a message to the user.
    """

    def __init__(
        self,
        model: HostedModel,
        store: OutputStore,
        request_bytes: NDArray[np.uint32],
        on_stored: Callable[[Scores, str], None],
        notify: Callable[[str], None],
    ) -> None:
        self._model = model
        self._store = store
        self._request_bytes = request_bytes
        self._on_stored = on_stored
        self._notify = notify

        self._queue_bytes = model.cache.batch_queue_bytes() or math.inf
        self._is_queue_size_new = False
        self._unsent_bytes = 0
        self._slowest_batch_s = 0.0
        self._open = self._recover_batches()

    def run(self, tasks: Iterator[Items], rows: IntArray, time_left_s: float) -> None:
        """Submit the tasks, then wait for all batches.

        Args:
            tasks: The items to submit.
            rows: The rows of all tasks.
            time_left_s: The time until the deadline. If the provider's queue takes the tasks only in rounds, and these
                turn out too slow, the remaining tasks are not submitted.

        Raises:
            GateExceeded: The budget does not cover another batch beside the open ones.
            Unavailable: The API failed, or somebody has cancelled a batch.
        """
        deadline_s = time.monotonic() + time_left_s
        self._unsent_bytes = self._bytes_of(rows)

        for index, task in enumerate(tasks):
            if index == 0:  # an ordinary request shows which fields the model rejects
                self._save(self._model.score(task.select(slice(1))), API)
                task = task.select(slice(1, None))
            if not self._submit(task, deadline_s):
                self._notify(f"The batches of {self._model.name} are too slow for the deadline.")
                break

        while self._open:
            self._collect_next()

    def collect_ended(self) -> None:
        """Collect the batches that have ended, without waiting for the others."""
        for batch_id in list(self._open):
            self._poll(batch_id)

    def _submit(self, task: Items, deadline_s: float) -> bool:
        """Create batches of a task, waiting for room in the provider's queue. Return False if time has run out."""
        rows = task.rows
        lines = self._request_lines(task) if len(rows) else []

        while lines:
            n_lines = self._batch_length(rows, lines)
            batch_bytes = self._bytes_of(rows[:n_lines])
            while self._open and self._open_bytes() + batch_bytes > self._queue_bytes:
                self._collect_next()

            if self._rounds_left() and time.monotonic() + self._rounds_left() * self._slowest_batch_s > deadline_s:
                return False
            self._check_budget(rows[:n_lines])

            if self._try_create_batch(rows[:n_lines], b"".join(lines[:n_lines])):
                self._announce_queue_size()
                self._unsent_bytes -= batch_bytes
                rows = rows[n_lines:]
                lines = lines[n_lines:]
            elif n_lines == 1 and not self._open:
                raise self._error("its queue does not take a single request")
            else:
                self._queue_bytes = max(1, self._open_bytes(), (self._open_bytes() + batch_bytes) // 2)
                self._is_queue_size_new = True
        return True

    def _request_lines(self, task: Items) -> list[bytes]:
        """Return the lines of an input file. A request's id has all that is needed to cache its reply."""
        keys, sizes = self._model.identify(task.x)
        ids = [f"{row}-{key.hex()}-{size}" for row, key, size in zip(task.rows, keys, sizes, strict=True)]
        bodies = self._model.api.bodies(self._model.inputs(task.x))
        return [
            orjson.dumps({"custom_id": custom_id, "method": "POST", "url": _ENDPOINT, "body": body}) + b"\n"
            for custom_id, body in zip(ids, bodies, strict=True)
        ]

    def _batch_length(self, rows: IntArray, lines: list[bytes]) -> int:
        """Return how many of the first requests fit in one batch, but at least one."""
        file_bytes = np.cumsum([len(line) for line in lines[:MAX_REQUESTS]])
        request_bytes = self._request_bytes[rows[:MAX_REQUESTS]].cumsum(dtype=np.int64)
        return max(1, int(((file_bytes <= MAX_FILE_BYTES) & (request_bytes <= self._queue_bytes)).sum()))

    def _rounds_left(self) -> int:
        """Return how often the queue must still be filled; 0 if it has no known limit."""
        return math.ceil(self._unsent_bytes / self._queue_bytes)

    def _announce_queue_size(self) -> None:
        if not self._is_queue_size_new:
            return

        self._is_queue_size_new = False
        self._model.cache.save_batch_queue_bytes(int(self._queue_bytes))
        self._notify(
            f"The provider's batch queue is limited, so {self._model.name} needs {self._rounds_left()} more rounds of "
            "up to 24 h each. The job stops using batches if they turn out too slow for the deadline."
        )

    def _check_budget(self, rows: IntArray) -> None:
        """Raise `GateExceeded` unless the budget covers these rows and those of all open batches."""
        all_rows = np.concatenate([rows, *(batch.rows for batch in self._open.values())])
        highest_usd = self._expected_usd(all_rows) * (1 + self._model.pricer.relative_error)
        if highest_usd > self._model.budget.remaining_usd:
            reason = f"another batch for {self._model.name}, beside {len(self._open)} open ones, could exceed it"
            raise self._model.budget.exceeded(reason)

    def _try_create_batch(self, rows: IntArray, content: bytes) -> bool:
        """Upload a file, create its batch, and wait for its validation. Return False if the queue is full."""
        upload = self._request("POST", "/files", files={"file": ("requests.jsonl", content)}, data={"purpose": "batch"})
        opened = _OpenBatch(upload.json()["id"], rows, time.monotonic())
        self._store.begin_batch(opened.file_id, rows)

        body = {"input_file_id": opened.file_id, "endpoint": _ENDPOINT, "completion_window": "24h"}
        batch = self._request("POST", "/batches", json=body).json()
        delays_s = _backoff_delays_s()
        while batch["status"] == "validating":
            time.sleep(next(delays_s))
            batch = self._request("GET", f"/batches/{batch['id']}").json()

        if batch["status"] != "failed":
            self._open[batch["id"]] = opened
            return True

        self._collect(batch, opened)
        errors = (batch.get("errors") or {}).get("data") or [{}]
        if errors[0].get("code") not in QUEUE_FULL_CODES:
            raise self._error(str(errors[0].get("message")))
        return False

    def _collect_next(self) -> None:
        """Wait until at least one open batch has ended, and collect all that have."""
        statuses: dict[str, str] = {}
        for delay_s in _backoff_delays_s():
            statuses |= {batch_id: self._poll(batch_id) for batch_id in list(self._open)}
            if len(self._open) < len(statuses) and "cancelling" not in statuses.values():
                break
            time.sleep(delay_s)

        cancelled = [batch_id for batch_id, status in statuses.items() if status == "cancelled"]
        if cancelled:
            reason = (
                f"{', '.join(cancelled)} of {self._model.name} was cancelled at the provider, so the job has stopped"
            )
            raise Unavailable(f"{reason}. All answers are kept; run the same command for a new estimate of the rest")

    def _poll(self, batch_id: str) -> str:
        """Return the status of an open batch, after collecting it if it has ended."""
        try:
            batch = self._request("GET", f"/batches/{batch_id}").json()
        except _NotFound:
            self._write_off(batch_id, self._open.pop(batch_id))
            return "lost"

        if batch["status"] in FINAL_STATUSES:
            opened = self._open.pop(batch_id)
            self._slowest_batch_s = max(self._slowest_batch_s, time.monotonic() - opened.opened_s)
            self._collect(batch, opened)
        return str(batch["status"])

    def _collect(self, batch: Batch, opened: _OpenBatch) -> None:
        """Store the answers of a batch that has ended, and delete its files."""
        output_file_id = batch.get("output_file_id")
        error_file_id = batch.get("error_file_id")
        try:
            results = self._download_replies(output_file_id)
        except _NotFound:
            self._write_off(batch["id"], opened, (batch.get("request_counts") or {}).get("completed"))
            return

        rows = np.array(list(results), dtype=np.int64)
        replies = [result.reply for result in results.values()]
        keys = [result.key for result in results.values()]
        sizes = np.array([result.request_bytes for result in results.values()], dtype=np.int64)

        self._model.charge(replies, sizes, BATCH_TIER)
        if all(keys):
            self._model.remember(keys, replies, sizes)
        self._save(self._model.to_scores(rows, replies, replies, BATCH_TIER), BATCH_API, opened.file_id)

        if batch["status"] == "completed" and not replies and len(opened.rows) >= MIN_JUDGED_REQUESTS:
            raise self._error(f"no request of {batch['id']} succeeded; see its file {error_file_id}")

        for file_id in filter(None, (opened.file_id, output_file_id, error_file_id)):
            with suppress(Unavailable):  # the provider eventually deletes them anyway
                self._request("DELETE", f"/files/{file_id}")

    def _write_off(self, batch_id: str, opened: _OpenBatch, n_billed: int | None = None) -> None:
        """Forget a batch whose answers are gone. The provider has probably billed them."""
        n_billed = n_billed or len(opened.rows)
        self._model.budget.charge_unpriced(self._expected_usd(opened.rows) * n_billed / len(opened.rows))
        self._save(replace(Scores.from_errors({}), unpriced=n_billed), BATCH_API, opened.file_id)
        self._notify(f"The provider no longer has the output of {batch_id}, so its {len(opened.rows):,} rows are open.")

    def _download_replies(self, file_id: str | None) -> dict[int, _Result]:
        """Return the successful replies in an output file, by row. Malformed lines are skipped."""
        lines = self._request("GET", f"/files/{file_id}/content").content.splitlines() if file_id else []
        results = {}
        for line in lines:
            with suppress(ValueError, KeyError, TypeError, IndexError, AttributeError):
                result = orjson.loads(line)
                if result["response"]["status_code"] == httpx.codes.OK:
                    row, _, suffix = result["custom_id"].partition("-")
                    key, _, size = suffix.partition("-")
                    reply = self._model.api.understood(result["response"]["body"])
                    results[int(row)] = _Result(reply, bytes.fromhex(key), int(size or 0))
        return results

    def _save(self, scores: Scores, api: str, batch_file_id: str = "") -> None:
        self._store.add(scores, batch_file_id)
        self._on_stored(scores, api)
        if scores.interruption:
            raise scores.interruption

    def _recover_batches(self) -> dict[str, _OpenBatch]:
        """Return the store's pending batches by the provider's ids, and remove those that were never created."""
        unmatched = self._store.pending_batches()
        recovered = {}
        cursor = ""
        while unmatched:
            page = self._request("GET", f"/batches?limit=100{cursor}").json()
            for batch in page["data"]:
                file_id = batch["input_file_id"]
                if file_id in unmatched:
                    recovered[batch["id"]] = _OpenBatch(file_id, unmatched.pop(file_id), time.monotonic())
            if not page.get("has_more"):
                break
            cursor = f"&after={page['data'][-1]['id']}"

        for file_id in unmatched:
            self._store.add(Scores.from_errors({}), file_id)
        return recovered

    def _bytes_of(self, rows: IntArray) -> int:
        return int(self._request_bytes[rows].sum(dtype=np.int64))

    def _open_bytes(self) -> int:
        return sum(self._bytes_of(batch.rows) for batch in self._open.values())

    def _expected_usd(self, rows: IntArray) -> float:
        """Return the price of these rows in a batch, by the latest token counts."""
        pricer = self._model.pricer
        return float(pricer.expected_usd(self._request_bytes[rows]).sum()) * (pricer.batch_discount or 1.0)

    def _request(self, method: str, path: str, **arguments: Any) -> httpx.Response:
        """Return a successful response. Only reads are retried, since a repeated POST could create a batch twice."""
        api = self._model.api
        attempts = READ_ATTEMPTS if method == "GET" else 1
        reason = ""

        for attempt, delay_s in enumerate(islice(_backoff_delays_s(), attempts)):
            if attempt:
                time.sleep(delay_s)
            try:
                response = api.client.request(method, api.address.url(path), timeout=TRANSFER_TIMEOUT_S, **arguments)
            except httpx.HTTPError as error:
                reason = f"{type(error).__name__}: {error}"
                continue

            if response.is_success:
                return response
            reason = f"{response.status_code} {quoted_reply(response.text, response.request.headers, 300)}"
            if response.status_code == httpx.codes.NOT_FOUND:
                raise _NotFound(str(self._error(f"{method} {path}: {reason}")))
            if response.is_client_error and response.status_code != httpx.codes.TOO_MANY_REQUESTS:
                break

        raise self._error(f"{method} {path}: {reason}")

    def _error(self, reason: str) -> Unavailable:
        remedy = "run the same command to resume, or leave out --deadline to send ordinary requests"
        return Unavailable(f"the batch API of {self._model.name} failed: {reason}; {remedy}")


def _backoff_delays_s() -> Iterator[float]:
    delay_s = POLL_S
    while True:
        yield delay_s
        delay_s = min(MAX_POLL_S, 2 * delay_s)
