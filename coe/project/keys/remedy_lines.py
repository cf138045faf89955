"""Lines that messages propose for `coe.yaml`. They keep what the user has written, since they replace a whole key."""

from __future__ import annotations

from pathlib import Path

from coe.errors import Remedy
from coe.io.storage.proposed_keys import DataKeys, LabelFreeGuarantee
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.promise import Promise
from coe.types import BEST
from coe.types.cascades import accuracy_line
from coe.types.variants import is_variant_of


def guarantee_line(file: ProjectFile, *, is_label_free: bool) -> str:
    """Return the guarantee with the user's limit, and the name of a reference model if there are several."""
    limit = f"{100 * _max_loss(file.promise):g}%"
    originals = [
        name for name in file.models if not any(is_variant_of(name, other) for other in file.models.keys() - {name})
    ]
    reference = originals[-1] if file.reference == BEST else file.reference
    if not is_label_free:
        gain = None if file.promise is None else file.promise.accuracy.above
        return accuracy_line(-gain if gain else _max_loss(file.promise), reference)
    return f"differs: at most {limit}" + (f" from {reference}" if len(file.models) > 1 else "")


def with_project_values(remedy: str, project: ProjectFolder) -> Remedy:
    """Complete a remedy of the data readers, which know only their file, with the project's own values."""
    file = project.file

    def complete(part: object) -> object:
        if isinstance(part, DataKeys) and file.data is not None:
            written = file.data.model_dump(mode="json", exclude_unset=True)
            return DataKeys(**written | part.values | {"file": file.data.file})
        if isinstance(part, LabelFreeGuarantee):
            return f"`{guarantee_line(file, is_label_free=True)}`"
        if isinstance(part, Path) and part.is_relative_to(project.folder):
            return part.relative_to(project.folder)
        return part

    return Remedy(remedy).completed(complete)


def _max_loss(promise: Promise | None) -> float:
    if promise is None:
        return 0.01
    return promise.accuracy.within if promise.differs is None else promise.differs.at_most
