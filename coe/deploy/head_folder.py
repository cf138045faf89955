"""A private folder on the head node of the connected cluster, with a lock that ends with its holder."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import IO, Any

import ray
from ray.exceptions import RayError, RayTaskError

from coe.serving.cluster.service import ON_HEAD

PART_BYTES = 32 * 2**20
CALL_TIMEOUT_S = 120.0
LOCK_POLL_S = 0.5


def folder_class() -> type:
    """Return the actor's class. Ray sends a local class along, so the head may have any release of `coe`."""
    import os
    from pathlib import Path

    class Folder:
        def __init__(self, path: str) -> None:
            self._path = Path(path).expanduser()
            self._lock: Any = None

        def try_lock(self, holder: str) -> str:
            from filelock import FileLock, Timeout

            self._create()
            self._lock = FileLock(self._path / ".lock", mode=0o600)
            try:
                self._lock.acquire(blocking=False)
            except Timeout:
                return self.read(".holder", 0).decode() or "another command"

            self.delete([".stop"])
            self.write(".holder", holder.encode(), 0, is_last=True)
            return ""

        def request_stop(self, requester: str) -> None:
            (self._path / ".stop").touch(0o600)
            (self._path / ".stop").write_text(requester, encoding="utf-8")

        def names(self) -> list[str]:
            return [path.name for path in self._path.glob("[!.]*")]

        def read(self, name: str, offset: int) -> bytes:
            if not (self._path / name).exists():
                return b""
            with (self._path / name).open("rb") as file:
                file.seek(offset)
                return file.read(PART_BYTES)

        def write(self, name: str, part: bytes, offset: int, is_last: bool) -> None:
            partial = self._path / ".partial"
            partial.touch(0o600)
            with partial.open("ab" if offset else "wb") as file:
                file.write(part)
                file.flush()
                os.fsync(file.fileno())
            if is_last:
                partial.replace(self._path / name)

        def delete(self, names: Collection[str]) -> None:
            for name in names:
                (self._path / name).unlink(missing_ok=True)

        def _create(self) -> None:
            for path in reversed([self._path, *self._path.parents]):
                if not path.exists():
                    path.mkdir(0o700, exist_ok=True)

    return Folder


class HeadFolder:
    """The files of one folder. Only the holder of the lock may write. Every method may raise `OSError`.

    Args:
        call: Calls a method of `folder_class`, given its name and arguments.
    """

    def __init__(self, call: Callable[..., Any]) -> None:
        self._call = call

    def try_lock(self, holder: str) -> bool:
        """Take the lock if it is free, and return whether it was."""
        return not self._call("try_lock", holder)

    def lock(
        self, holder: str, notify: Callable[[str], None], *, ends_update: bool = False, timeout_s: float = math.inf
    ) -> None:
        """Take the lock, and name each holder that this has to wait for.

        Args:
            holder: This command.
            notify: Receives the holders.
            ends_update: Whether to ask the holder to end its update; see `stop_requester`.
            timeout_s: The time after which to return without the lock.
        """
        named = ""
        waited_s = 0.0
        while (other := self._call("try_lock", holder)) and waited_s < timeout_s:
            if other != named:
                notify(f"waiting for {other}, which is changing this service")
                named = other
                if ends_update:
                    self._call("request_stop", holder)

            time.sleep(LOCK_POLL_S)
            waited_s += LOCK_POLL_S

    def stop_requester(self) -> str:
        """Return the command that has asked the lock's holder to end its update, or an empty string."""
        with suppress(OSError):
            return str(self._call("read", ".stop", 0).decode())
        return ""

    def names(self) -> set[str]:
        """Return the names of the files."""
        return set(self._call("names"))

    def download(self, name: str, target: IO[bytes]) -> None:
        """Copy a file into an empty stream. A missing file counts as empty."""
        while part := self._call("read", name, target.tell()):
            target.write(part)
            if len(part) < PART_BYTES:
                return

    def upload(self, name: str, source: IO[bytes]) -> None:
        """Replace a file in one step."""
        is_last = False
        while not is_last:
            offset = source.tell()
            part = source.read(PART_BYTES)
            is_last = len(part) < PART_BYTES
            self._call("write", name, part, offset, is_last)

    def delete(self, names: Collection[str]) -> None:
        """Delete some files."""
        self._call("delete", names)


@contextmanager
def head_folder(path: str) -> Iterator[HeadFolder]:
    """Open a folder through an actor. Ray ends the actor, and thereby its lock, even if this process is killed."""
    actor = ray.remote(folder_class()).options(**ON_HEAD).remote(path)

    def call(method: str, *arguments: object) -> Any:
        try:
            return ray.get(getattr(actor, method).remote(*arguments), timeout=CALL_TIMEOUT_S)
        except RayError as error:
            raise OSError(str(error.cause if isinstance(error, RayTaskError) else error)) from None

    try:
        yield HeadFolder(call)
    finally:
        if ray.is_initialized():
            ray.kill(actor)
