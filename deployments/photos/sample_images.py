"""One photo for each of ImageNet's 1,000 classes, from github.com/EliSchwartz/imagenet-sample-images.

The repository has no license, so the photos are downloaded and must not be redistributed.
"""

from __future__ import annotations

import hashlib
import io
import random
import zipfile
from collections.abc import Mapping
from pathlib import Path

import httpx

from coe.errors import InvalidInput, Problem, Unavailable

URL = "https://github.com/EliSchwartz/imagenet-sample-images/archive/bc69043e2862758a1906c6a24a792bb28c6bb2ff.zip"
SHA256 = "a229e291708b24a9e95b188c7867d460f219df62a1dffe90bc9cd151a2117177"
"""The checksum of all photos in the order of their names. That of the archive depends on GitHub's compression."""
REMEDY = "use a folder of JPEG files instead: make demo-images PHOTOS=FOLDER"


def download(folder: Path, url: str = URL) -> None:
    """Write the photos into a folder, unless it already has them.

    Raises:
        Unavailable: The download fails, or the photos do not have their checksum. Nothing is written then.
    """
    if _checksum({path.name: path.read_bytes() for path in folder.glob("*") if _is_jpeg(path)}) == SHA256:
        return

    try:
        response = httpx.get(url, follow_redirects=True, timeout=60).raise_for_status()
        with zipfile.ZipFile(io.BytesIO(response.content)) as archive:
            photos = {Path(name).name: archive.read(name) for name in archive.namelist() if _is_jpeg(Path(name))}
    except (httpx.HTTPError, zipfile.BadZipFile) as error:
        reason = str(error).partition("\n")[0] or type(error).__name__
        raise Unavailable(f"cannot download {url} ({reason}); {REMEDY}") from error

    if _checksum(photos) != SHA256:
        raise Unavailable(f"the photos in {url} do not have the SHA-256 {SHA256}; {REMEDY}")

    folder.mkdir(parents=True, exist_ok=True)
    for name, content in photos.items():
        (folder / name).write_bytes(content)


def choose(folder: Path, min_count: int, max_count: int) -> list[Path]:
    """Return a repeatable random sample of the JPEG files in a folder and its subfolders.

    Copies count as one file, so that no photo is both certified on and served as new.

    Raises:
        InvalidInput: There are fewer than `min_count` files.
    """
    paths = sorted(path for path in folder.rglob("*") if _is_jpeg(path) and path.is_file())
    random.Random(0).shuffle(paths)

    distinct: dict[bytes, Path] = {}
    for path in paths:
        if len(distinct) < max_count:
            distinct.setdefault(hashlib.sha256(path.read_bytes()).digest(), path)

    if len(distinct) < min_count:
        raise InvalidInput(Problem(str(folder), f"must contain {min_count} different JPEG files", str(len(distinct))))
    return list(distinct.values())


def _is_jpeg(path: Path) -> bool:
    return path.suffix.lower() in (".jpg", ".jpeg") and not path.name.startswith(".")


def _checksum(photos: Mapping[str, bytes]) -> str:
    return hashlib.sha256(b"".join(photos[name] for name in sorted(photos))).hexdigest()
