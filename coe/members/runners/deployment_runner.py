"""A model that is a Ray Serve deployment: the form of its items and outputs, and paced calls from outside a service.

An item is an array, a dict or tuple of arrays, a text, a dict with a table's row, or the bytes of an image file. The
outputs are read like those of a function. `coe.serving.cluster.deployment_client` makes the calls.
"""

from __future__ import annotations

import pickle
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Protocol

import numpy as np

from coe.errors import InvalidInput, Problem, Unavailable, did_you_mean, model_location
from coe.io.data.input_tensors import split_tensors
from coe.io.data.labels import listed
from coe.io.data.records import as_dicts
from coe.members.base import Batch, Runner
from coe.members.deployment_entry import options_of
from coe.members.pickles import load_function, loading, verified
from coe.members.runners.output_reader import OutputReader
from coe.types import Member, Pool, Probabilities
from coe.utils.plugins import import_path

ITEMS_AT_ONCE = 16
"""The most items that a running application gets at a time, except while it is timed."""
MAX_ATTEMPTS = 3
BACKOFF_S = 1.0
"""The least pause after Serve has rejected a call because its queue is full."""
_CONNECTOR = "coe.serving.cluster.deployment_access:open_deployment"
"""Imported on first use, like the runners themselves, because it needs Ray."""


class Overloaded(Unavailable):
    """A deployment's queue cannot take so many calls at once."""


class Connection(Protocol):
    """Blocking calls to a deployment."""

    def call(self, batches: Sequence[tuple[Any, int]]) -> tuple[list[Any], list[float]]:
        """Send batches at once, each with its length. Return each item's output or exception, and its seconds."""

    def count_replicas(self) -> int:
        """Return the number of running replicas."""


