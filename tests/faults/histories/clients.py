"""The clients of a history, and the replies that they get."""

import asyncio
import itertools
import random
from dataclasses import dataclass

from coe.types.records import Answer
from tests.faults.histories.draws import LAST_ITEM_S, LOOSE, STRICT, Setting
from tests.faults.histories.inputs import BAD_SERIAL, Row
from tests.faults.histories.routers import Process

FAULT_S = 1.0
BUSY_S = 8.0
"""The time in which most clients are active. Only single queries and retries follow."""
BUSY_PER_S, QUIET_PER_S = 3.0, 0.5
PEAK_S = (4.0, 7.0)
PEAK_LOAD = 2.0
"""The peak as a multiple of the last tier's capacity. With the strict threshold, 60% of it escalates."""
REQUEST_ITEMS = 15
UPLOAD_BYTES = 16 * 2**20
LABELED_REQUESTS = 8
"""The requests whose queries get labels. As many follow without."""
REPEATED_ID = "same"


@dataclass(frozen=True)
class Reply:
    """A router's reply to a client for one row. `answer` is None if it got none."""

    query_id: str
    row: Row
    answer: Answer | None
    router: int
    is_test: bool
    request_items: int


class Clients:
    """The clients, behind a load balancer that takes the routers in turn.

    Attributes:
        balanced: The routers that get requests.
        replies: The replies so far.
        labels: The true class of the queries that get a label, by ID.
    """

    def __init__(self, setting: Setting, rng: random.Random, tasks: asyncio.TaskGroup) -> None:
        self.balanced: list[Process] = []
        self.replies: list[Reply] = []
        self.labels: dict[str, int] = {}
        self._setting = setting
        self._rng = rng
        self._tasks = tasks
        self._serials = itertools.count()
        self._turns = itertools.count()
        self._start_s = 0.0

    def start(self) -> None:
        """Start the clients that the setting has."""
        setting = self._setting
        self._start_s = asyncio.get_running_loop().time()
        stories = {
            self._send_steadily: True,
            self._send_peak: setting.has_peak,
            self._test_load: setting.has_load_test,
            self._upload: setting.has_uploads,
            self._send_labeled: setting.labels,
            self._send_bad_input: setting.fault in ("hang", "crash"),
        }
        for story, is_wanted in stories.items():
            if is_wanted:
                self._tasks.create_task(story())

    @property
    def _elapsed_s(self) -> float:
        return asyncio.get_running_loop().time() - self._start_s

    # --- Stories ---

    async def _send_steadily(self) -> None:
        while self._elapsed_s < self._setting.end_s:
            rows = self._new_rows(1, errs=not self._setting.errs_at_peak)
            if self._setting.repeats_ids:
                rows = dict(zip([REPEATED_ID], rows.values(), strict=True))

            self._tasks.create_task(self._ask(rows, min(3, self._setting.tries)))
            await asyncio.sleep(self._rng.expovariate(BUSY_PER_S if self._elapsed_s < BUSY_S else QUIET_PER_S))

    async def _send_peak(self) -> None:
        start_s, end_s = PEAK_S
        gap_s = REQUEST_ITEMS * LAST_ITEM_S / (PEAK_LOAD * self._setting.replicas)
        await asyncio.sleep(start_s)

        while self._elapsed_s < end_s:
            rows = self._new_rows(REQUEST_ITEMS, errs=self._setting.errs_at_peak)
            self._tasks.create_task(self._ask(rows, min(3, self._setting.tries)))
            await asyncio.sleep(gap_s)

    async def _test_load(self) -> None:
        for _ in range(3):
            await self._ask(self._new_rows(REQUEST_ITEMS), is_test=True)

    async def _upload(self) -> None:
        """Send a burst of large items, and then a stream."""
        await asyncio.sleep(FAULT_S)

        for gap_s in [0.0] * 15 * self._setting.routers + [0.05] * 30:
            rows = self._new_rows(2, confidence=0.97, size_bytes=UPLOAD_BYTES)
            self._tasks.create_task(self._ask(rows))
            await asyncio.sleep(gap_s)

    async def _send_labeled(self) -> None:
        for number in range(2 * LABELED_REQUESTS):
            is_labeled = number < LABELED_REQUESTS
            rows = self._new_rows(REQUEST_ITEMS, confidence=0.97)
            if self._setting.labels == "bad" or (self._setting.labels == "drifting" and not is_labeled):
                rows = {name: row._replace(truth=1 - row.vote) for name, row in rows.items()}

            await self._ask(rows)
            if is_labeled:
                self.labels |= {r.query_id: r.row.truth for r in self.replies if r.answer and r.query_id in rows}

            await asyncio.sleep(BUSY_S / 4 / LABELED_REQUESTS)

    async def _send_bad_input(self) -> None:
        await asyncio.sleep(FAULT_S)
        rows = {"bad": Row(BAD_SERIAL, 0.55, 0, 0), **self._new_rows(self._setting.companions)}

        for _ in range(self._setting.tries):
            await self._ask(rows)
            if self._elapsed_s > self._setting.end_s:
                return
            await asyncio.sleep(self._setting.retry_after_s)

    # --- Requests ---

    async def _ask(self, rows: dict[str, Row], tries: int = 1, *, is_test: bool = False) -> None:
        """Send a request to the next router, and then again with the rows that got no answer."""
        for remaining in reversed(range(tries)):
            process = self.balanced[next(self._turns) % len(self.balanced)]
            router = process.router.number
            answers = await process.ask(rows, is_test=is_test)
            if answers is None:
                return

            replies = [
                Reply(name, row, answer, router, is_test, len(rows))
                for (name, row), answer in zip(rows.items(), answers, strict=True)
            ]
            self.replies += replies

            rows = {reply.query_id: reply.row for reply in replies if reply.answer is None}
            if not rows or not remaining:
                return
            await asyncio.sleep(self._setting.retry_after_s)

    def _new_rows(self, count: int, *, errs: bool = False, **fields: float) -> dict[str, Row]:
        """Return rows by ID. Their voters are right, unless a row is borderline and they `err`."""
        rows = []
        for _ in range(count):
            confidence = self._rng.choice([0.55, 0.7, 0.7, 0.85, 0.97])
            vote = self._rng.randrange(2)
            is_wrong = errs and LOOSE <= confidence < STRICT
            rows.append(Row(next(self._serials), confidence, vote, vote ^ is_wrong)._replace(**fields))
        return {f"q{row.serial}": row for row in rows}
