"""`.coeignore` excludes the files that Git would ignore."""

import os
import random
import subprocess
from pathlib import Path

import pytest

from coe.errors import InvalidInput
from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile

FILES = [
    f"{folder}{name}"
    for folder in ("", "notes/", "notes/old/", "model/", "model/notes/")
    for name in ("private.txt", "vocab.txt", "x.md", "a b.txt")
]
PATTERNS = [
    *("private.txt", "/vocab.txt", "**/private.txt", "notes/**/x.md", "*.txt", "notes/*.txt", "a b.txt", "[pv]*.txt"),
    *("notes", "notes/", "/notes", "notes/*", "old/", "model/notes", "x.md/", "?.md", "*/vocab.txt", "# x.md"),
]


def write_files(folder, patterns, encoding="utf-8"):
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    (folder / IGNORE).write_text(patterns, encoding=encoding)


def git(folder, *arguments):
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    return subprocess.run(["git", *arguments], cwd=folder, env=environment, capture_output=True, text=True, check=True)


def test_random_patterns_exclude_the_same_files_as_in_git(tmp_path):
    write_files(tmp_path, "")
    git(tmp_path, "init")
    rng = random.Random(0)

    for _ in range(150):
        lines = [rng.choice(["", "", "!"]) + pattern for pattern in rng.sample(PATTERNS, rng.randint(1, 4))]
        (tmp_path / IGNORE).write_text("\n".join(lines))

        kept_by_git = git(tmp_path, "ls-files", "--others", f"--exclude-per-directory={IGNORE}").stdout.splitlines()
        ignore_file = IgnoreFile(tmp_path)
        kept = {name for name in FILES if ignore_file.includes(Path(name)) is not False}

        assert kept == set(kept_by_git) - {IGNORE}, lines


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_saved_on_windows_are_read(tmp_path, encoding):
    write_files(tmp_path, "private.txt\r\nx.md\r\n", encoding)

    ignore_file = IgnoreFile(tmp_path)

    assert [ignore_file.includes(Path(name)) for name in ("private.txt", "x.md", "vocab.txt")] == [False, False, None]


def test_an_invalid_pattern_is_refused_with_its_line(tmp_path):
    write_files(tmp_path, "x.md\nnotes\\\n")

    with pytest.raises(InvalidInput, match=r"\.coeignore: line 2"):
        IgnoreFile(tmp_path)
