"""A wrapper that slows a model down to the speed of a simulated accelerator.

A simulated accelerator returns a batch after the time that the plan expects of the real one. The model computes on a CPU core in
the meantime, and needs much less time for it. So other work on the machine does not change the accelerator's speed, unless it
leaves the core too little.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from coe.members.base import Batch, BatchReply, Checked
from coe.types import Probabilities


class Paced:
    """The same answers as `runner`; a batch of n items takes `batch_s(n)` seconds, or longer where `runner` does."""

    def __init__(
        self,
        runner: Checked,
        batch_s: Callable[[int], float],
        *,
        clock_s: Callable[[], float] = time.perf_counter,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._runner = runner
        self._batch_s = batch_s
        self._clock_s = clock_s
        self._sleep = sleep

    def load(self) -> None:
        """Load at full speed: only predictions are slowed down."""
        self._runner.load()

    def predict(self, batch: Batch) -> Probabilities:
        """The runner's probabilities, once their time has passed."""
        return self.ask(batch).probs

    def ask(self, batch: Batch) -> BatchReply:
        """The runner's probabilities and answers, once their time has passed. An error is raised at once."""
        due_s = self._clock_s() + self._batch_s(len(batch))
        reply = self._runner.ask(batch)
        if (rest_s := due_s - self._clock_s()) > 0:
            self._sleep(rest_s)
        return reply

    def close(self) -> None:
        self._runner.close()

    def memory_gib(self) -> float:
        return self._runner.memory_gib()
