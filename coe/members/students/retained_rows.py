"""What a student's file retains of its training rows, beyond weights and digests (`coe.members.cell_digests`)."""

from __future__ import annotations

import json
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from coe.members import pickles
from coe.members.cell_digests import is_digest
from coe.members.pickle_contents import json_nodes, skops_texts
from coe.members.runners.overlap_runner import MODEL as OVERLAP_FILE
from coe.members.students import mlp, new_trees
from coe.members.students.first_trees import FirstTrees
from coe.types.pool import STUDENTS


class RetainedRows(NamedTuple):
    """A description without any cell, and the way to a student that retains nothing."""

    description: str
    remedy: str


def retained_rows(folder: Path, path: Path) -> RetainedRows | None:
    """Return what a file retains, if it is a student's. `path` is relative to the project's folder."""
    # The first trees of a model have only what the model itself has.
    if path.parts[0] != STUDENTS or path.parent.name == FirstTrees.name:
        return None

    with suppress(ValueError, KeyError, zipfile.BadZipFile):  # a damaged file is reported when it is loaded
        if path.suffix == ".npz" and _has_examples(folder / path):
            remedy = "list recipes without a kernel head under `students` in coe.yaml, such as `students: [ngrams]`"
            return RetainedRows("the embeddings of training texts, from which these can be partly recovered", remedy)

        if not all(map(is_digest, _stored_texts(folder / path))):
            remedy = f"delete {path.parent.as_posix()}/ and repeat the command, which trains the student without them"
            return RetainedRows("texts from its training rows", remedy)
    return None


def _has_examples(head: Path) -> bool:
    with zipfile.ZipFile(head) as archive:
        return "examples.npy" in archive.namelist()


def _stored_texts(path: Path) -> Iterator[str]:
    """Yield a student's categories or words. They are cells if an earlier version has trained it."""
    if path.name == OVERLAP_FILE:
        yield from json.loads(path.read_bytes())["word_weights"]
    elif path.name == new_trees.FILE:
        columns = json.loads(path.read_bytes().rpartition(b"pandas_categorical:")[2]) or ()
        yield from (category for column in columns for category in column if isinstance(category, str))
    elif path.name == mlp.FILE:
        for node in json_nodes(json.loads(pickles.plain_bytes(path))):
            yield from skops_texts(node.get("categories_"))
