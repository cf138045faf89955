"""Batches that an interrupted job has left at the provider, before its table changed and a new job took its place."""

from __future__ import annotations

import numpy as np

from coe.errors import Unavailable
from coe.scoring.batch_api import BatchApi
from coe.scoring.jobs.backends import Backends
from coe.scoring.store import OutputStore, Scores


def collect_abandoned_batches(backends: Backends) -> None:
    """Put the answers of those batches that have ended into the cache. This job is billed for them."""
    for member in backends.pool.members:
        if backends.is_hosted(member.name):
            for store in backends.state.stores_of_other_tables(member):
                _collect(backends, member.name, store)


def _collect(backends: Backends, model: str, store: OutputStore) -> None:
    pending = store.pending_batches()
    if not pending:
        return

    def on_stored(scores: Scores, api: str) -> None:
        backends.runner.meter.record_task(model, api, None, scores)

    # The other table is gone, so a lost batch is priced as typical requests.
    hosted = backends.hosted(model)
    n_rows = 1 + max(int(rows.max()) for rows in pending.values())
    request_bytes = np.broadcast_to(np.uint32(hosted.pricer.mean_request_bytes), n_rows)
    try:
        BatchApi(hosted, store, request_bytes, on_stored, backends.notify).collect_ended()
    except Unavailable as error:
        backends.notify(f"The batches of an earlier job were not collected ({error}).")
        return

    if n_open := sum(map(len, store.pending_batches().values())):
        backends.notify(
            f"An earlier job still has {n_open:,} requests to {model} in open batches. "
            "Wait until they have ended, or those in this table are paid twice."
        )
