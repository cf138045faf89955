"""The warning that a plan's models are too large to reach a cluster through Ray."""

from __future__ import annotations

from collections.abc import Iterator

from coe.members.code import source_files
from coe.project.folder import ProjectFolder
from coe.serving.cluster.package import MAX_BYTES, USE_BUCKET
from coe.types import Plan
from coe.types.notes import Note


def upload_notes(project: ProjectFolder, plan: Plan) -> Iterator[Note]:
    """Yield the warning if the models' files in the project's folder exceed the limit."""
    if project.file.service.code is not None:
        return

    folder = project.folder.absolute()
    paths = {path.absolute() for name in plan.cascade.members for path in source_files(plan.pool.member(name), folder)}
    total_bytes = sum(path.stat().st_size for path in paths if path.is_relative_to(folder))

    if total_bytes > MAX_BYTES:
        yield Note(
            "upload_too_large",
            f"The models' files have {total_bytes / 2**20:,.0f} MiB, but Ray uploads at most {MAX_BYTES / 2**20:.0f} "
            f"MiB to a cluster. To deploy there, {USE_BUCKET}.",
        )
