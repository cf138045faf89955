"""Clones of one project, their cluster and a clock, all in one folder and one process.

The commands and the router are real. Ray is replaced by `StandInCluster`, and time passes only on request.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import fcntl
import itertools
import os
import shutil
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
import yaml

from coe.deploy import head_folder
from coe.deploy.retraining import recertify
from coe.deploy.services import on_cluster, service_record
from coe.deploy.up import bench
from coe.io.storage import parsing
from coe.ledger import input_sample
from coe.ledger.answered_sample import SETTLING_S
from coe.ledger.input_sample import read_sample_files
from coe.members.base import make_runner
from coe.placement.simulator.virtual_clock import VirtualLoop
from coe.project import lock, services
from coe.project.served_plan import last_served
from coe.router.queries import LoadTestItems, MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.app import CascadeArgs
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types.billing import DAY_S
from coe.types.records import Answer, Bench, BenchAnswer
from tests.journeys.commands import Result, attempt, run
from tests.project.stand_in_cluster import ADDRESS, StandInCluster
from tests.support.git import commit, create_repository

LOAD_PER_S = 5
SAMPLE_ROWS = 200
BENCH_MARK = " benched;"
HISTORY = {"input_rows": SAMPLE_ROWS, "history_rows": 2000, "history_days": 30}
MODELS = """\
import numpy as np

def scores(batch, words):
    score = np.array([sum(int(word[1:]) % 7 - 3 for word in text.split()[:words]) + 0.5 for text in batch[:, 0]])
    good = 1 / (1 + np.exp(-score))
    return np.stack([1 - good, good], axis=1).astype(np.float32)

def small(batch):
    return scores(batch, 3)

def large(batch):
    return scores(batch, 4)