class DeploymentRunner(Runner):
    """Calls a deployment through a Serve handle.

    A running application also serves its own clients, so each group of calls is followed by a pause as long as itself.
    The pace thus falls whenever the application slows down. Under backpressure, the groups are halved too.
    """

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self.member = member
        self.options = options_of(member)
        self._pool = pool
        self._base_dir = base_dir
        self._where = model_location(member.name)

        self._reader = OutputReader(member, pool)
        self.in_order = self._reader.in_order

        self._resources = ExitStack()
        self._connection: Connection | None = None
        self._next_call_s = 0.0
        self._items_at_once = ITEMS_AT_ONCE

    def load(self) -> None:
        """Connect to the running application, or start the bound deployment until `close`."""
        self._connection = self._resources.enter_context(import_path(_CONNECTOR, "runner")(self))

    def load_call(self) -> Callable[..., Any] | None:
        """Return the function that the option `call` names, if any."""
        return None if self.options.call is None else load_function(self.options.call, self.member, self._base_dir)

    def load_bound(self) -> Any:
        """Return the bound deployment."""
        assert self.options.bound is not None
        content = verified(self.options.bound, self.member.options, self._base_dir, self._where)
        with loading(self.options.bound, self.member, self._base_dir):
            return pickle.loads(content)

    def predict(self, batch: Batch) -> Probabilities:
        """Return the deployment's probabilities; its classes as certainties."""
        outputs: list[Any] = []
        while len(outputs) < len(batch):
            group = batch[len(outputs) : len(outputs) + self._items_at_once]
            try:
                outputs += self.call_paced([group])[0]
            except Overloaded:
                self._items_at_once = len(group) // 2
        return self.to_probabilities(outputs)

    def call_paced(self, batches: Sequence[Batch]) -> tuple[list[Any], list[float]]:
        """Send batches at once, after the pause that is due, and return each item's output and seconds.

        Raises:
            Overloaded: Serve has rejected some of several calls.
            Unavailable: A call has failed in every attempt.
        """
        assert self._connection is not None, "call load() first"

        for attempt in range(1, MAX_ATTEMPTS + 1):
            time.sleep(max(0.0, self._next_call_s - time.monotonic()))
            outputs, seconds = self._connection.call([(self.to_items(batch), len(batch)) for batch in batches])
            if self.options.application is not None:
                self._next_call_s = time.monotonic() + attempt * max(seconds)

            errors = [output for output in outputs if isinstance(output, Exception)]
            if not errors:
                return outputs, seconds

            is_full = any(str(error).startswith("BackPressureError") for error in errors)
            if is_full:
                self._next_call_s = max(self._next_call_s, time.monotonic() + attempt * BACKOFF_S)
                if len(batches if self.options.batch else outputs) > 1:
                    raise Overloaded(f"{self._where}: {errors[0]}")

        remedy = "Raise its `max_queued_requests`, or try again later" if is_full else self._how_it_is_called()
        raise Unavailable(f"{self._where}: {len(errors)} of {len(outputs)} items failed: {errors[0]}. {remedy}")

    def _how_it_is_called(self) -> str:
        if self.options.call is not None:
            return f"The calls are made by {self.options.call}"

        method = "" if self.options.method is None else f".{self.options.method}"
        argument = "items" if self.options.batch else "item"
        return (
            f"The call is `handle{method}.remote({argument})`. If the deployment expects something else, such as an "
            "HTTP request, add `method`, `deployment`, `batch` or `call` to its entry"
        )

    def count_replicas(self) -> int:
        """Return the number of the deployment's running replicas."""
        assert self._connection is not None, "call load() first"
        return self._connection.count_replicas()

    def to_items(self, batch: Batch) -> Any:
        """Return the argument of a call with the whole batch, or else a sequence with that of each item's call."""
        if self._pool.tensors:
            tensors = split_tensors(batch, self._pool.tensors)
            if self.options.batch:
                return tensors
            if isinstance(tensors, Mapping):
                return [{name: array[row] for name, array in tensors.items()} for row in range(len(batch))]
            return list(zip(*tensors, strict=True))

        if self._pool.is_record:
            return as_dicts(batch)
        if names := self.member.columns:
            return [dict(zip(names, row if len(row) == len(names) else [row], strict=True)) for row in batch.tolist()]
        return batch if self._pool.is_array else batch[:, 0].tolist()

    def to_probabilities(self, outputs: Sequence[Any]) -> Probabilities:
        """Convert the outputs of some items."""
        values = [self._value_of(output) for output in outputs]
        try:
            probs = self._reader.read(values, len(values))
        except ValueError as error:
            rule = "must return a class, or one probability per class"
            raise InvalidInput(Problem(self._where, rule, repr(values[0])[:80])) from error

        self.in_order = self._reader.in_order
        return probs

    def assumed_reading(self) -> str:
        """Return the first output that was read by position, and its reading."""
        return self._reader.assumed_reading

    def _value_of(self, output: Any) -> Any:
        """Return the part of one item's output that a function would have returned."""
        key = self.options.output
        if key is None and self._pool.labels:
            return output

        output = _without_batch_axis(output)
        if key is None and (not isinstance(output, Mapping) or self._is_read_by_name(output)):
            return int(output) if isinstance(output, bool | np.bool_) else output
        if not isinstance(output, Mapping):
            rule = f"must return a dict with the key '{key}'"
            raise InvalidInput(Problem(self._where, rule, type(output).__name__, "remove `output`"))
        if key not in output:
            rule = "needs the key of its output that holds the class or the probabilities"
            raise InvalidInput(Problem(self._where, rule, listed(list(map(str, output))), self._propose_key(output)))

        # A number under the name of one of two classes is that class's probability.
        named = {key: _as_scalar(output[key])}
        return named if len(self._pool.classes) == 2 and self._is_read_by_name(named) else output[key]

    def _is_read_by_name(self, output: Any) -> bool:
        is_classifier = self.member.score is None and not self._pool.labels
        return is_classifier and self._reader.names.accepts(output)

    def _propose_key(self, output: Mapping[Any, Any]) -> str:
        """Return a remedy. It never proposes a bare number, which may be the probability of either class."""
        if similar := did_you_mean(self.options.output or "", list(map(str, output))):
            return similar

        for key, value in output.items():
            is_class = isinstance(value, str) and self._reader.names.column_of(value) is not None
            if is_class or self._is_read_by_name(value):
                return f"name it, as in `output: {key}`"

        if len(self._pool.classes) == 2 and self.member.score is None:
            return f"name it in `output`; a single number must be the probability of '{self._pool.classes[1]}'"
        return "name it in `output`"

    def close(self) -> None:
        """Disconnect. A running application keeps running."""
        self._connection = None
        self._resources.close()

    def memory_gib(self) -> float:
        """Return 0, because the model is in other processes."""
        return 0.0


def _without_batch_axis(output: Any) -> Any:
    """Unwrap a batch of one row or dict, as a model returns for a single item."""
    if isinstance(output, np.ndarray):
        return output[0] if output.ndim == 2 and len(output) == 1 else output

    is_batch = isinstance(output, list) and len(output) == 1 and isinstance(output[0], list | Mapping)
    return output[0] if is_batch else output


def _as_scalar(value: Any) -> Any:
    """Return the number in a list, array or tensor of one element, and any other value as it is."""
    with suppress(ValueError, TypeError):
        return np.asarray(value).item()
    return value
