"""Python files that nothing imports stay here: on a cluster the folder comes before installed packages."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.serving.cluster.contents import contents
from coe.serving.cluster.ignore_file import IGNORE


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Two models; a colleague's scripts, two of which are called like packages."""
    files = {
        "models.py": "import json\nimport numpy as np\nimport shapes\nopen('words.txt')\nrun('plugin.py')",
        "shapes.py": "from importlib import import_module",
        **dict.fromkeys(("json.py", "numpy.py", "pandas.py", "train.py", "fast.so", "plugin.py", "words.txt"), ""),
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_only_code_that_models_import_travels(project: Path) -> None:
    found = contents(project, ["models:small"])
    assert list(map(str, found.travelling)) == ["models.py", "plugin.py", "shapes.py", "words.txt"]
    assert {"json.py", "numpy.py", "pandas.py", "train.py", "fast.so"} == set(map(str, found.left_out))
    assert any("pandas.py" in note for note in found.notes()), "and the user is told"


def test_what_the_user_names_travels_whatever_its_name(project: Path) -> None:
    (project / IGNORE).write_text("!train.py\n")
    travelling = set(map(str, contents(project, ["numpy:small"]).travelling))
    assert {"numpy.py", "train.py"} <= travelling
