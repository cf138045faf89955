"""Each model has a package of its own."""

from __future__ import annotations

from pathlib import Path

from coe.serving.cluster.contents import contents
from coe.serving.cluster.deployment_packages import shares


def test_a_program_does_not_get_what_only_another_needs(tmp_path: Path) -> None:
    """So it goes on where that changes. Its code may read what it speaks of, and what nobody is known to need."""
    files = {
        "small.py": "import common\nopen('words.txt')",
        "large.py": "import common",
        "common.py": "",
        "large.pt": "",
        "words.txt": "",
        "notes.txt": "",
        "requirements.txt": "",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    named = {"small": ["small:net"], "large": ["large:net", "large.pt", "words.txt"], "router": []}
    found = contents(tmp_path, [*named.values()])
    got = {name: {str(path) for path in share.travelling} for name, share in shares(tmp_path, found, named).items()}
    assert got == {
        "small": {"small.py", "common.py", "words.txt", "notes.txt"},
        "large": {"large.py", "common.py", "large.pt", "words.txt", "notes.txt"},
        "router": set(),
    }
