"""A member that is a plain function: batch (n, *input_shape) in, probabilities (n, classes) or n names of classes out.

For two classes it may return n probabilities of the second. With the member's key `score`, it returns n scores.
It may also return a list of outputs that name their classes; see `coe.members.runners.named_outputs`.

Where items are rows of a table, the batch is a list of dicts: ``{"age": 41, "city": "Rome", "income": None}``.
With the member's key `columns` it is always that, and has only those columns.
With several input tensors, it is a dict or a tuple of arrays.
Where they are files of pictures, it is a list of Pillow's images, upright and in RGB; 16-bit grayscale keeps its mode, I;16.
A batch of large images is divided among several calls, which bounds its memory.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from coe.io.data.images import MIN_DECODED_SIDE, BadPicture, decode, decoded_pixels, is_large
from coe.io.data.input_tensors import split_tensors
from coe.io.data.records import as_dicts
from coe.members.base import Batch, BatchReply, Runner
from coe.members.code import imported
from coe.members.pickles import load_function, pickled_files
from coe.members.preprocessing import Step
from coe.members.runners.output_reader import OutputReader
from coe.types import Member, Pool, Probabilities

MAX_CALL_PIXELS = 32_000_000
"""The limit for the images of one call together. A larger image gets a call of its own."""
MAX_SHARED_PIXELS = 4_000_000
"""A larger image is not decoded ahead of its call, because a whole batch of them could take gigabytes."""


class CallableRunner(Runner):
    """Calls the function that `model` names, with the member's options as keyword arguments.

    The function reads its own files. A file or folder that the member names as `weights` is part of its fingerprint.
    """

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._member = member
        self._pool = pool
        self._base_dir = base_dir
        self._function: Callable[..., Any] | None = None
        self._reader = OutputReader(member, pool)
        self.in_order = self._reader.in_order
        self._min_side = MIN_DECODED_SIDE if member.preprocessing == "fast" else None

    def load(self) -> None:
        """Import or unpickle the function."""
        member = self._member
        if pickled := pickled_files(member):
            self._function = load_function(pickled[0], member, self._base_dir)
        else:
            self._function = partial(imported(member, self._base_dir), **member.options)

    def predict(self, batch: Batch) -> Probabilities:
        """The function's answers; names of classes, or their numbers, as certainties."""
        if self._pool.is_picture:
            return self.classify_preprocessed(batch[:, 0].tolist()).probs
        if self._pool.tensors:
            assert self._function is not None, "call load() first"
            return self.to_probabilities(self._function(split_tensors(batch, self._pool.tensors)), len(batch))

        items = as_dicts(batch) if self._pool.is_record else batch
        if names := self._member.columns:
            rows = [row.values() for row in items] if self._pool.is_record else batch.tolist()
            items = [dict(zip(names, row if len(row) == len(names) else [row], strict=True)) for row in rows]
        return self._call(items)

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the step that decodes an image file. Other items have none."""
        if not self._pool.is_picture:
            return ()

        key = f"decode for functions, {self._member.preprocessing}"
        return (Step(key, self._decode_if_small, lambda row: is_large(row[0], self._min_side)),)

    def _decode_if_small(self, row: Batch) -> Any:
        content = row[0]
        is_small = decoded_pixels(content, self._min_side) <= MAX_SHARED_PIXELS
        return decode(content, self._min_side).image if is_small else content

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict decoded images or files, in calls of at most `MAX_CALL_PIXELS`. It abstains on unreadable files."""
        calls: list[list[int]] = [[]]
        call_pixels = 0
        for row, item in enumerate(inputs):
            with suppress(BadPicture):
                pixels = decoded_pixels(item, self._min_side) if isinstance(item, bytes) else item.width * item.height
                if call_pixels + pixels > MAX_CALL_PIXELS:
                    calls.append([])
                    call_pixels = 0
                calls[-1].append(row)
                call_pixels += pixels

        probs = np.zeros((len(inputs), len(self._pool.classes)), dtype=np.float32)
        for rows in calls:
            images = {}
            for row in rows:
                with suppress(BadPicture):
                    images[row] = self._own_image(inputs[row])
            if not images:
                continue

            outputs = self._call(list(images.values()))
            if outputs.shape != (len(images), probs.shape[1]) or outputs.dtype.kind != "f":
                return BatchReply(outputs)  # `Checked` explains what is wrong with them
            probs[list(images)] = outputs
        return BatchReply(probs)

    def _own_image(self, item: Any) -> Any:
        """Return a plain Pillow image that the function may modify."""
        image = decode(item, self._min_side).image if isinstance(item, bytes) else item
        return image.copy()

    def _call(self, items: Any) -> Probabilities:
        assert self._function is not None, "call load() first"
        count = len(items)
        return self.to_probabilities(self._function(items), count)

    def to_probabilities(self, result: Any, count: int) -> Probabilities:
        """Convert what the function returned for `count` items."""
        probs = self._reader.read(result, count)
        self.in_order = self._reader.in_order
        return probs

    def assumed_reading(self) -> str:
        """Return the first output that was read by position, and its reading."""
        return self._reader.assumed_reading

    def close(self) -> None:
        """Nothing to free."""

    def memory_gib(self) -> float:
        """0: the memory of a function is not known."""
        return 0.0
