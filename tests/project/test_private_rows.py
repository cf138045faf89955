"""The self-check's rows go only where the data may go."""

import io
import json
import os
import stat
import zipfile

import numpy as np
import pytest
import yaml
from PIL import Image

import coe
from coe.deploy.package_reuse import package_digests
from coe.deploy.services.deployable import deployable
from coe.deploy.up import sample_origin
from coe.deploy.up.check_samples import sample_files
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import Unavailable
from coe.io.storage.permissions import are_public
from coe.members.checks.self_check import CheckSample, sample_file
from coe.members.devices.assignment import CPU
from coe.project.code_packages import packages
from coe.serving.cluster import package, private_api
from coe.serving.model_loading import check_outputs, loaded

pytestmark = pytest.mark.slow

MODELS = """
import os
import numpy as np

def large(items):
    if "REJECTS_OTHERS" in os.environ and not all("secret" in str(item) for item in items):
        raise ValueError("unknown input")
    return np.array([[0.1, 0.9] if "ON_NODE" in os.environ else [0.9, 0.1]] * len(items))
"""
TABLES = {
    "numbers": ("a,b", lambda row: f"{7000 + row},{row / 8}"),
    "texts": ("text", lambda row: f"the secret complaint of customer {row}"),
    "records": ("name,income", lambda row: f"secret{row},{row / 8}"),
    "paths": ("image", lambda row: f"photos/{'ab'[row % 2]}/{row}.jpg"),
}
ROWS = 80


