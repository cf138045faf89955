"""Compiled functions work for a user without a home, on a file system that nobody can write."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import coe

CODE = """
import importlib.util, sys
spec = importlib.util.spec_from_file_location("compiled", sys.argv[1])
module = importlib.util.module_from_spec(spec)
spec.loader.exec_module(module)
sys.path.insert(0, sys.argv[2])
import twice
print(module.compiled()(twice.twice)(21))
"""


@pytest.mark.slow
@pytest.mark.parametrize("home", ["~", "/dev/null/home"], ids=["no home", "a home that is not there"])
def test_functions_compile_where_nothing_can_be_kept(tmp_path: Path, home: str) -> None:
    """Beside the code numba finds a file where it wants a folder, since a mode would not stop root."""
    program = tmp_path / "program.py"
    shutil.copy(Path(coe.__file__).parent / "utils/compiled.py", program)
    (tmp_path / "twice.py").write_text("def twice(x):\n    return 2 * x\n")
    (tmp_path / "__pycache__").write_text("a file, where numba wants a folder")
    environment = {k: v for k, v in os.environ.items() if k not in ("NUMBA_CACHE_DIR", "XDG_CACHE_HOME")}
    done = subprocess.run(
        [sys.executable, "-c", CODE, str(program), str(tmp_path)],
        env=environment | {"HOME": home, "PYTHONDONTWRITEBYTECODE": "1"},
        cwd=tmp_path,
        capture_output=True,
        text=True,
    )
    assert done.stdout == "42\n", done.stderr
    assert not (tmp_path / "~").exists()