"""


class Interruption(BaseException):
    """Ends a command that was killed, or that would now wait for another."""


def texts(count: int, seed: int, ending: str = "") -> list[str]:
    words = np.random.default_rng(seed).integers(0, 70, (count, 4))
    return [" ".join(f"w{number}" for number in row) + ending for row in words]


def write_project(folder: Path, *, has_student: bool) -> None:
    folder.mkdir(parents=True)
    (folder / "life_models.py").write_text(MODELS)
    (folder / "rows.csv").write_text("\n".join(["text", *texts(200 if has_student else 120, seed=0)]) + "\n")

    cheap = "student-ngrams" if has_student else "small"
    settings = {
        "name": "shop",
        "models": {name: f"life_models:{name}" for name in (["large"] if has_student else ["small", "large"])},
        "students": ["ngrams"] if has_student else False,
        "cascade": [{"ask": cheap, "answer_if": "confidence"}, "large"],
        "data": {"file": "rows.csv", "classes": ["bad", "good"]},
        "machines": {"aws/c7i.large": 0.09},
        "timings": {cheap: {"core": {1: "1 ms"}}, "large": {"core": {1: "50 ms"}}},
        "promise": {"differs": "at most 15% from large", "p99": "5 s", "load": f"{LOAD_PER_S}/s"},
        "service": {"ledger": HISTORY},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def read_settings(folder: Path) -> dict:
    return yaml.safe_load((folder / "coe.yaml").read_text())


def edit_settings(folder: Path, section: str, **keys: object) -> None:
    settings = read_settings(folder)
    settings[section] |= keys
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def replace_tree(source: Path, target: Path, *ignored: str) -> Path:
    shutil.rmtree(target, ignore_errors=True)
    return shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns("__pycache__", *ignored))


@contextmanager
def before_each_write(action: Callable[[], None]) -> Iterator[None]:
    """Call a function before this thread renames or deletes a file, which is how every change becomes visible."""
    thread = threading.current_thread()
    acting = threading.Lock()

    def hooked(original: Callable) -> Callable:
        def call(path, *arguments, **options):
            is_relevant = threading.current_thread() is thread and not str(path).endswith(("lock", ".pyc"))
            if is_relevant and not acting.locked():
                with acting:
                    action()
            return original(path, *arguments, **options)

        return call

    with mock.patch.multiple(os, **{name: hooked(getattr(os, name)) for name in ("replace", "rename", "unlink")}):
        yield


class World:
    """Everything that the commands can reach.

    Attributes:
        disk: The folder with the clones, the cluster's files and the routers' home.
        sent_s: The time of each batch of live queries. Its texts end with its number, as in ``live3;``.
        outcomes: How the commands of all histories have ended.
        compared: The states that have been checked without their caches.
    """

    def __init__(self, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.root = root
        self.disk = root / "disk"
        self.ledger = self.disk / "home/.coe/shop/ledger"
        self.cluster = StandInCluster(self.disk / "cluster", patch)
        self.now_s = (time.time() // DAY_S + 1) * DAY_S
        self.sent_s: tuple[float, ...] = ()
        self.saved: dict[str, tuple] = {}
        self.outcomes: Counter[str] = Counter()
        self.compared: set[object] = set()

        patch.setenv("HOME", str(self.disk / "home"))
        patch.setenv("RAY_ADDRESS", ADDRESS)
        patch.setenv("COE_AGREE", "1")
        patch.setenv("COE_TRACEBACK", "1")
        patch.setattr(time, "time", lambda: self.now_s)
        patch.setattr(os, "fsync", lambda _: None)  # no power is cut
        patch.setattr(socket, "getaddrinfo", lambda *_, **__: pytest.fail("a command has bypassed the stand-in"))
        patch.setattr("ray.init", lambda *_, **__: pytest.fail("a command has bypassed the stand-in"))
        patch.setattr(recertify, "_fetch", lambda *_: read_sample_files(self.ledger, self.now_s))
        patch.setattr(on_cluster, "_from_cluster", self._fetch_ledger)
        patch.setattr(bench, "drive", self._drive)

        # Parsing the same plans again would take a quarter of the time.
        parse = lru_cache(256)(parsing._parse_yaml)
        patch.setattr(parsing, "_parse_yaml", lambda *arguments: copy.deepcopy(parse(*arguments)))

    def start(self, *, has_student: bool, is_retrained: bool = False) -> Path:
        """Return to a project that has been deployed and has had traffic since, and return its folder."""
        folder = self.disk / "first"
        name = f"start-{has_student}-{is_retrained}"
        if name in self.saved:
            self.restore(name)
            return folder

        if is_retrained:
            run(self.start(has_student=has_student), "sample", "--recertify")
        else:
            shutil.rmtree(self.disk, ignore_errors=True)
            self.cluster.args = {}
            self.sent_s = ()
            write_project(folder, has_student=has_student)
            edit_settings(folder, "service", ledger={})  # the first commit keeps no queries
            create_repository(folder)
            edit_settings(folder, "service", ledger=HISTORY)

        run(folder, "up")
        commit(folder)
        self.send_traffic()
        self.save(name)
        return folder

    def save(self, name: str) -> None:
        replace_tree(self.disk, self.root / name)
        self.saved[name] = self.cluster.args, self.now_s, self.sent_s

    def restore(self, name: str) -> None:
        replace_tree(self.root / name, self.disk)
        self.cluster.args, self.now_s, self.sent_s = self.saved[name]

    def clone(self, folder: Path, name: str) -> Path:
        """Copy what Git would."""
        return replace_tree(folder, self.disk / name, ".coe")

    # --- Commands ---

    def run(self, folder: Path, command: str) -> Result:
        self.now_s += 1
        return attempt(folder, *command.split())

    def kill(self, folder: Path, command: str, writes: int) -> Result | None:
        """Leave the disk as it is after some of a command's writes, as SIGKILL does. A shorter command finishes."""

        def stop() -> None:
            self.save("killed")
            raise Interruption

        try:
            with _after_writes(writes, stop):
                return self.run(folder, command)
        except Interruption:
            self.restore("killed")  # this undoes the command's cleanup
            return None

    def overlap(self, first: Callable[[], object], second: Callable[[], object], writes: int) -> None:
        """Pause a command after some writes, and run another. If that one waits for a lock, it runs afterward."""
        finished = []

        def intrude() -> None:
            no_waiting = SimpleNamespace(sleep=mock.Mock(side_effect=Interruption))
            with (
                mock.patch.multiple(lock, _holds=Counter(), _locks={}, time=no_waiting),
                mock.patch.object(head_folder, "time", no_waiting),
                mock.patch.object(services, "fcntl", SimpleNamespace(flock=_lock_or_interrupt, LOCK_EX=fcntl.LOCK_EX)),
                mock.patch.object(service_record, "_open_records", {}),
                suppress(Interruption),
            ):
                finished.append(contextvars.Context().run(second))

        with _after_writes(writes, intrude):
            first()
        if not finished:
            second()

    # --- The service ---

    def send_traffic(self, count: int = SAMPLE_ROWS) -> None:
        batch = len(self.sent_s)
        self.sent_s += (self.now_s,)
        answers = self._serve(texts(count, seed=batch + 1, ending=f" live{batch};"))
        assert {answer.status for answer in answers} == {"ok"}

    def _serve(self, rows: list[str], *, is_test: bool = False) -> list[Answer]:
        """Send texts through a router with the deployed plan, settings and files."""
        plan = self.cluster.plan
        probs = {member.name: self._predict(member.name, rows) for member in plan.pool.members}
        loop = VirtualLoop()
        start_s = self.now_s

        async def call(placement, batch: np.ndarray) -> MemberReply:
            busy_s = placement.full_s * len(batch) / placement.batch_size
            await asyncio.sleep(busy_s)
            return MemberReply(np.array([probs[placement.member][text] for text in batch[:, 0]]), busy_s, "node")

        async def send() -> list[Answer]:
            answers = []
            for start in range(0, len(rows), LOAD_PER_S):
                numbered = enumerate(rows[start : start + LOAD_PER_S], start)
                items = {f"q{start_s:.0f}-{number}": np.array([text], dtype=object) for number, text in numbered}
                answers += await router.predict(LoadTestItems(items) if is_test else items, 30)
                await asyncio.sleep(1)

            await asyncio.sleep(SETTLING_S + 5)
            await router.close()
            await asyncio.sleep(1)
            return answers

        limits = CascadeArgs.model_validate(self.cluster.args).ledger
        settings = RouterSettings(ledger_dir=str(self.ledger), ledger=limits)
        router = ActivePlan(plan, ModelAccess(call), settings, clock=lambda: start_s + loop.time(), sample_seed=0)

        with closing(loop), mock.patch.object(input_sample, "CLOSE_TIMEOUT_S", None):
            answers = loop.run_until_complete(send())
        self.now_s += 60 + len(rows)
        return answers

    def _predict(self, model: str, rows: list[str]) -> dict[str, np.ndarray]:
        pool = self.cluster.plan.pool
        with closing(make_runner(pool.member(model), pool, self.cluster.package(model))) as runner:
            runner.load()
            return dict(zip(rows, runner.ask(np.array(rows, dtype=object)[:, None]).probs, strict=True))

    def _fetch_ledger(self, project, *_) -> on_cluster.Found:
        on_cluster._from_this_machine(project)
        if self.cluster.plan not in (None, last_served(project.cache)):
            on_cluster.remember(project.cache, self.cluster.plan)
        return on_cluster.Found(f"http://{ADDRESS}")

    def _drive(self, url: str, data, *, rate_per_s: float, source: str, **_) -> Bench:
        """Send the rows of `coe bench`. They end with `BENCH_MARK`, instead of the mark of an earlier batch."""
        started_s = self.now_s
        served = self._serve([text.partition(" live")[0] + BENCH_MARK for text in data.x[:, 0]], is_test=True)
        answers = [
            BenchAnswer(
                item=item,
                answer=answer.answer,
                label=label,
                tier=answer.tier,
                degraded=answer.degraded,
                due_s=answer.arrival_s,
                done_s=answer.done_s,
                http_status=200,
            )
            for item, label, answer in zip(data.items.tolist(), data.y.tolist(), served, strict=True)
        ]
        return Bench(
            url=url,
            data=source,
            rate_per_s=rate_per_s,
            seed=0,
            started_s=started_s,
            ended_s=self.now_s,
            answers=answers,
        )


def _lock_or_interrupt(descriptor: int, operation: int) -> None:
    try:
        fcntl.flock(descriptor, operation | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Interruption from None


def _after_writes(writes: int, action: Callable[[], None]) -> AbstractContextManager[None]:
    counter = itertools.count()
    return before_each_write(lambda: action() if next(counter) == writes else None)
