"""The keys `share_replicas` and `readiness`, from `coe.yaml` to the plan and the Serve config."""

import pytest
import yaml
from PIL import Image

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.serving.app import CascadeArgs

pytestmark = pytest.mark.slow

MODELS = """
import numpy as np

def red(images):
    return np.array([[0.9, 0.1] if image.getpixel((0, 0))[0] < 128 else [0.1, 0.9] for image in images])
"""
SETTINGS = """
models: {left: "models:red", right: "models:red", large: "models:red"}
data: photos
machines: [aws/c7i.large]
cascade: [{ask: [left, right], answer_if: all agree}, large]
timings: {left: {core: {1: 5 ms}}, right: {core: {1: 5 ms}}, large: {core: {1: 200 ms}}}
promise: {accuracy: within 20% of large, p99: 2 s, load: 50/s}
service: {access: {anyone: true}}
"""


@pytest.fixture
def folder(tmp_path):
    for number in range(120):
        path = tmp_path / "photos" / "ab"[number % 2] / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (300 + number, 200), (255 * (number % 2), number, 0)).save(path)

    (tmp_path / "models.py").write_text(MODELS)
    (tmp_path / "coe.yaml").write_text(SETTINGS)
    return tmp_path


def placed_models(folder):
    return {placement.member for placement in coe.open(folder).plan().placements}


def test_both_keys_reach_the_service(folder):
    assert placed_models(folder) == {"left", "large"}

    settings = yaml.safe_load(SETTINGS) | {"share_replicas": False}
    settings["service"]["readiness"] = "all_tiers"
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))
    write_cluster_files(coe.open(folder), folder / "cluster")

    args = yaml.safe_load((folder / "cluster/serve.yaml").read_text())["applications"][0]["args"]
    del args["folder"]
    assert CascadeArgs.model_validate(args).readiness == "all_tiers"
    assert placed_models(folder) == {"left", "right", "large"}


def test_a_shared_placement_contradicts_the_option(folder):
    placement = "placement: {left: {shared: true}, right: {shared: true}}\n"
    (folder / "coe.yaml").write_text(f"{SETTINGS}{placement}share_replicas: false\n")

    with pytest.raises(coe.InvalidInput, match=r"placement\.left\.shared: contradicts"):
        coe.open(folder).plan()
