"""Parsing of large request bodies in a separate process.

Parsing holds Python's lock, so that even in another thread a body of 60 MB would delay all other requests by a second. The
process starts with the first large body. Parsers keep their memory, so it ends once it is idle after a huge one.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Concatenate

from coe.members.devices.host_memory import release_freed_memory

LARGE_BYTES = 2**20
"""Bytes from which a body is large; smaller ones are parsed at once, in some milliseconds."""
HUGE_BYTES = 4 * 2**20
IDLE_S = 5.0


class BodyParser:
    """A parser for request bodies; large ones are parsed one after the other, in the other process."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="large-bodies")
        self._image_thread = ThreadPoolExecutor(1, thread_name_prefix="many-images")
        self._token_thread = ThreadPoolExecutor(1, thread_name_prefix="long-texts")
        self._process: subprocess.Popen[bytes] | None = None
        self._has_grown = False
        self._idle_timer: asyncio.TimerHandle | None = None

    async def parsed[**P, T](
        self, parse: Callable[Concatenate[bytes, P], T], body: bytes, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """The result of `parse` for a body; raises the same errors.

        `parse` must be a function of a module, and its arguments must be picklable.
        """
        if len(body) <= LARGE_BYTES:
            return parse(body, *args, **kwargs)
        request = pickle.dumps((parse, args, kwargs, len(body)))
        loop = asyncio.get_running_loop()
        try:
            result, error = await loop.run_in_executor(self._thread, self._ask, request, body)
        finally:
            if self._idle_timer is not None:
                self._idle_timer.cancel()
            self._idle_timer = loop.call_later(IDLE_S, self._thread.submit, self._end_if_grown)

        if error is not None:
            try:
                raise error
            finally:
                del error  # A cycle with its traceback would keep the body until the next garbage collection.
        parsed: T = result
        return parsed

    def in_thread[T](self, parse: Callable[[bytes], T], body: bytes) -> asyncio.Future[T]:
        """Parse a small body whose images take long. One thread does so, which bounds the memory of their pixels."""
        return asyncio.get_running_loop().run_in_executor(self._image_thread, parse, body)

    def count_tokens_in_thread[T](self, count: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        """Run a function that tokenizes long texts. One thread does so, which bounds the cores that clients can use."""
        return asyncio.get_running_loop().run_in_executor(self._token_thread, count, *args)

    def _end_if_grown(self) -> None:
        if self._has_grown:
            self._end_process()
            release_freed_memory()

    def _end_process(self) -> None:
        process, self._process = self._process, None
        self._has_grown = False
        if process is not None:
            process.kill()
            with suppress(OSError):
                process.communicate()

    def _ask(self, request: bytes, body: bytes) -> tuple[Any, Exception | None]:
        """The reply of the process, which is started if need be."""
        if self._process is None:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,  # an interrupt at the terminal is only for the parent
            )
        self._has_grown |= len(body) > HUGE_BYTES

        to, back = self._process.stdin, self._process.stdout
        assert to is not None
        assert back is not None
        try:
            to.write(request)
            to.write(body)
            to.flush()
            reply: tuple[Any, Exception | None] = pickle.load(back)
        except (OSError, EOFError, pickle.UnpicklingError) as error:
            self._end_process()
            raise RuntimeError("the process that parses large request bodies has exited") from error
        return reply


def serve() -> None:
    """Parse requests from standard input until it is closed."""
    while True:
        try:
            parse, args, kwargs, size = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        body = sys.stdin.buffer.read(size)
        reply: tuple[Any, Exception | None]
        try:
            reply = parse(body, *args, **kwargs), None
        except Exception as error:
            reply = None, error
        pickle.dump(reply, sys.stdout.buffer, protocol=pickle.HIGHEST_PROTOCOL)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    serve()