def write_project(folder, kind="numbers", data="rows.csv", **settings):
    folder.mkdir(exist_ok=True)
    header, cells = TABLES[kind]
    table = folder / data
    table.parent.mkdir(exist_ok=True)
    table.write_text(f"{header},label\n" + "".join(f"{cells(row)},{'ab'[row % 2]}\n" for row in range(ROWS)))

    exif = Image.Exif()
    exif[0x013B] = "secret artist"
    for row in range(ROWS if kind == "paths" else 0):
        (folder / cells(row)).parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (20 + row, 16), (row, 0, 0)).save(folder / cells(row), exif=exif)

    (folder / "models.py").write_text(MODELS)
    defaults = {
        "models": {"large": "models:large"},
        "data": {"file": data, **({"image": "image"} if kind == "paths" else {})},
        "cascade": ["large"],
        "machines": ["aws/c7i.large"],
        "timings": {"large": {"core": {1: "10 ms"}}},
        "promise": {"accuracy": "within 20% of large", "p99": "1 s", "load": "5/s"},
        "service": {"self_check": "rows"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(defaults | settings))


def write_cluster(folder):
    """Return the notes of `coe plan --write`, and the path of the sample."""
    notes = write_cluster_files(coe.open(folder), folder / "cluster")
    return " ".join(notes), folder / "cluster/project" / sample_file("large")


def has_data(folder, sample_path):
    rows = CheckSample.from_json(sample_path.read_text()).rows
    return any(row in coe.open(folder).data.x.tolist() for row in rows.tolist())


@pytest.mark.parametrize("kind", ["numbers", "texts", "records"])
def test_ignoring_the_data_replaces_deployed_rows_and_keeps_the_check(tmp_path, monkeypatch, kind):
    write_project(tmp_path, kind)
    _, sample = write_cluster(tmp_path)
    plan = coe.open(tmp_path).plan()
    deployed = tmp_path / "cluster/project"
    digests = package_digests(plan, deployed)
    assert has_data(tmp_path, sample)

    (tmp_path / ".coeignore").write_text("*.csv\n")
    notes, sample = write_cluster(tmp_path)

    assert "synthetic inputs, because .coeignore excludes rows.csv" in notes
    assert not has_data(tmp_path, sample)
    assert package_digests(plan, deployed) != digests, "running replicas would keep the rows"

    [placement] = plan.placements
    runner = loaded(plan.pool, placement, str(deployed), CPU)
    assert check_outputs(runner, plan.pool, placement, str(deployed), CPU) == ""
    monkeypatch.setenv("ON_NODE", "1")
    with pytest.raises(Unavailable, match="32 of 32 synthetic inputs"):
        check_outputs(runner, plan.pool, placement, str(deployed), CPU)


@pytest.mark.parametrize(
    ("kind", "file", "data", "pattern", "is_ignored"),
    [
        ("numbers", "held/rows.csv", "held/rows.csv", "held/", True),
        ("numbers", "held/part-0.csv", "held", "part-*", True),
        ("numbers", "../outside/rows.csv", "../outside/rows.csv", "rows.csv", True),
        ("numbers", "held/rows.csv", "link.csv", "/held", True),
        ("numbers", "rows.csv", "rows.csv", "coe-self-check/", True),
        ("numbers", "rows.csv", "rows.csv", "*.csv\n!rows.csv", False),
        ("paths", "rows.csv", "rows.csv", "photos/a/2.jpg", True),
        ("paths", "rows.csv", "photos", "*.jpg", True),
    ],
)
def test_a_pattern_may_name_any_source_of_the_rows(tmp_path, kind, file, data, pattern, is_ignored):
    folder = tmp_path / "shop"
    write_project(folder, kind, file)
    (folder / "link.csv").symlink_to(file)
    (folder / "coe.yaml").write_text((folder / "coe.yaml").read_text().replace(f"file: {file}", f"file: {data}"))
    (folder / ".coeignore").write_text(pattern)

    _, sample = write_cluster(folder)

    assert (json.loads(sample.read_text())["origin"] == "synthetic") == is_ignored


def test_a_model_that_rejects_synthetic_inputs_is_named_and_gets_no_rows(tmp_path, monkeypatch):
    write_project(tmp_path, "texts")
    coe.open(tmp_path).plan()
    (tmp_path / ".coeignore").write_text("rows.csv")
    monkeypatch.setenv("REJECTS_OTHERS", "1")

    notes, sample = write_cluster(tmp_path)

    assert "reject synthetic inputs: large" in notes
    assert not sample.exists()


def test_deployed_photos_have_no_metadata(tmp_path):
    write_project(tmp_path, "paths")

    _, sample = write_cluster(tmp_path)

    files = CheckSample.from_json(sample.read_text()).rows[:, 0]
    assert {Image.open(io.BytesIO(file)).format for file in files} == {"JPEG"}
    assert not any(b"secret" in file for file in files)


@pytest.mark.parametrize("is_public", [False, True])
def test_copies_of_private_rows_are_private_in_folders_and_packages(tmp_path, monkeypatch, request, is_public):
    previous_umask = os.umask(0o022)
    request.addfinalizer(lambda: os.umask(previous_umask))
    write_project(tmp_path)
    (tmp_path / "rows.csv").chmod(0o600)
    if is_public:  # pytest's own folders are closed to others
        monkeypatch.setattr(sample_origin, "are_public", lambda _: True)

    _, sample = write_cluster(tmp_path)
    project = coe.open(tmp_path)
    samples = sample_files(deployable(project), project.plan(), print)
    [uri] = packages(project, "local", {name: [] for name in samples.by_deployment}, print, samples).values()
    with zipfile.ZipFile(uri.removeprefix("file://")) as archive:
        archived_mode = archive.getinfo(f"project/{sample_file('large')}").external_attr >> 16

    expected = 0o644 if is_public else 0o600
    assert (stat.S_IMODE(sample.stat().st_mode), stat.S_IMODE(archived_mode)) == (expected, expected)


def test_private_rows_stay_out_of_a_shared_folder(tmp_path):
    write_project(tmp_path / "shop", service={"code": str(tmp_path / "shared")})
    (tmp_path / "shop/rows.csv").chmod(0o600)

    notes, _ = write_cluster(tmp_path / "shop")

    [archive_path] = (tmp_path / "shared").iterdir()
    with zipfile.ZipFile(archive_path) as archive:
        rows = CheckSample.from_json(archive.read(f"project/{sample_file('large')}").decode()).rows
    assert np.abs(rows).max() < 7000
    assert "others may read an image or a bucket" in notes


def test_another_users_private_rows_do_not_stop_an_upload(tmp_path, monkeypatch):
    package.add_files(tmp_path, {sample_file("large"): "rows", "models.py": ""})
    uploaded = {}
    notes = []
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setattr(private_api, "upload_package_if_needed", lambda *_, **options: uploaded.update(options))

    uri = package.upload_readable(tmp_path, notes.append)

    (tmp_path / sample_file("large")).write_text("other rows")
    assert package.upload_readable(tmp_path, notes.append) == uri, "Ray's digest leaves the rows out"
    assert f"/{sample_file('large')}" in uploaded["excludes"]
    assert "private to another user" in notes[0]


def test_a_readable_file_in_a_closed_folder_is_not_public(tmp_path):
    (tmp_path / "rows.csv").touch()
    (tmp_path / "rows.csv").chmod(0o644)
    tmp_path.chmod(0o750)

    assert not are_public([tmp_path / "rows.csv"])
    assert are_public([tmp_path / os.devnull])
