"""The end of the program's process."""

import subprocess
import sys

# Triton warns at the exit about each of its objects that has not been freed. Only torch's builds for GPUs have it.
WITH_TRITON = """
import os, sys, types

class Instance:
    def __del__(self, write=os.write):
        write(2, b"freed")

triton = sys.modules["triton"] = types.ModuleType("triton")
triton.instance = Instance()
triton.instance.cycle = triton.instance

from coe.cli.main import main
main()
"""


def test_tritons_objects_are_freed_at_the_exit():
    done = subprocess.run([sys.executable, "-c", WITH_TRITON, "--version"], capture_output=True, text=True, check=True)

    assert done.stderr == "freed"
