"""The guide's Python examples: its PyTorch notebook runs in a real kernel, and its pages pass a type checker."""

import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import coe
from coe.serving.cluster.local_cluster import free_port

DOCS = Path(__file__).parents[1] / "docs"
SMALL_NETWORKS = """
import torch

class MeanColor(torch.nn.Module):
    def forward(self, pixels):
        return pixels.mean(dim=(2, 3)).flip(1)

resnet20 = resnet32 = resnet56 = MeanColor
"""
USERS_NAMES = "X X_new y linear svm weights a b large loader prepare batch"


@pytest.mark.serving
def test_the_pytorch_notebook_runs_in_a_kernel(tmp_path):
    torch = pytest.importorskip("torch", reason="needs torch")
    import nbclient
    import nbformat

    weights = tmp_path / "pytorch_resnet_cifar10/pretrained_models"
    weights.mkdir(parents=True)
    weights.with_name("resnet.py").write_text(SMALL_NETWORKS)
    for depth in (20, 32, 56):
        torch.save({"state_dict": {}}, weights / f"resnet{depth}-0.th")

    rng = np.random.default_rng(0)
    for channel, color in enumerate(["red", "green", "blue"]):
        (folder := tmp_path / "CIFAR-10-images/test" / color).mkdir(parents=True)
        for number in range(100):
            pixels = rng.integers(100, size=(8, 8, 3)) + 150 * np.eye(3)[channel]
            Image.fromarray(pixels.astype(np.uint8)).save(folder / f"{number}.jpg")

    notebook = nbformat.read(DOCS / "models/pytorch.ipynb", as_version=4)
    _, create, predict, query, report = (cell for cell in notebook.cells if cell.cell_type == "code")
    create.source = re.sub(r"\d+/s", "50/s", create.source).replace("8000", str(free_port()))
    try:
        nbclient.execute(notebook, cwd=tmp_path, timeout=600, startup_timeout=300)
    finally:
        coe.open(tmp_path / "cifar").down()

    assert "image/svg+xml" in create.outputs[-1].data["text/html"]
    assert predict.outputs[-1].data["text/plain"].count("'blue'") == 4
    assert "'answer': 'blue'" in query.outputs[-1].data["text/plain"]
    assert "<table" in report.outputs[-1].data["text/html"]
    assert coe.open(tmp_path / "cifar").report().served.answered == 1


@pytest.mark.slow
def test_the_examples_pass_a_type_checker_and_a_misspelled_name_does_not(tmp_path):
    pytest.importorskip("torch", reason="needs torch, and the other packages of `make lint`")

    header = "from typing import Any\nimport coe\n" + "".join(f"{name}: Any\n" for name in USERS_NAMES.split())
    for number, page in enumerate(["api/python.md", "models/pytorch.md"]):
        blocks = re.findall(r"```python\n(.*?)```", (DOCS / page).read_text(encoding="utf-8"), flags=re.DOTALL)
        (tmp_path / f"page{number}.py").write_text(header + "".join(blocks))
    (tmp_path / "mistake.py").write_text("import coe\ncoe.serach")

    command = [sys.executable, "-m", "mypy", "--no-error-summary", *tmp_path.glob("*.py")]
    errors = subprocess.run(command, cwd=DOCS.parent, capture_output=True, text=True, check=False).stdout.splitlines()
    assert len(errors) == 1, errors
    assert 'no attribute "serach"' in errors[0]
