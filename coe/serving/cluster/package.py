"""The code and weights of a project as one package that Ray's `runtime_env` brings to every node."""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
import zipfile
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path

from coe.errors import InvalidInput, Problem, Unavailable
from coe.io.storage import files, permissions
from coe.members.checks import self_check
from coe.members.remote import opened
from coe.serving.cluster import capabilities, private_api
from coe.serving.cluster.contents import Contents, files_below
from coe.serving.cluster.ignore_file import IGNORE

MAX_BYTES = 500 * 2**20
"""Ray keeps packages in the memory of the head node, and accepts none that are larger."""
IN_IMAGE = "local://"
"""The prefix of a place that is a folder on every node already."""
MARKER = ".written-by-coe"
"""The file that marks a folder as generated. Its first line names the plan."""
NOT_CONTENT = (MARKER, "__pycache__")
"""Files that change while the models stay the same."""
USE_BUCKET = "use a bucket or a shared folder: `service: {code: s3://bucket/coe}`"
_SHOWN = 3


def stage(project: Path, target: Path, found: Contents, *, most_bytes: int | None = MAX_BYTES) -> Path:
    """Fill the folder `target` with the files that travel, and return it. Files are linked if possible, else copied.

    Raises `InvalidInput` for a project above `most_bytes`, naming its largest files.
    """
    sizes = {path: (project / path).stat().st_size for path in found.travelling}
    if most_bytes is not None and sum(sizes.values()) > most_bytes:
        largest = sorted(sizes, key=sizes.__getitem__, reverse=True)[:_SHOWN]
        named = ", ".join(f"{path} ({sizes[path] / 2**20:.0f} MiB)" for path in largest)
        rule = f"must be at most {most_bytes / 2**20:.0f} MiB to be uploaded through Ray"
        remedy = (
            f"list files that the models do not need in {IGNORE}, or set a bucket or shared folder that every node can read: "
            "`service: {code: s3://bucket/coe}`"
        )
        raise InvalidInput(Problem(str(project), rule, named, remedy))
    shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True)
    for path in sizes:
        place = target / path
        place.parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link((project / path).resolve(), place)  # a link itself would lead nowhere on another machine
        except OSError:
            shutil.copy(project / path, place)
    return target


def add_files(package: Path, texts: Mapping[str, str], *, is_private: bool = False) -> None:
    """Write generated files, given by their relative paths, into a staged package.

    Private files are readable only by their owner. Copies, archives and Ray's unpacked packages keep that mode.
    """
    for name, text in texts.items():
        path = package / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)  # a staged file is a hard link to the user's
        path.touch(0o600 if is_private else 0o666)
        path.write_text(text, encoding="utf-8")


def left_out(project: Path, names: Iterable[str], without: Collection[Path] = ()) -> list[str]:
    """Those of the names, relative to the project, that are no file or folder which could travel."""
    there = {path.relative_to(project) for path in files_below(project, {path.resolve() for path in without})}
    there |= {folder for path in there for folder in path.parents}
    return [name for name in names if Path(os.path.normpath(name)) not in there]


def check_place(place: str) -> None:
    """Raise `InvalidInput` for a `service.code` that the installed Ray cannot read."""
    if place.startswith(IN_IMAGE):
        capabilities.NODE_FOLDERS.require("coe.yaml: service.code", place, USE_BUCKET)


def is_too_large(package: Path) -> bool:
    """Return whether Ray would refuse to upload a folder."""
    return sum(path.stat().st_size for path in package.rglob("*")) > MAX_BYTES


def publish(package: Path, place: str) -> str:
    """Put a folder as a zip file into a place that every node reads, and return its URI for `runtime_env`. A place in the image
    (`local://`) is returned as it is.

    The file is named for its content, so the same code is written once, and a URI always means the same code.
    """
    check_place(place)
    if place.startswith(IN_IMAGE):
        return place
    paths = sorted(path for path in package.rglob("*") if path.is_file())
    content = hashlib.sha256()
    for path in paths:
        content.update(f"{path.relative_to(package).as_posix()}\0{path.stat().st_size}\0".encode())
        with path.open("rb") as file:
            content.update(hashlib.file_digest(file, "sha256").digest())
    name = f"coe-{content.hexdigest()[:32]}.zip"
    if not place.startswith("/"):
        _upload(package, paths, f"{place}/{name}")
        return f"{place}/{name}"
    folder = Path(place)
    if not (folder / name).exists():
        permissions.private_folder(folder) if permissions.is_private(folder) else folder.mkdir(
            parents=True, exist_ok=True
        )
        files.write_atomically(folder / name, lambda file: _zip(package, paths, file))
    return (folder / name).as_uri()


def upload(package: Path, without: Collection[str] = ()) -> str:
    """Give a folder to the connected cluster, except for some relative paths, and return its URI for `runtime_env`."""
    excludes = [*NOT_CONTENT, *(f"/{path}" for path in without)]
    if not capabilities.uses_private_apis():
        from coe.serving.cluster.connection import upload_as_driver  # imports Ray

        return upload_as_driver(package, excludes)

    uri = str(private_api.get_uri_for_directory(str(package), include_gitignore=False, excludes=excludes))
    with tempfile.TemporaryDirectory() as place:
        private_api.upload_package_if_needed(uri, place, str(package), include_gitignore=False, excludes=excludes)
    return uri


def upload_readable(package: Path, notify: Callable[[str], None]) -> str:
    """Upload a folder that another user may have written, without the self-check's rows if they are private."""
    folder = package / self_check.FOLDER
    unreadable = [path for path in folder.rglob("*") if not os.access(path, os.R_OK)]
    if unreadable:
        notify(
            f"self-check: skipped, because the rows in {folder} are private to another user; to check with synthetic "
            f"inputs, list the data in {IGNORE} and write the folder again"
        )
    return upload(package, without=[path.relative_to(package).as_posix() for path in unreadable])


def _upload(package: Path, paths: list[Path], uri: str) -> None:
    try:
        with opened(uri, "rb") as there:
            there.read(1)
        return
    except Unavailable:
        raise
    except Exception:  # not there yet: each kind of bucket raises an error of its own
        pass
    try:
        with opened(uri, "wb") as file:
            _zip(package, paths, file)
    except Exception as error:
        raise Unavailable(f"the project's code cannot be written to {uri}: {type(error).__name__}: {error}") from None


def _zip(package: Path, paths: list[Path], file: object) -> None:
    """Zip all files under one top folder, which Ray removes again when it unpacks them."""
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:  # type: ignore[call-overload]
        for path in paths:
            archive.write(path, f"project/{path.relative_to(package).as_posix()}")
