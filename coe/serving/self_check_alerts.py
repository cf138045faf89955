"""Collects the results of the replicas' self-checks for a router's alerts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping

from coe.ledger.report.live.types import Alert
from coe.types import Plan

log = logging.getLogger("coe.router")

INTERVAL_S = 2.0

DEVICE = "@device"
"""The key of a replica's alert on its GPU, which no model can have as its name."""


class SelfCheckAlerts:
    """Fetches each replica's result once. An alert lasts as long as its replica runs.

    Args:
        running: Returns the IDs of the running replicas, by deployment. It may block.
        fetch_alert: Takes a deployment and a replica ID. Returns the replica's alerts by model, or None if it does
            not respond.
    """

    def __init__(
        self,
        running: Callable[[], Mapping[str, Collection[str]]],
        fetch_alert: Callable[[str, str], Awaitable[Mapping[str, str] | None]],
    ) -> None:
        self._running = running
        self._fetch_alert = fetch_alert
        self._results: dict[tuple[str, str], Mapping[str, str] | None] = {}

    def alerts(self) -> list[Alert]:
        """Return one alert for each model and deployment with a failed replica, and for each on another GPU."""
        texts = {
            (deployment, model): text
            for (deployment, _), by_model in self._results.items()
            for model, text in (by_model or {}).items()
        }
        return [
            Alert(kind="device", subject=deployment, text=text)
            if model == DEVICE
            else Alert(kind="self_check", subject=model, text=text)
            for (deployment, model), text in texts.items()
        ]

    async def run(self, active_plan: Callable[[], Plan]) -> None:
        """Follow the replicas until canceled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            try:
                await self.update([p.deployment for p in active_plan().all_placements if p.api is None])
            except Exception as error:  # Serve's controller may be restarting
                log.debug("cannot collect the self-checks: %r", error)

    async def update(self, deployments: Collection[str]) -> None:
        """Fetch the results of new replicas, and drop those of stopped ones."""
        running = await asyncio.to_thread(self._running)
        replicas = [(deployment, replica) for deployment in deployments for replica in running.get(deployment, ())]
        self._results = {replica: self._results.get(replica) for replica in replicas}

        unknown = [replica for replica, result in self._results.items() if result is None]
        results = await asyncio.gather(*(self._fetch_alert(*replica) for replica in unknown))
        self._results.update(zip(unknown, results, strict=True))
