"""OpenAI's Batch API: requests are uploaded as files, and answered within 24 hours at a lower price.

A batch is recorded in the store before it is created, so a job that resumes collects it instead of paying for it again. Rows that
a batch leaves unanswered, because it expired or their request failed, stay unknown: ordinary requests then answer them.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import httpx
import numpy as np
import orjson

from coe.errors import Unavailable
from coe.members.runners.openai_runner import ParsedReply
from coe.scoring.hosted import HostedModel
from coe.scoring.items import Items
from coe.scoring.passes import MIN_JUDGED_ROWS
from coe.scoring.store import Scores, Store
from coe.types import IntArray
from coe.types.jobs import API, BATCH_API

TIER = "batch"
"""The service tier whose prices apply."""
MAX_REQUESTS, MAX_FILE_BYTES = 50_000, 200 * 10**6
POLL_S, MAX_POLL_S = 1.0, 60.0
READ_ATTEMPTS = 6
TRANSFER_S = 600.0
ENDED = frozenset({"completed", "expired", "cancelled", "failed"})
QUEUE_FULL = frozenset({"token_limit_exceeded", "request_limit_exceeded"})
_ENDPOINT = "/v1/chat/completions"

Batch = dict[str, Any]


class BatchApi:
    """The batches of one hosted model."""

    def __init__(self, model: HostedModel, store: Store, collected: Callable[[Scores, str], None]) -> None:
        """collected: gets outputs after they are stored, with the API that gave them."""
        self._model, self._store, self._collected = model, store, collected
        self._open = self._recorded()

    def run(self, tasks: Iterator[Items]) -> None:
        """Submit the tasks, then wait for all batches."""
        for number, task in enumerate(tasks):
            rows, x = task.rows, task.x
            if number == 0:  # an ordinary request shows which fields the model refuses
                self._keep(self._model.scores(Items(rows[:1], x[:1], {})), API)
                rows, x = rows[1:], x[1:]
            bodies = self._model.api.bodies(self._model.inputs(x)) if len(rows) else []
            lines = [
                orjson.dumps({"custom_id": str(row), "method": "POST", "url": _ENDPOINT, "body": body}) + b"\n"
                for row, body in zip(rows.tolist(), bodies, strict=True)
            ]
            if lines:
                self._submit(rows, lines)
        while self._open:
            self._collect_one()

    def _submit(self, rows: IntArray, lines: Sequence[bytes]) -> None:
        """Create batches of these requests. While the provider's queue is full wait for a batch, or else send half as many."""
        fits = len(lines) <= MAX_REQUESTS and sum(map(len, lines)) <= MAX_FILE_BYTES
        while fits:
            if self._created(rows, b"".join(lines)):
                return
            if not self._open:
                break
            self._collect_one()
        if len(lines) == 1:
            raise self._refused("its queue does not take a single request")
        for half in (slice(len(lines) // 2), slice(len(lines) // 2, None)):
            self._submit(rows[half], lines[half])

    def _created(self, rows: IntArray, content: bytes) -> bool:
        """True where the batch has passed validation, False where the queue is full."""
        upload = {"files": {"file": ("requests.jsonl", content)}, "data": {"purpose": "batch"}}
        file_id = self._sent("POST", "/files", **upload).json()["id"]
        self._store.begin_batch(file_id, rows)
        wanted = {"input_file_id": file_id, "endpoint": _ENDPOINT, "completion_window": "24h"}
        batch = self._sent("POST", "/batches", json=wanted).json()
        for wait_s in _waits():
            if batch["status"] != "validating":
                break
            time.sleep(wait_s)
            batch = self._sent("GET", f"/batches/{batch['id']}").json()
        if batch["status"] != "failed":
            self._open.append(batch["id"])
            return True
        self._collect(batch)
        errors = (batch.get("errors") or {}).get("data") or [{}]
        if errors[0].get("code") not in QUEUE_FULL:
            raise self._refused(str(errors[0].get("message")))
        return False

    def _collect_one(self) -> None:
        """Wait until one of the open batches has ended, and store its answers."""
        for wait_s in _waits():
            for batch_id in self._open:
                if (batch := self._sent("GET", f"/batches/{batch_id}").json())["status"] in ENDED:
                    self._open.remove(batch_id)
                    self._collect(batch)
                    return
            time.sleep(wait_s)

    def _collect(self, batch: Batch) -> None:
        replies: dict[int, ParsedReply] = {}
        output = batch.get("output_file_id")
        for line in self._sent("GET", f"/files/{output}/content").content.splitlines() if output else ():
            with suppress(ValueError, KeyError, TypeError, IndexError):
                if (result := orjson.loads(line))["response"]["status_code"] == httpx.codes.OK:
                    replies[int(result["custom_id"])] = self._model.api.understood(result["response"]["body"])
        answered = list(replies.values())
        scores = self._model.priced(np.array(list(replies), dtype=np.int64), answered, answered, TIER)
        self._keep(scores, BATCH_API, batch["input_file_id"])
        if batch["status"] == "completed" and not replies and batch["request_counts"]["total"] >= MIN_JUDGED_ROWS:
            raise self._refused(f"no request of {batch['id']} succeeded; see its file {batch.get('error_file_id')}")
        for file_id in filter(None, (batch["input_file_id"], output, batch.get("error_file_id"))):
            with suppress(Unavailable):  # the provider deletes them by itself, only later
                self._sent("DELETE", f"/files/{file_id}")

    def _keep(self, scores: Scores, api: str, file_id: str = "") -> None:
        self._store.add(scores, file_id)
        self._collected(scores, api)
        if scores.outage:
            raise Unavailable(f"{scores.outage}; run the same command to resume")

    def _recorded(self) -> list[str]:
        """The provider's ids of the batches in the store. Those that were never created are forgotten."""
        unseen, found, after = set(self._store.batches()), list[str](), ""
        while unseen:
            page = self._sent("GET", f"/batches?limit=100{after}").json()
            found += [batch["id"] for batch in page["data"] if batch["input_file_id"] in unseen]
            unseen -= {batch["input_file_id"] for batch in page["data"]}
            if not page.get("has_more"):
                break
            after = f"&after={page['data'][-1]['id']}"
        for file_id in unseen:
            self._store.add(Scores.failed({}), file_id)
        return found

    def _sent(self, method: str, path: str, **request: Any) -> httpx.Response:
        """A successful response. Only reads are repeated: a repeated POST could create a batch twice."""
        api, reason = self._model.api, ""
        for attempt, wait_s in zip(range(READ_ATTEMPTS if method == "GET" else 1), _waits(), strict=False):
            time.sleep(wait_s if attempt else 0)
            try:
                response = api.client.request(method, api.address.url(path), timeout=TRANSFER_S, **request)
            except httpx.HTTPError as error:
                reason = f"{type(error).__name__}: {error}"
                continue
            if response.is_success:
                return response
            reason = f"{response.status_code} {' '.join(response.text.split())[:300]}"
            if response.is_client_error and response.status_code != httpx.codes.TOO_MANY_REQUESTS:
                break
        raise self._refused(f"{method} {path}: {reason}")

    def _refused(self, reason: str) -> Unavailable:
        remedy = "run the same command to resume, or leave out --deadline to send ordinary requests"
        return Unavailable(f"the batch API of {self._model.call.member.name} failed: {reason}; {remedy}")


def _waits() -> Iterator[float]:
    wait_s = POLL_S
    while True:
        yield wait_s
        wait_s = min(MAX_POLL_S, 2 * wait_s)
