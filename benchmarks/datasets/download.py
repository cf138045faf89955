"""Downloads of pinned files into a cache, where each file is named by its checksum."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import httpx

from benchmarks.datasets.dataset import Downloads, PinnedFile, Repository
from coe.errors import Unavailable

GITHUB = "https://raw.githubusercontent.com"
CONNECTIONS = 4
TIMEOUT_S = 60.0
RETRY_DELAYS_S = (1.0, 5.0, 20.0)
RETRIED_STATUSES = (429, 500, 502, 503, 504)


def missing_files(files: Sequence[PinnedFile], cache: Path) -> list[PinnedFile]:
    """Return the files that the cache lacks or holds damaged. Files with the same content count once."""
    distinct = {file.sha256: file for file in files}
    return [file for file in distinct.values() if not _is_cached(file, cache)]


def download(files: Sequence[PinnedFile], cache: Path, base_url: str = GITHUB) -> Downloads:
    """Download the files that the cache lacks, and return the local copies of all of them.

    Args:
        files: The files to provide.
        cache: The directory for the downloads. It keeps the complete files after an error or an interruption.
        base_url: A server that has each file at `BASE_URL/OWNER/NAME/COMMIT/PATH`.

    Raises:
        Unavailable: A file cannot be downloaded, or does not have its checksum.
    """
    cache.mkdir(parents=True, exist_ok=True)
    with httpx.Client(follow_redirects=True, timeout=TIMEOUT_S) as client, ThreadPoolExecutor(CONNECTIONS) as pool:
        # The first error cancels the downloads that have not started.
        list(pool.map(lambda file: _download_file(client, file, cache, base_url), missing_files(files, cache)))

    downloads: dict[Repository, dict[str, Path]] = {}
    for file in files:
        downloads.setdefault(file.repository, {})[file.path] = cache / file.sha256
    return downloads


def _is_cached(file: PinnedFile, cache: Path) -> bool:
    path = cache / file.sha256
    return path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest() == file.sha256


def _download_file(client: httpx.Client, file: PinnedFile, cache: Path, base_url: str) -> None:
    url = f"{base_url.rstrip('/')}/{file.repository.name}/{file.repository.commit}/{quote(file.path)}"
    try:
        response = _get_with_retries(client, url)
    except (httpx.HTTPError, httpx.InvalidURL) as error:
        reason = str(error) or type(error).__name__
        remedy = "check the network connection and run the command again, or set MIRROR to a server with these files"
        raise Unavailable(f"cannot download {url} ({reason}); {remedy}") from error

    if response.status_code in RETRIED_STATUSES:
        raise Unavailable(f"cannot download {url} (HTTP {response.status_code}); run the command again later")
    if not response.is_success:
        raise Unavailable(f"cannot download {url} (HTTP {response.status_code}); set MIRROR to a server with this file")

    sha256 = hashlib.sha256(response.content).hexdigest()
    if sha256 != file.sha256:
        remedy = "check for a proxy that changes downloads, or set MIRROR to a server with this file"
        raise Unavailable(f"{url} has the SHA-256 {sha256} instead of {file.sha256}; {remedy}")

    (cache / file.sha256).write_bytes(response.content)


def _get_with_retries(client: httpx.Client, url: str) -> httpx.Response:
    """Repeat a request while the server is overloaded or drops the connection. An unreachable server fails at once."""
    for delay_s in RETRY_DELAYS_S:
        try:
            response = client.get(url)
            if response.status_code not in RETRIED_STATUSES:
                return response
        except httpx.ReadError, httpx.ReadTimeout, httpx.RemoteProtocolError:
            pass
        time.sleep(delay_s)
    return client.get(url)
