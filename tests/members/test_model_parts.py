"""A node gets every file of a model's fingerprint, also those that its entry does not name."""

import hashlib
import json
import sys
from pathlib import Path

import pytest

from coe.members.code import fingerprint
from coe.serving.cluster.contents import contents
from coe.serving.cluster.deployment_packages import shares
from coe.serving.cluster.package import stage
from coe.types import Member

EXPORT = {"export/config.json": "{}", "export/tokenizer.json": "{}", "export/onnx/model.onnx": "graph"}
ADAPTER = {"adapter/adapter_config.json": '{"base_model_name_or_path": "base"}', "base/config.json": "{}"}


def deployed(folder, files, member):
    for name, text in (files | {"other.onnx.data": ""}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)

    found = contents(folder, [member], models=[member.weights or "", "other.onnx"])
    return shares(folder, found, {"m": [member]})["m"]


@pytest.mark.parametrize(
    ("entry", "files"),
    [
        ({"runner": "onnx", "weights": "m.onnx"}, {"m.onnx": "graph", "m.onnx.data": "weights"}),
        ({"runner": "onnx", "weights": "./m.onnx"}, {"m.onnx": "graph", "m.onnx_data": "weights"}),
        ({"runner": "onnx", "weights": "m.onnx"}, {"m.onnx": "\n\x08location\x12\x05w.bin", "w.bin": "weights"}),
        ({"runner": "transformers", "weights": "export/onnx/model.onnx"}, EXPORT),
        ({"runner": "transformers", "weights": "adapter"}, ADAPTER),
        ({"runner": "transformers", "weights": "m"}, {"m/config_setfit.json": "{}", "m/tokenizer.json": "{}"}),
        ({"runner": "callable", "model": "reader_of_yaml:f"}, {"reader_of_yaml.py": "import yaml", "yaml.py": ""}),
    ],
    ids=["data", "underscore", "any-name", "export", "adapter", "settings", "named-like-a-package"],
)
def test_the_fingerprint_is_the_same_on_the_node(tmp_path, monkeypatch, entry, files):
    monkeypatch.setattr(sys, "path", list(sys.path))  # or the subprocesses of later tests would import this yaml.py
    member = Member(name="m", **entry)
    folder = tmp_path / "shop"

    share = deployed(folder, files, member)
    node = stage(folder, tmp_path / "node", share)

    assert set(share.travelling) == set(map(Path, files))
    assert fingerprint(member, node) == fingerprint(member, folder)


def test_weights_behind_a_uri_are_not_downloaded_for_an_upload(tmp_path, monkeypatch):
    monkeypatch.setattr("coe.members.remote.fetched", pytest.fail)
    member = Member(name="m", runner="transformers", weights="s3://bucket/m.onnx", options={"head": "head.skops"})

    assert deployed(tmp_path, {"head.skops": ""}, member).travelling == (Path("head.skops"),)


def test_the_order_of_the_files_is_that_of_stored_fingerprints(tmp_path):
    member = Member(name="m", runner="transformers", weights="export/onnx/model.onnx", options={"head": "head.skops"})
    files = EXPORT | {"export/onnx/model.onnx.data": "data", "export/config.json": "{ }", "head.skops": "head"}
    deployed(tmp_path, files, member)

    facts = json.dumps(["transformers", "", {"head": "head.skops"}])
    assert (
        fingerprint(member, tmp_path) == hashlib.sha256(f"{facts}5:graph4:data4:head3:{{ }}2:{{}}".encode()).hexdigest()
    )
