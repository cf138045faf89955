"""A project's router on its planned fleet, in virtual time and without Ray.

Its models are those of `score_models`, whose two inputs are the scores of a small and a large model.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

import coe
from coe.placement.simulator.virtual_clock import VirtualLoop
from coe.router.audits import AuditSampler, with_alert_threshold
from coe.router.queries import LoadTestItems, MemberReply, Overloaded
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import FloatArray, Placement, Scaling
from coe.types.records import Answer

LOAD_PER_S = 100
REQUEST_SIZE = 10
MODELS = """\
import numpy as np

def _probabilities(score):
    fraud = 1 / (1 + np.exp(-np.clip(2 * score, -30, 30)))
    return np.stack([fraud, 1 - fraud], axis=1).astype(np.float32)

def small(x):
    return _probabilities(x[:, 0])

def large(x):
    return _probabilities(x[:, 1])
"""


def write_project(folder: Path, scores: FloatArray, guarantee: str, settings: str) -> coe.Project:
    """Write and open a project whose rows are labeled with the large model's answers."""
    lines = (f"{small:.6f},{large:.6f},{'fraud' if large > 0 else 'none'}\n" for small, large in scores)
    (folder / "rows.csv").write_text("small,large,label\n" + "".join(lines))
    (folder / "score_models.py").write_text(MODELS)

    classes = ", classes: [fraud, none]" if "differs" in guarantee else ""
    (folder / "coe.yaml").write_text(
        'models: {small: "score_models:small", large: "score_models:large"}\n'
        f"data: {{file: rows.csv, sample: traffic{classes}}}\n"
        "machines: [aws/c7i.large]\n"
        "timings: {small: {core: {1: 0.2 ms, 64: 0.5 ms}}, large: {core: {1: 100 ms, 8: 800 ms}}}\n"
        f"promise: {{{guarantee}, p99: 5 s, load: {LOAD_PER_S}/s}}\n"
        "cascade: [{ask: [small], answer_if: confidence}, large]\n" + settings
    )
    return coe.open(folder)


class Served(NamedTuple):
    """An answer that a client received, and whether the large model would have given another."""

    answer: Answer
    differs: bool


class VirtualService:
    """Serves a project's plan, with its audits, ledger and sample of inputs.

    Args:
        project: A project from `write_project`.
        age_s: How long ago the virtual clock starts.
        seed: The seed of the audits and of the sample of inputs.
        scaling: The autoscaling settings, with which the router measures its demand.
        speedup: How many times faster than planned the models are.
    """

    def __init__(
        self,
        project: coe.Project,
        age_s: float = 3600.0,
        seed: int = 0,
        scaling: Scaling | None = None,
        speedup: float = 1.0,
    ) -> None:
        plan = project.plan()
        self.served: list[Served] = []
        self._speedup = speedup
        self._sent = 0
        self._loop = VirtualLoop()
        self._start_s = time.time() - age_s
        self._replicas = {p.deployment: asyncio.Semaphore(p.replicas) for p in plan.placements}

        self._models: dict[str, Any] = {}
        exec(MODELS, self._models)

        sampler = None
        if (audits := project.audits()) is not None:
            audits = with_alert_threshold(audits, plan, project.predictions())
            sampler = AuditSampler(audits, plan, np.random.default_rng(seed), self.now_s())

        self.router = ActivePlan(
            plan,
            ModelAccess(self._call),
            RouterSettings(
                ledger_dir=str(project.folder / ".coe/ledger"), ledger=project.file.service.ledger, scaling=scaling
            ),
            sampler=sampler,
            clock=self.now_s,
            sample_seed=seed,
        )

    def now_s(self) -> float:
        """Return the virtual time."""
        return self._start_s + self._loop.time()

    def send(self, scores: FloatArray, rate_per_s: float = LOAD_PER_S, *, is_test: bool = False) -> list[Served]:
        """Send rows at a steady rate, with the IDs q0, q1 and so on, and return their answers."""
        before = len(self.served)
        self._run(self._send_all(scores.astype(np.float32), rate_per_s, is_test))
        return self.served[before:]

    def stop(self) -> None:
        """Close the router and its ledger."""
        self._run(self.router.close())
        self._run(asyncio.sleep(1))
        self._loop.close()

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return self._loop.run_until_complete(work)

    async def _send_all(self, scores: np.ndarray, rate_per_s: float, is_test: bool) -> None:
        requests = []
        for start in range(0, len(scores), REQUEST_SIZE):
            requests.append(asyncio.ensure_future(self._request(scores[start : start + REQUEST_SIZE], is_test)))
            await asyncio.sleep(REQUEST_SIZE / rate_per_s)
        await asyncio.gather(*requests)

    async def _request(self, scores: np.ndarray, is_test: bool) -> None:
        items = {f"q{self._sent + number}": row for number, row in enumerate(scores)}
        self._sent += len(items)
        try:
            answers = await self.router.predict(LoadTestItems(items) if is_test else items, 30)
        except Overloaded:
            return

        for answer, reference in zip(answers, self._models["large"](scores).argmax(axis=1), strict=True):
            if isinstance(answer, Answer):
                self.served.append(Served(answer, answer.answer != reference))

    async def _call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        busy_s = placement.full_s * len(batch) / placement.batch_size / self._speedup
        async with self._replicas[placement.deployment]:
            await asyncio.sleep(busy_s)
        return MemberReply(self._models[placement.member](batch), busy_s, node="node")
