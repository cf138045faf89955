"""The embeddings of a project's texts, in `.coe/embeddings/`. They are private like the data, and never deployed."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial

from coe.io.storage.versioned import write_fields
from coe.members.embedding_store import EmbeddingStore, storing_embeddings
from coe.project.folder import ProjectFolder
from coe.project.store_entries import EMBEDDED_DATA, EMBEDDINGS


def embedding_once(project: ProjectFolder, step: str = "") -> AbstractContextManager[EmbeddingStore]:
    """Return a context in which students embed only the texts that the project has not stored.

    A long run of an encoder reports its progress if it has the name of a step.
    """
    return storing_embeddings(project.cache.path(EMBEDDINGS), partial(project.progress, step) if step else None)


def delete_other_embeddings(project: ProjectFolder, texts: Sequence[str]) -> None:
    """Delete the embeddings of all texts but these, so that none outlives its row. Unchanged texts skip this."""
    cache = project.cache
    data_file = "" if project.file.data is None else project.file.data.file

    def delete() -> None:
        if cache.path(EMBEDDINGS).exists():
            cache.prepare_write(EMBEDDINGS)

        EmbeddingStore(cache.path(EMBEDDINGS)).delete_all_but(texts)
        with suppress(OSError):  # a read-only folder
            cache.make_folder()
            write_fields(cache.path(EMBEDDED_DATA), {"file": data_file})  # the rest expires with that file

    cache.get_result("embedded-texts", None, ascii((data_file, texts)), delete)
