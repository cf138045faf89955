"""The copy of routers' ledgers from the machines of a Ray cluster to a folder here."""

from __future__ import annotations

import os
import time
from pathlib import Path

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.io.storage.files import write_atomically
from coe.ledger.unwritten import UNWRITTEN
from coe.serving.cluster.input_samples import delete_expired_samples
from coe.serving.cluster.nodes import living

PART_BYTES = 32 * 2**20
"""Bytes that are fetched over the network at once."""
MAX_LINES_BYTES = 256 * 2**20
"""The most new lines that are fetched from a machine where the sums would do."""
REPLACED = (".sums", ".plan.json")
"""Endings of files that change as a whole; lines are appended."""


def fetch_ledger(folder: str, node_type: str | None, target: Path, every_line: bool = True) -> None:
    """Copy what is new in the routers' folders, and delete their expired inputs. Needs a connection to the cluster.

    node_type: that of the routers; None where it is not known. every_line: False where hourly sums are enough, so that many
    lines stay on their machine.
    """

    def news(known: dict[str, tuple[int, int]]) -> dict[str, tuple[bytes, int]]:
        """Name -> new content and its time, up to `PART_BYTES`. Ray sends a local function along, whatever `coe` a node has."""
        paths = sorted(Path(folder).expanduser().glob("[!.]*"))
        markers = [path.name for path in paths if path.suffix == UNWRITTEN]  # only their names matter, which change
        files = {path: path.stat() for path in paths if path.suffix != UNWRITTEN}
        changed = (path for path, facts in files.items() if known.get(path.name) != (facts.st_size, facts.st_mtime_ns))
        offsets = {path: 0 for path in changed if path.name.endswith(REPLACED)}
        lines = {path: known.get(path.name, (0, 0))[0] for path in files if ".jsonl" in path.name}
        if not every_line and sum(files[path].st_size - size for path, size in lines.items()) > MAX_LINES_BYTES:
            summed = tuple({path.name.rpartition("_")[0] for path in files if path.suffix == ".sums"})
            lines = {path: size for path, size in lines.items() if not path.name.startswith(summed)}
        found = dict.fromkeys(markers, (b"", 0))
        left = PART_BYTES
        for path, offset in (offsets | lines).items():
            if left > 0 and offset < files[path].st_size:
                with path.open("rb") as file:
                    file.seek(offset)
                    found[path.name] = file.read(left if path in lines else -1), files[path].st_mtime_ns
                left -= len(found[path.name][0])
        return found

    target.mkdir(parents=True, exist_ok=True)
    for node in living(ray.nodes()):
        # Only a label rules a node out: a router may run beside models on a GPU node, or on a head of any type.
        # The type of a pod begins with its label.
        if node_type and not node_type.startswith(node.node_type) and not node.is_head:
            continue

        delete_expired_samples(folder, node.id, time.time())
        there = NodeAffinitySchedulingStrategy(node.id, soft=False)
        ask, size = ray.remote(news).options(num_cpus=0, scheduling_strategy=there), PART_BYTES
        while size >= PART_BYTES:
            found = ray.get(ask.remote({p.name: (p.stat().st_size, p.stat().st_mtime_ns) for p in target.iterdir()}))
            size = sum(len(content) for content, _ in found.values())
            for name, (content, changed_ns) in found.items():
                _keep(target / name, content, changed_ns)


def _keep(path: Path, content: bytes, changed_ns: int) -> None:
    if path.name.endswith(REPLACED):
        write_atomically(path, lambda file: file.write(content))
        os.utime(path, ns=(changed_ns, changed_ns))
    else:
        with path.open("ab") as file:
            file.write(content)
