"""A text project whose student learns from more rows, and its router in virtual time."""

from __future__ import annotations

import asyncio
import csv
import math
import runpy
import time
from contextlib import closing
from pathlib import Path

import numpy as np
import yaml

import coe
from coe.ledger.answered_sample import SETTLING_S
from coe.members.base import make_runner
from coe.placement.simulator.virtual_clock import VirtualLoop
from coe.router.audits import AuditSampler
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess

LOAD_PER_S = 50
WORDS = 300
MODEL = """\
import zlib
from pathlib import Path

import numpy as np

def scores(texts):
    weights = [sum(zlib.crc32(word.encode()) % 201 - 100 for word in text.lower().split()) for text in texts]
    good = 1 / (1 + np.exp(-(np.array(weights) + 0.5) / 20))
    return np.stack([1 - good, good], axis=1).astype(np.float32)

def large(batch):
    texts = batch[:, 0].tolist()
    with open(Path(__file__).with_name(".asked"), "a") as file:
        file.writelines(f"{text}\\n" for text in texts)
    return scores(texts)
"""


def texts(count: int, seed: int, prefix: str = "w") -> list[str]:
    """Return texts of four words. Another prefix gives words that no student has seen."""
    rng = np.random.default_rng(seed)
    words = [prefix + "".join(letters) for letters in np.random.default_rng(0).choice(list("abcdefghij"), (WORDS, 5))]
    return [" ".join(row) for row in rng.choice(words, (count, 4))]


def write_project(folder: Path, rows: int = 700, *, is_logged: bool = False, ledger=None, **keys) -> coe.Project:
    (folder / "word_model.py").write_text(MODEL)
    own = texts(rows, seed=0)
    with open(folder / "rows.csv", "w", newline="") as file:
        answers = np.array(["bad", "good"])[reference_scores(folder, own).argmax(axis=1)]
        table = [("text", "logged"), *zip(own, answers, strict=True)]
        csv.writer(file).writerows(table if is_logged else [row[:1] for row in table])

    settings = {
        "name": "words",
        "models": {"large": "word_model:large"},
        "data": {"file": "rows.csv", "classes": ["bad", "good"], **({"answers": "logged"} if is_logged else {})},
        "students": ["ngrams"],
        "machines": ["aws/c7i.large"],
        "timings": {
            "large": {"core": {1: "200 ms", 8: "1600 ms"}},
            "student-ngrams": {"core": {1: "1 ms", 64: "2 ms"}},
        },
        "promise": {"differs": "at most 5% from large", "p99": "5 s", "load": f"{LOAD_PER_S}/s"},
        "service": {"ledger": {"input_rows": 1500, "history_rows": 20_000, **(ledger or {})}},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings | keys))
    return coe.open(folder)


def reference_scores(folder: Path, rows) -> np.ndarray:
    return runpy.run_path(str(folder / "word_model.py"))["scores"](rows)


def take_asked(folder: Path) -> list[str]:
    """Return the texts that the reference model has answered outside the service since the last call."""
    path = folder / ".asked"
    asked = path.read_text().splitlines() if path.exists() else []
    path.unlink(missing_ok=True)
    return asked


class Service:
    """Serves a project's plan on its planned fleet. Its clock starts `age_s` ago."""

    def __init__(self, folder: Path, age_s: float, seed: int = 0) -> None:
        project = coe.open(folder, go_on=lambda _: True)
        self.plan = project.plan()
        self.reference_calls: list[str] = []
        self.fails_on = ""
        self._scores = runpy.run_path(str(folder / "word_model.py"))["scores"]
        self._loop = VirtualLoop()
        self._start_s = time.time() - age_s
        self._replicas = {p.deployment: asyncio.Semaphore(p.replicas) for p in self.plan.placements}

        self._folder = folder
        self._student_probs: dict[str, np.ndarray] = {}

        audits = project.served_audits()
        sampler = audits and AuditSampler(audits, self.plan, np.random.default_rng(seed), self.now_s())
        self.router = ActivePlan(
            self.plan,
            ModelAccess(self._call),
            RouterSettings(ledger_dir=str(folder / ".coe/ledger"), ledger=project.file.service.ledger),
            sampler=sampler,
            clock=self.now_s,
            sample_seed=seed,
        )

    def now_s(self) -> float:
        return self._start_s + self._loop.time()

    def send(self, rows: list[str]) -> list:
        """Send texts at the planned load, and return their answers."""
        for member in self.plan.pool.members:
            if member.name != "large":  # One call for all rows is much faster than one per batch.
                with closing(make_runner(member, self.plan.pool, self._folder)) as runner:
                    runner.load()
                    probs = runner.ask(np.array(rows, dtype=object)[:, None]).probs
                self._student_probs |= dict(zip(rows, probs, strict=True))

        async def send_all():
            requests = []
            for start in range(0, len(rows), 5):
                items = {f"q{n}": np.array([rows[n]], dtype=object) for n in range(start, min(start + 5, len(rows)))}
                requests.append(asyncio.ensure_future(self.router.predict(items, 30)))
                await asyncio.sleep(5 / LOAD_PER_S)
            return [answer for answers in await asyncio.gather(*requests) for answer in answers]

        return self._loop.run_until_complete(send_all())

    def idle(self, seconds: float) -> None:
        """Let time pass without queries."""
        self._loop.run_until_complete(asyncio.sleep(seconds))

    def save(self) -> None:
        """Write the sample as a running router does. The thread that writes it does not follow the virtual clock."""
        for sampler in (self.router._inputs._uniform, self.router._inputs._paid):
            sampler._save(self.now_s()).result()

    def finish_sample(self) -> None:
        """Stay idle until the sample has settled, and has all answers that the router asks for."""
        self.idle(SETTLING_S + 1)
        while self.router._core.sample_answers.is_free and self.router._inputs.unanswered(1, math.inf):
            self.idle(10)

    def stop(self) -> None:
        self._loop.run_until_complete(self.router.close())
        self._loop.run_until_complete(asyncio.sleep(1))
        self._loop.close()

    async def _call(self, placement, batch: np.ndarray) -> MemberReply:
        busy_s = placement.full_s * len(batch) / placement.batch_size
        if placement.member == "large" and self.fails_on in batch[:, 0]:
            raise ValueError("the model cannot read this text")

        async with self._replicas[placement.deployment]:
            await asyncio.sleep(busy_s)

        if placement.member != "large":
            return MemberReply(np.array([self._student_probs[text] for text in batch[:, 0]]), busy_s, "node")

        self.reference_calls += batch[:, 0].tolist()
        probs = self._scores(batch[:, 0])
        is_one_hot = placement.api or self.plan.pool.member("large").logged
        return MemberReply(np.eye(2, dtype=np.float32)[probs.argmax(axis=1)] if is_one_hot else probs, busy_s, "node")


def serve(folder: Path, rows: list[str], age_s: float) -> Service:
    """Serve some texts, give the router time for its sample, and stop it."""
    service = Service(folder, age_s, seed=int(age_s))
    service.send(rows)
    service.finish_sample()
    service.stop()
    return service
