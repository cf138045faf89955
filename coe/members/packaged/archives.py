"""A model in a tar archive, such as the ``model.tar.gz`` of a SageMaker training job. Code in it is not run."""

from __future__ import annotations

import hashlib
import shutil
import tarfile
import zlib
from functools import partial
from pathlib import Path, PurePosixPath

from coe.errors import InvalidInput, Problem
from coe.members.packaged.copies import COPIES, make_copy
from coe.members.remote import resolved

ENDINGS = (".tar.gz", ".tgz", ".tar")


def is_archive(name: str) -> bool:
    """True for the name of a tar archive."""
    return name.lower().endswith(ENDINGS)


def unpacked(name: str, folder: Path, where: str) -> Path:
    """The folder in the project that holds an archive's files; copies of its earlier contents are removed."""
    archive = resolved(name, folder)
    top = folder / COPIES / f"archive-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
    with archive.open("rb") as file:
        place = top / hashlib.file_digest(file, "sha256").hexdigest()[:12]
    if not place.is_dir():
        make_copy(place, partial(_extract, archive, where), where)
        for earlier in {path for path in top.iterdir() if not path.name.startswith(".")} - {place}:
            shutil.rmtree(earlier, ignore_errors=True)
    return place


def _extract(archive: Path, where: str, into: Path) -> None:
    """Write the regular files of an archive. Links, devices and paths that leave the folder are refused."""
    try:
        with tarfile.open(archive) as tar:
            free_bytes = shutil.disk_usage(into).free
            for entry in tar:
                path = PurePosixPath(entry.name)
                if path.is_absolute() or ".." in path.parts or not (entry.isfile() or entry.isdir()):
                    rule = "must contain only files and folders, with paths inside the archive"
                    raise InvalidInput(Problem(where, rule, repr(entry.name), "pack it again with `tar -czhf`"))
                if (free_bytes := free_bytes - entry.size) < 0:
                    raise InvalidInput(Problem(where, "is larger than the free disk space", archive.name))
                if (source := tar.extractfile(entry)) is not None:
                    (into / path).parent.mkdir(parents=True, exist_ok=True)
                    with (into / path).open("wb") as target:
                        shutil.copyfileobj(source, target)
    except (tarfile.TarError, EOFError, zlib.error) as error:
        found = str(error).splitlines()[0]
        raise InvalidInput(Problem(where, "cannot be read as a tar archive", found, "copy the file again")) from None
