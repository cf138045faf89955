"""Importing `coe` turns off ONNX Runtime's telemetry before that library can start."""

import os
import subprocess
import sys

VARIABLE = "ORT_DISABLE_TELEMETRY"


def test_onnx_runtime_finds_its_telemetry_turned_off():
    environment = {name: value for name, value in os.environ.items() if name != VARIABLE}
    program = f"import os, sys, coe; print(os.environ['{VARIABLE}'], 'onnxruntime' in sys.modules)"

    printed = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True)

    assert printed.split() == ["1", "False"]
