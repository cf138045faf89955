"""Starts a CPU replica of the pool in a folder, and prints its peak and its final memory in GiB.

Only anonymous memory counts: replicas share the pages of libraries and mapped weights, and Linux can drop them.
"""

import re
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from coe.members.devices.assignment import CPU
from coe.serving.model_loading import loaded
from coe.types import Pool
from tests.gpu.gpu_case import placement


def used_gib():
    return int(re.search(r"RssAnon:\s*(\d+)", Path("/proc/self/status").read_text())[1]) / 2**20


if __name__ == "__main__":
    folder = sys.argv[1]
    pool = Pool.model_validate_json(Path(folder, "pool.json").read_text())
    start = ThreadPoolExecutor().submit(loaded, pool, placement().model_copy(update={"member": "m"}), folder, CPU)

    peak_gib = 0.0
    while not wait([start], timeout=0.002).done:
        peak_gib = max(peak_gib, used_gib())

    start.result()
    print(max(peak_gib, used_gib()), used_gib())
