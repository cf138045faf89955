"""The versions of a file that a Git checkout is likely to return to.

Git only reads its own objects here. It fetches nothing, and runs none of a repository's filters.
"""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

MAX_COMMITS = 50
TIMEOUT_S = 30.0

_LOG = ("log", "--no-patch", "--no-textconv", "--no-ext-diff", "--no-show-signature", "--no-follow")
_OFFLINE = {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": ""}
_SET_BY_HOOKS = ("GIT_DIR", "GIT_WORK_TREE")


@dataclass(frozen=True)
class GitVersions:
    """The contents of a file in a repository. A version that does not exist is empty.

    Attributes:
        committed: That of the checked-out commit.
        on_default_branch: That of the default branch, unless it is checked out.
        later: Those of later commits that the checkout lacks, by their hashes. They include stashes, other branches
            and commits that were reset.
    """

    committed: bytes = b""
    on_default_branch: bytes = b""
    later: dict[str, bytes] = field(default_factory=dict)


def read_versions(path: Path, topic: str) -> GitVersions:
    """Return a file's versions. There are none outside a repository, or if Git cannot read it.

    Args:
        path: The file.
        topic: A regular expression. Commits are later if they follow the checkout's last change to a matching line.
    """
    path = path.resolve()
    folder = path.parent
    if not any((parent / ".git").exists() for parent in path.parents):
        return GitVersions()

    def content_at(revision: str) -> bytes:
        return _run_git(folder, "cat-file", "blob", f"{revision}:./{path.name}")

    changed_s = _ask_git(folder, *_LOG, "-1", "--format=%ct", f"-G{topic}", "HEAD", "--", path.name) or "0"
    unseen = ("--all", "--reflog", "--full-history", f"--max-age={changed_s}", "^HEAD")
    commits = _ask_git(folder, *_LOG, f"-{MAX_COMMITS}", "--format=%h", *unseen, "--", path.name).split()
    branch = _default_branch_unless_checked_out(folder)

    return GitVersions(
        committed=content_at("HEAD"),
        on_default_branch=content_at(branch) if branch else b"",
        later={commit: content_at(commit) for commit in commits},
    )


def _default_branch_unless_checked_out(folder: Path) -> str:
    def commit_of(revision: str) -> str:
        return _ask_git(folder, "rev-parse", "--verify", "--quiet", revision)

    upstream = _ask_git(folder, "symbolic-ref", "--short", "refs/remotes/origin/HEAD").removeprefix("origin/")
    for name in filter(None, (upstream, "main", "master")):
        if tip := commit_of(f"refs/heads/{name}"):
            # A CI job checks out the remote branch, and leaves the local one behind.
            is_checked_out = commit_of("HEAD") in (tip, commit_of(f"refs/remotes/origin/{name}"))
            return "" if is_checked_out else tip
    return ""


def _ask_git(folder: Path, *arguments: str) -> str:
    return _run_git(folder, *arguments).decode(errors="replace").strip()


def _run_git(folder: Path, *arguments: str) -> bytes:
    environment = {name: value for name, value in os.environ.items() if name not in _SET_BY_HOOKS} | _OFFLINE
    try:
        result = subprocess.run(
            ["git", *arguments], cwd=folder, env=environment, capture_output=True, timeout=TIMEOUT_S, check=True
        )
    except OSError, subprocess.SubprocessError:
        return b""
    return result.stdout
