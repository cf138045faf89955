"""The description of a data set: its sources, its pinned files and its subset."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np

PINS = Path(__file__).with_name("pins")
SUBSETS = Path(__file__).with_name("subsets")


@dataclass(frozen=True)
class Repository:
    """A GitHub repository at one commit.

    Attributes:
        name: The owner and the name, joined by a slash.
        commit: The full hash.
        license: The license of the files that are used.
        credit: What the files are and who made them.
    """

    name: str
    commit: str
    license: str
    credit: str


@dataclass(frozen=True)
class PinnedFile:
    """A file of a repository, with the size and checksum that its download must have."""

    repository: Repository
    path: str
    size_bytes: int
    sha256: str


Files = Mapping[str, Path]
"""The local copies of a repository's pinned files, by their paths in the repository."""
Downloads = Mapping[Repository, Files]


@dataclass(frozen=True)
class DataSet:
    """One folder of the benchmarks' data.

    Attributes:
        name: The name of the folder, and of the file in `pins/`.
        repositories: The sources.
        convert: Writes the folder's files from the downloads into an empty directory.
    """

    name: str
    repositories: tuple[Repository, ...]
    convert: Callable[[Downloads, Path], None]

    def read_pins(self) -> list[PinnedFile]:
        """Return the files to download.

        The list has a line `# REPOSITORY COMMIT` for each source, followed by a line `SHA256 SIZE PATH` for each file.
        """
        by_heading = {f"# {repository.name} {repository.commit}": repository for repository in self.repositories}
        files = []
        for line in (PINS / f"{self.name}.txt").read_text(encoding="utf-8").splitlines():
            if line.startswith("#"):
                repository = by_heading[line]
            else:
                sha256, size_bytes, path = line.split(" ", 2)
                files.append(PinnedFile(repository, path, int(size_bytes), sha256))
        return files

    def credits(self) -> str:
        """Return the sources and their licenses as a Markdown list."""
        return "".join(
            f"- {source.credit}. License: {source.license}. https://github.com/{source.name}/tree/{source.commit}\n"
            for source in self.repositories
        )


def read_subset(name: str) -> list[int]:
    """Return the numbers of the items that the published figures were measured on, in ascending order.

    A file in `subsets/` is a bit mask in hexadecimal. Its first bit stands for item 0.
    """
    mask = bytes.fromhex((SUBSETS / f"{name}.txt").read_text(encoding="ascii"))
    bits = np.unpackbits(np.frombuffer(mask, dtype=np.uint8))
    return [int(number) for number in np.flatnonzero(bits)]
