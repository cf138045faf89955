"""A stand-in for `nvidia-smi`."""

from __future__ import annotations

import os
import shlex


def install_gpus(folder, monkeypatch, gpus, mig_of_first="", jobs_on_first=None, mode="Default", host="5e6f"):
    """Put an `nvidia-smi` on the PATH that lists these GPUs, each given by its name and its memory in MiB.

    `jobs_on_first` has the MiB that each process ID holds on the first GPU. `host` ends each GPU's UUID.
    """
    query = "".join(f"{name}, 580.65.06, {memory_mib}\n" for name, memory_mib in gpus)
    listing = "".join(
        f"GPU {index}: {name} (UUID: GPU-{index:04}-{host})\n{'' if index else mig_of_first}"
        for index, (name, _) in enumerate(gpus)
    )

    jobs = jobs_on_first or {}
    processes = "".join(f"GPU-0000-{host}, {pid}, {used_mib}\n" for pid, used_mib in jobs.items())
    usage = "".join(
        f"{index}, GPU-{index:04}-{host}, {name}, {0 if index else sum(jobs.values())}, {memory_mib}, {mode}\n"
        for index, (name, memory_mib) in enumerate(gpus)
    )
    outputs = {"-L": listing, "--query-compute-apps=*": processes, "*memory.used*": usage, "*": query}
    cases = "".join(f"{pattern}) printf %s {shlex.quote(output)};;\n" for pattern, output in outputs.items())

    program = folder / "bin" / "nvidia-smi"
    program.parent.mkdir(exist_ok=True)
    program.write_text(f'#!/bin/sh\ncase "$1" in\n{cases}esac\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
