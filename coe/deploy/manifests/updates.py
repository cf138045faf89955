"""Finds the changes that `ray up --no-restart` cannot apply to a running cluster.

Ray's autoscaler rereads the node limits, but sets up workers from the file that it started with, and never updates a
running worker. If the head's instance settings change, `ray up` replaces the head node, and the ledger with it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from coe.deploy.image import PROGRAM
from coe.serving.cluster.needed_files import REQUIREMENTS
from coe.utils.release import code_digest, release_id


def restart_notes(folder: Path, texts: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning if a cluster that was launched from `folder` cannot be updated to the new files in `texts`."""
    for name in texts.keys() & {"aws.yaml", "gcp.yaml"}:
        try:
            changes = list(_changes(folder, texts, name))
        except OSError, ValueError, LookupError, TypeError, yaml.YAMLError:  # there are no usable earlier files
            continue

        if changes:
            yield (
                f"{name}: a running cluster cannot be updated, because {' and '.join(changes)} changed; "
                "shut it down as the file's header describes, then start it again"
            )


def _changes(folder: Path, texts: Mapping[str, str], launcher_name: str) -> Iterator[str]:
    old_types = _node_types((folder / launcher_name).read_text(encoding="utf-8"))
    if any(old_types.get(name) != settings for name, settings in _node_types(texts[launcher_name]).items()):
        yield "the node types"

    if REQUIREMENTS not in texts:
        return

    # The first line names the plan.
    old_packages = (folder / REQUIREMENTS).read_text(encoding="utf-8").splitlines()[1:]
    if not set(texts[REQUIREMENTS].splitlines()[1:]) <= set(old_packages):
        yield "the packages"
    if not release_id().endswith(code_digest(folder / PROGRAM)):
        yield "the release of coe"


def _node_types(launcher_text: str) -> dict[str, Any]:
    """Return the settings that are fixed when a node is launched, by node type."""
    settings = {}
    for name, node_type in yaml.safe_load(launcher_text)["available_node_types"].items():
        instance = dict(node_type["node_config"], serviceAccounts=None)  # gcp-access.sh fills these in
        settings[name] = (instance, node_type["resources"], node_type["labels"])
    return settings
