"""Weights behind a URI: downloaded once to this machine, and cached.

    https://…    s3://… and gs://…, as Ray reads them (extra `remote`)    hf://owner/model[@revision]/file    file:///shared/…

A URI must always mean the same content: give a changed model a new name. Every node compares its download with the hash in the
plan (`coe.members.code.check_unchanged`), so that a file that was replaced is refused and never served.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
from pathlib import Path
from typing import IO, Any
from urllib.parse import unquote, urlparse

from filelock import BaseFileLock, FileLock

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.storage.user_folders import cache_path
from coe.io.web.hub_files import download_hub_file

SCHEMES = ("file", "http", "https", "s3", "gs", "hf")
_URI = re.compile(r"([a-z][a-z0-9+.-]*)://", re.IGNORECASE)
_HUB = re.compile(r"hf://(?P<repo>[^/@]+/[^/@]+)(?:@(?P<revision>[^/]+))?/(?P<file>.+)")
_TIMEOUT_S = 30.0


def is_uri(name: str) -> bool:
    """True for a URI, False for a path."""
    return _URI.match(name) is not None


def check_scheme(uri: str, where: str) -> None:
    """Raise `InvalidInput` for a URI with an unsupported scheme."""
    if uri.partition("://")[0].lower() not in SCHEMES:
        known = ", ".join(f"{name}://" for name in SCHEMES)
        raise InvalidInput(Problem(where, "has an unsupported URI scheme", uri, f"supported: {known}"))


def resolved(path: str, base_dir: Path) -> Path:
    """The local path of a file that a pool names: relative to the pool file, or fetched from its URI."""
    return fetched(path) if is_uri(path) else base_dir / Path(path).expanduser()


def fetched(uri: str) -> Path:
    """The local copy of the file behind a URI, downloaded if there is none yet.

    Raises `InvalidInput` for a file that does not exist, and `Unavailable` where a package is missing or the server fails.
    """
    check_scheme(uri, "weights")
    scheme = uri.partition("://")[0].lower()
    if scheme == "file":
        return Path(unquote(urlparse(uri).path))
    if scheme == "hf":
        return _from_hub(uri)
    place = _place(uri)
    with locked(place):
        if not place.exists():
            _download(uri, place)
    return place


def forget(uri: str) -> bool:
    """Remove this machine's copy, so that the next use downloads it again; False where there was none."""
    place = _place(uri)
    was_there = place.exists()
    place.unlink(missing_ok=True)
    return was_there


def _place(uri: str) -> Path:
    """The path for the copy of a URI: in a folder of its own, with the original name, since its ending tells the kind of file."""
    name = Path(unquote(urlparse(uri).path)).name or "weights"
    return cache_path("weights") / hashlib.sha256(uri.encode()).hexdigest()[:20] / name


def locked(place: Path) -> BaseFileLock:
    """Return the lock of a cached file, so that replicas that start together need one download."""
    return FileLock(place.parent / ".lock")


def _download(uri: str, place: Path) -> None:
    import httpx  # a slow import

    handle, temporary = tempfile.mkstemp(dir=place.parent)
    try:
        with os.fdopen(handle, "wb") as file:
            if uri.lower().startswith("http"):
                _copy_from_web(uri, file)
            else:
                with opened(uri, "rb") as source:
                    shutil.copyfileobj(source, file)
        os.replace(temporary, place)
    except (httpx.HTTPError, OSError, ValueError) as error:  # smart_open raises the last two
        raise Unavailable(f"{uri} cannot be fetched: {error or type(error).__name__}") from None
    finally:
        Path(temporary).unlink(missing_ok=True)


def _copy_from_web(uri: str, file: IO[bytes]) -> None:
    import httpx

    from coe.io.web.httpx_transport import OutgoingTransport

    client = httpx.Client(transport=OutgoingTransport(), follow_redirects=True, timeout=_TIMEOUT_S)
    with client, client.stream("GET", uri) as response:
        if response.status_code in (404, 410):
            raise InvalidInput(Problem(uri, "does not exist", f"HTTP {response.status_code}"))
        response.raise_for_status()
        for part in response.iter_bytes():
            file.write(part)


def opened(uri: str, mode: str) -> Any:
    """A file in a bucket, opened with the library that Ray uses for code."""
    try:
        from smart_open import open as smart_open
    except ImportError:
        raise Unavailable(
            f"{uri}: needs smart_open, locally and on every node: pip install 'smart-open[s3,gcs]'"
        ) from None
    return smart_open(uri, mode)


def _from_hub(uri: str) -> Path:
    """A file of the Hugging Face hub, in that library's own cache."""
    found = _HUB.fullmatch(uri)
    if found is None:
        raise InvalidInput(Problem("weights", "must be hf://owner/model/file", uri))
    try:
        return download_hub_file(found["repo"], found["file"], found["revision"])
    except ImportError:
        raise Unavailable(f"{uri}: needs huggingface_hub: pip install huggingface_hub") from None
    except Exception as error:  # errors of the library, of its HTTP client, of the disk
        raise Unavailable(f"{uri} cannot be fetched: {str(error).splitlines()[0]}") from None
