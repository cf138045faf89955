"""`python make.py > bytecode.json`: a function as version 0.8.0 saved it, on each Python of that time."""

import json
import subprocess

SOURCE = """
def build(scale):
    class Net(dict):
        def forward(self, x, /, *others, offset=0):
            constants = (None, True, ..., 2**70, -1.5, 2j, b"bytes", "größe", "long " * 60, x in {1, 2}, others[1:])
            return sum([scale * x for _ in range(3)]) + super().__len__() + offset + len(constants)
    return Net
"""
PROGRAM = f"{SOURCE}\nimport marshal\nprint(marshal.dumps(build(1).forward.__code__).hex(), end='')"

versions = ("3.11", "3.12", "3.13")
dumps = {version: subprocess.check_output([f"python{version}", "-c", PROGRAM], text=True) for version in versions}
print(json.dumps({"source": SOURCE, "bytecode": dumps}, indent=1))
