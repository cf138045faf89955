"""Who may read what is kept about a project: its prompts, answers, costs and keys are for their owner alone.

That holds for everything in a folder `.coe`, for ledgers, and for files of tokens. Access that came from the umask is taken away.
Access that somebody gave to a group on purpose stays: a folder that hands its group on and is closed to others (`chmod 2750`)
shares what is written into it.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from pathlib import Path

PRIVATE = ".coe"
"""The folder whose content is private, in a project and in the home folder of a router's machine."""
_OTHERS, _NOT_THE_OWNER = 0o007, 0o077


def is_private(path: Path) -> bool:
    """True for a path in a folder `.coe`."""
    return PRIVATE in path.absolute().parent.parts


def are_public(paths: Iterable[Path]) -> bool:
    """Return whether every user of this machine may read these files, and enter all folders above them."""
    files = {path.resolve() for path in paths}
    folders = {folder for file in files for folder in file.parents}

    # The bits for others do not apply to members of the file's group.
    return _all_have(files, stat.S_IRGRP | stat.S_IROTH) and _all_have(folders, stat.S_IXGRP | stat.S_IXOTH)


def _all_have(paths: Iterable[Path], bits: int) -> bool:
    return all(path.stat().st_mode & bits == bits for path in paths)


def private_folder(folder: Path) -> Path:
    """The folder, made for its owner alone where it is missing, with its parents. A `.coe` that it is in, or is, gets closed."""
    for path in (folder.absolute(), *folder.absolute().parents):
        if path.name == PRIVATE and path.is_dir():
            _close(path)
    missing = [path for path in (folder, *folder.parents) if not path.exists()]
    for path in reversed(missing):
        path.mkdir(0o700 | (path.parent.stat().st_mode & 0o050 if is_shared(path.parent) else 0), exist_ok=True)
    folder.mkdir(exist_ok=True)  # raises where it is a file
    return folder


def is_shared(folder: Path) -> bool:
    """True for a folder that somebody opened to a group on purpose."""
    mode = folder.stat().st_mode
    return bool(mode & stat.S_ISGID) and not mode & _OTHERS


def private_mode(folder: Path) -> int:
    """The mode of a new private file in a folder: its group may read the file where it may list a shared folder."""
    return 0o600 | (folder.stat().st_mode & stat.S_IRGRP if is_shared(folder) else 0)


def take_over(file: int, path: Path, *, is_secret: bool) -> None:
    """Give an open new file the owner and the access of the file at `path`, which it will replace.

    is_secret: it is private wherever it lies.
    """
    before = path.stat() if path.exists() else None
    is_secret = is_secret or is_private(path)
    if before is None:
        os.fchmod(file, private_mode(path.parent) if is_secret else 0o666 & ~_umask())
        return
    mode = stat.S_IMODE(before.st_mode) | stat.S_IRUSR | stat.S_IWUSR
    if is_secret and mode & _OTHERS:
        mode &= ~_NOT_THE_OWNER
    try:
        os.fchown(file, before.st_uid, before.st_gid)
    except OSError:  # not ours to give: the group of the new file may be another one
        if is_secret:
            mode &= ~_NOT_THE_OWNER
    os.fchmod(file, mode)


def close_file(path: Path) -> None:
    """Take from everybody but its owner what they may do with a file.

    A link, and a file that has a second name elsewhere, stay as they are: they are the project's own.
    """
    facts = path.lstat()
    if stat.S_ISREG(facts.st_mode) and facts.st_nlink == 1:
        path.chmod(stat.S_IMODE(facts.st_mode) & ~_NOT_THE_OWNER)


def _close(folder: Path) -> None:
    """Close a folder and what is in it, unless it is closed or shared already."""
    if not folder.stat().st_mode & _NOT_THE_OWNER or is_shared(folder):
        return
    for place, _, names in os.walk(folder, topdown=False):
        for name in names:
            with contextlib.suppress(OSError):  # gone meanwhile, another's, or on a disk that cannot be written
                close_file(Path(place, name))
        with contextlib.suppress(OSError):
            os.chmod(place, stat.S_IMODE(os.stat(place).st_mode) & ~_NOT_THE_OWNER)


def _umask() -> int:
    current = os.umask(0)
    os.umask(current)
    return current
