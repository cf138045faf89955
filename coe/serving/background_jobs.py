"""The background jobs of a router, which are all started, restarted, checked and stopped in the same way."""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple

log = logging.getLogger("coe.router")

RESTART_DELAY_S = 1.0
"""The time between a job's crash and its restart."""

RECOVERY_S = 300.0
"""The time for which a restarted job must run before its earlier crashes are forgotten."""


class BackgroundJob(NamedTuple):
    """Work that runs beside the queries.

    Attributes:
        name: What the log and the health check call it.
        run: Does the work. If it raises, it is called again. If it returns, the job is done.
        tolerated_crashes: The most crashes in a row after which the router is still healthy.
    """

    name: str
    run: Callable[[], Awaitable[None]]
    tolerated_crashes: int = 3


class JobSupervisor:
    """Runs background jobs, and restarts those that crash.

    A job that crashes too often is reported in `failures`, so that Ray Serve can replace the whole router. Until then,
    it is still restarted.
    """

    def __init__(self, jobs: Iterable[BackgroundJob]) -> None:
        self._jobs = list(jobs)
        self._tasks: list[asyncio.Task[None]] = []
        self._failures: dict[str, str] = {}

    def start(self) -> None:
        """Start the jobs on the running event loop. Later calls have no effect."""
        if self._tasks:
            return

        # A job outlives the request that may have started it, so it must not inherit that request's context.
        for job in self._jobs:
            self._tasks.append(asyncio.create_task(self._supervise(job), name=job.name, context=contextvars.Context()))

    def failures(self) -> list[str]:
        """Describe each job that has crashed too often or was canceled."""
        canceled = [f"the job '{task.get_name()}' was canceled" for task in self._tasks if task.cancelled()]
        return [*self._failures.values(), *canceled]

    def stop(self) -> None:
        """Cancel the jobs for good."""
        self._jobs.clear()
        for task in self._tasks:
            task.cancel()

    async def _supervise(self, job: BackgroundJob) -> None:
        clock = asyncio.get_running_loop().time
        crashes = 0

        while True:
            started_s = clock()
            try:
                return await job.run()
            except Exception as error:
                log.exception("the job '%s' has crashed; restarting it", job.name)
                crashes = crashes + 1 if clock() - started_s < RECOVERY_S else 1
                if crashes > job.tolerated_crashes:
                    self._failures[job.name] = f"the job '{job.name}' has crashed: {error!r}"

            await asyncio.sleep(RESTART_DELAY_S)
