"""The thread of one model in a `Pipeline`, and its calls, which pause between their launch and their result."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from threading import Event
from typing import TYPE_CHECKING, Any, NamedTuple

from coe.members.base import Batch, BatchReply
from coe.members.devices.launch_turns import pausing_with
from coe.members.preprocessing import Step
from coe.serving.watchdog import Watchdog

if TYPE_CHECKING:
    from coe.members.engines.own_stream import OwnStream


class LoadedModel(NamedTuple):
    """A model that is ready to run.

    Attributes:
        steps: Its preprocessing.
        predict: Runs it on an array of the steps' results. Without steps, it gets the batch itself.
        pauses: Whether it lets the other models launch before it waits for the GPU.
        stream: Its CUDA stream, if that is not the one that all models use.
    """

    steps: Sequence[Step]
    predict: Callable[[Batch], BatchReply]
    pauses: bool = False
    stream: OwnStream | None = None


class ModelCall:
    """One model's work on a batch. Making this object starts it, and waits until it pauses, ends or counts as hung.

    Attributes:
        future: The model's reply.
    """

    def __init__(self, model: LoadedModel, inputs: Batch, thread: ThreadPoolExecutor, timeout_s: float | None) -> None:
        self._model = model
        self._timeout_s = timeout_s
        self._is_launched = Event()
        self._may_wait = Event()
        self._has_paused = False
        self._stream_s = 0.0

        start_s = time.perf_counter()
        self.future = thread.submit(self._run, inputs)
        self.future.add_done_callback(lambda _: self._is_launched.set())
        self._is_hung = not self._is_launched.wait(timeout_s)
        self._launch_s = time.perf_counter() - start_s
        self._result_s = 0.0

    def result(self, watchdog: Watchdog) -> BatchReply:
        """Let the model finish, and return its reply. Raise its error, or `TimeoutError`."""
        start_s = time.perf_counter()
        self._may_wait.set()
        is_done = bool(wait([self.future], 0 if self._is_hung else self._timeout_s).done)
        self._result_s = time.perf_counter() - start_s

        if not is_done:
            watchdog.follow(self.future)
            raise _hung(self._timeout_s)
        return self.future.result()

    @property
    def turns_s(self) -> float:
        """The time for which the replica has waited for this model."""
        return self._launch_s + self._result_s

    @property
    def own_s(self) -> float:
        """The model's own time. With separate streams, the first model's turn includes the kernels of the others."""
        return max(self._launch_s, self._stream_s) if self._stream_s else self.turns_s

    def _run(self, inputs: Batch) -> BatchReply:
        stream = self._model.stream
        if stream is not None:
            stream.mark_start()

        with pausing_with(self._pause if self._model.pauses else None):
            reply = self._model.predict(inputs)

        if stream is not None and self._has_paused:
            self._stream_s = stream.elapsed_s()
        return reply

    def _pause(self) -> None:
        if self._model.stream is not None:
            self._model.stream.mark_end()

        self._has_paused = True
        self._is_launched.set()
        self._may_wait.wait()


class ModelWorker:
    """The thread that loads one model and runs it. Libraries keep some of their settings per thread.

    Args:
        name: The model's name.
        load: Loads the model. The constructor raises its errors.
        hung_after_s: The time after which a call is abandoned. The model is then skipped until that call returns.
    """

    def __init__(self, name: str, load: Callable[[], LoadedModel], hung_after_s: float = math.inf) -> None:
        self.name = name
        self._timeout_s = hung_after_s if math.isfinite(hung_after_s) else None
        self._thread = ThreadPoolExecutor(1, thread_name_prefix=name)

        self._latest_call: Future[Any] = self._thread.submit(load)
        self.model: LoadedModel = self._latest_call.result()

    def launch(self, inputs: Batch) -> ModelCall:
        """Start a call, whose `result` must be read. Raise `TimeoutError` if an abandoned one is still running."""
        if not self._latest_call.done():
            raise _hung(self._timeout_s)

        call = ModelCall(self.model, inputs, self._thread, self._timeout_s)
        self._latest_call = call.future
        return call


def _hung(timeout_s: float | None) -> TimeoutError:
    return TimeoutError(f"a call has been running for more than {timeout_s:g} s")
