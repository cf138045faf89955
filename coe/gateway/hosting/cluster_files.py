"""The cluster files of a project with servers, with notes on what its machines need and no file of ours holds."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from coe.deploy.services.cluster_files import refuse_own_folder, write_files
from coe.errors import Command as CoeCommand
from coe.gateway.hosting.plan import served_models, server_plan
from coe.gateway.hosting.serve_config import files_of_servers, serve_file
from coe.gateway.project.config import gateway_config
from coe.members.servers.command import Command
from coe.project.folder import ProjectFolder
from coe.types.billing import DISK_GB
from coe.types.servers import ServerPlan

STATE_THERE = "/var/tmp/coe/gateway"
"""The folder of the gateway's proofs and ledger on the head."""


def write_cluster_files(project: ProjectFolder, folder: Path) -> tuple[str, ...]:
    """Write the files that start the plan's machines, and return notes for the reader."""
    refuse_own_folder(project, folder)
    plan = server_plan(project)

    def config(code: str, tokens: str | None) -> dict[str, Any]:
        return serve_file(project, plan, code=code, folder=STATE_THERE, tokens=tokens)

    named = [files_of_servers(project, plan), project.file.routes]
    return (*write_files(project, plan, named, config, folder), *_cluster_notes(project, plan))


def _cluster_notes(project: ProjectFolder, plan: ServerPlan) -> Iterator[str]:
    """A sentence for each thing that is left to the reader."""
    entries = served_models(project).values()
    programs = sorted({Command.read(entry.serve).words[0] if entry.serve else "ray[llm]" for entry in entries})
    yield f"the nodes need {', '.join(programs)}: list the packages in the project's requirements.txt"
    yield f"weights are downloaded to {DISK_GB} GB disks; for a gated model, set HF_TOKEN before Ray starts"
    if keys := sorted({model.key for model in gateway_config(project).models.values() if model.key}):
        yield f"the files contain no API keys: set {', '.join(keys)} on the head node before Ray starts"
    yield f"routing evidence and the ledger are stored in {STATE_THERE} on the head node: mount a persistent disk there"
    if guessed := [each.deployment for each in plan.placements if each.origin in ("estimated", "unknown")]:
        yield (
            f"the throughput of {', '.join(guessed)} is not measured: start one node of each type first, and run "
            f"{CoeCommand('plan', '--measure')}"
        )
