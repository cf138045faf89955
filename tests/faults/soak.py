"""Run a service under steady load, and check it for leaks.

Each model takes 5 ms per item, so the capacity is 200 queries/s. Queries arrive in an open loop at half of that. Every
few seconds the benchmark samples the memory, open files and threads of the router, models, controller, proxy and Ray,
the router's tasks, and the size of the ledger, whose files rotate at 1 MiB.

`COE_SOAK_MINUTES` sets the duration (default 10). In runs under five minutes the processes are still warming up, so the
test of memory growth is skipped.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import median

import numpy as np
import pytest

from coe.io.web.load import Load, open_loop
from coe.ledger import LedgerLimits, read_ledger
from coe.serving.cluster import local_cluster
from coe.serving.cluster.connection import connect
from coe.serving.cluster.labels import SERVE_ENV
from coe.types.records import Answer
from tests.faults.resources import KINDS, Sample, Watcher, second_half, slope_of
from tests.support.service.synthetic_plan import NUMBERS, PAYLOAD, fleet, plan_of, requests_of

pytestmark = pytest.mark.serving

DURATION_S = 60 * float(os.environ.get("COE_SOAK_MINUTES", "10"))
SECONDS_PER_ITEM = 0.005
RATE_PER_S = 0.5 / SECONDS_PER_ITEM
SAMPLE_INTERVAL_S = 3.0
MAX_BYTES_PER_QUERY = 200.0
LATENCY_S = 0.5
BATCH_SIZE = 8
WARM_UP_S = 5.0
SETTLE_S = 2.0
"""The proxy takes over a new application a moment after Serve calls it ready."""
MIN_S = 300.0
"""From here on growth is judged."""
REFUSED = 0.01
"""Share of queries that may be refused, since other work on the machine slows members."""
PILED_UP = 100
"""So many more open files or tasks in the last quarter than in the one before are a pile."""
KIB = 1024


@dataclass(frozen=True)
class Service:
    """The running service: its address, and the processes to watch."""

    port: int
    ledger: Path
    state: local_cluster.ClusterState


@dataclass(frozen=True)
class Soak:
    """A finished run: the stopped service, the load before and during the sampling, and the samples."""

    service: Service
    warm_up: Load
    load: Load
    samples: list[Sample]


@pytest.fixture(scope="module")
def soak(tmp_path_factory: pytest.TempPathFactory) -> Soak:
    os.environ.update(SERVE_ENV)  # Serve reads these when it is imported.
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    with _running(tmp_path_factory.mktemp("soak")) as service:
        warm_up = _load(service.port, RATE_PER_S, WARM_UP_S)
        pids = partial(local_cluster.processes, service.state)
        with Watcher(pids, f"http://127.0.0.1:{service.port}", service.ledger, SAMPLE_INTERVAL_S) as watcher:
            load = _load(service.port, RATE_PER_S, DURATION_S)

    print(_summary(load, watcher.samples))
    return Soak(service, warm_up, load, watcher.samples)


def test_queries_are_answered_and_recorded(soak: Soak) -> None:
    assert _missing(soak.service, soak.warm_up, soak.load) == []


def test_open_files_and_tasks_do_not_accumulate(soak: Soak) -> None:
    assert soak.samples[-1].tasks > 0, "the router's metrics could not be read"
    assert _piles(soak.samples) == []


@pytest.mark.skipif(DURATION_S < MIN_S, reason="memory growth needs a run of five minutes")
@pytest.mark.parametrize("kind", KINDS)
def test_memory_does_not_grow(soak: Soak, kind: str) -> None:
    samples = second_half(soak.samples)
    rss_bytes = [sample.rss[kind] for sample in samples]
    assert min(rss_bytes) > 0, "no such process was sampled"

    growth = slope_of([sample.at_s for sample in samples], rss_bytes)
    assert growth.certain_per_s / RATE_PER_S <= MAX_BYTES_PER_QUERY


def _piles(samples: Sequence[Sample]) -> list[str]:
    """Kinds of process whose files have piled up, and the router if its tasks have: medians of the last two quarters."""
    late = second_half(samples)
    third, last = late[: len(late) // 2], late[len(late) // 2 :]

    def rises(value: Callable[[Sample], int]) -> bool:
        return median(map(value, last)) - median(map(value, third)) > PILED_UP

    found = [f"open files of {k} pile up" for k in KINDS if rises(lambda s, k=k: s.files[k])]  # type: ignore[misc]
    return found + (["tasks of the router pile up"] if rises(lambda s: s.tasks) else [])


def _missing(service: Service, *loads: Load) -> list[str]:
    """Problems: requests without an answer, and answers that are not in the ledger."""
    read = read_ledger(service.ledger)
    answered = sum(load.statuses.get(200, 0) for load in loads)
    other: Counter[int] = Counter()
    for load in loads:
        other.update({s: n for s, n in load.statuses.items() if s != 200})
    refused = other.get(503, 0)
    is_fault = other.total() > refused or refused > REFUSED * (answered + refused)
    found = [f"not answered, by status: {dict(other)}"] if is_fault else []
    written = sum(isinstance(record, Answer) for record in read.records)
    if written < answered or read.unaccounted:
        found.append(f"{answered} answered, {written} in the ledger, {read.unaccounted} known to be missing")
    return found + [f"ledger: {note}" for note in read.notes]


def _summary(load: Load, samples: Sequence[Sample]) -> str:
    late = len(load.latency_s) // 2
    first, second = (1000 * float(np.quantile(part, 0.99)) for part in (load.latency_s[:late], load.latency_s[late:]))
    last = samples[-1]
    answered, refused = load.statuses.get(200, 0), load.statuses.get(503, 0)
    return (
        f"{answered:,} answers and {refused:,} refusals in {last.at_s:.0f} s; p99 {first:.0f} ms in the first half and"
        f" {second:.0f} ms in the second; ledger {last.ledger_bytes / KIB**2:.1f} MiB in {last.ledger_files} files"
    )


def _load(port: int, rate: float, seconds: float) -> Load:
    due = np.cumsum(np.random.default_rng(0).exponential(1 / rate, int(rate * seconds)))
    return open_loop(f"http://127.0.0.1:{port}", cycle(requests_of(PAYLOAD)), due)


@contextmanager
def _running(folder: Path) -> Iterator[Service]:
    """The service on a local cluster. Its ledger lies there until it has been read, after the service has ended."""
    import ray
    from ray import serve

    from coe.serving.app import CascadeArgs, build

    port = local_cluster.free_port()
    plan = plan_of(NUMBERS[PAYLOAD], SECONDS_PER_ITEM, LATENCY_S, BATCH_SIZE)
    state = local_cluster.up(fleet(), folder / "state", settings=SERVE_ENV)
    try:
        connect(state.address)
        serve.start(proxy_location="HeadOnly", http_options={"host": "127.0.0.1", "port": port})
        args = CascadeArgs(plan=plan, ledger_dir=str(folder / "ledger"), ledger=LedgerLimits(max_part_mib=1))
        serve.run(build(args), name="coe", route_prefix="/")
        time.sleep(SETTLE_S)
        yield Service(port, folder / "ledger", state)
        serve.delete("coe")
    finally:
        serve.shutdown()
        ray.shutdown()
        local_cluster.down(folder / "state")
