"""Marks that are planted in private data appear in nothing that leaves the project."""

import base64
import gzip
import io
import json
import os
import random
import shutil
import subprocess
import sys
import time
import zipfile

import httpx
import numpy as np
import pytest
import yaml
from PIL import Image
from sklearn.neighbors import KNeighborsClassifier

import coe
from coe.deploy.services.deployable import deployable
from coe.deploy.up.check_samples import sample_files
from coe.deploy.up.serve_config import file_references, project_serve_config
from coe.ledger.input_sample import InputSampler
from coe.project import code_packages
from coe.scoring.jobs.inputs import ScoreOptions, ScoringProject
from coe.scoring.source import TableSource
from coe.serving.cluster.local_cluster import free_port
from coe.serving.http.protocol import record_schema
from tests.journeys.commands import attempt, run
from tests.journeys.measurements import fixed_measurements

pytestmark = pytest.mark.slow

STORED = "markofstoreddata"
LIVE = "markoflivequeries"
CARD = "492918273645"
BIRTHDAY = "1961-07-23"
ROWS = 120

MODELS = """
import numpy as np

ENDING = ".jpg"

def large(items):
    sizes = [item.width if hasattr(item, "width") else len(str(item)) for item in items]
    return np.array([[0.1, 0.9] if size % 2 else [0.9, 0.1] for size in sizes])
"""


@pytest.fixture(autouse=True)
def _without_measuring():
    with fixed_measurements():
        yield


def photo(number, mark):
    exif = Image.Exif()
    exif[0x010E] = mark
    file = io.BytesIO()
    Image.new("RGB", (20 + number, 16), (number % 256, 0, 0)).save(file, "JPEG", exif=exif)
    return file.getvalue()


def make_row(kind, number, mark):
    if kind == "texts":
        return {"text": f"{mark} is the subject of ticket {number}"}
    if kind == "images":
        return {"image": f"scans/{number}.jpg"}
    return {
        "email": f"{mark}{number // 3}@example.com",
        "employer": f"{mark}-inc",
        "card": int(f"{CARD}{number:04}"),
        "born": f"{BIRTHDAY} 10:{number % 60:02}",
    }


def write_table(path, kind, numbers, folder):
    rows = [make_row(kind, number, STORED) for number in numbers]
    lines = [",".join(rows[0]), *(",".join(map(str, row.values())) for row in rows)]
    path.write_text("\n".join(lines) + "\n")

    for number in numbers if kind == "images" else ():
        (folder / "scans").mkdir(exist_ok=True)
        (folder / f"scans/{number}.jpg").write_bytes(photo(number, STORED))


def write_project(folder, kind, ignored="*.csv", table="rows.csv", **service):
    """Write a project with held-out rows, training rows, a table that `coe.yaml` does not name, and a logo."""
    folder.mkdir(exist_ok=True)
    write_table(folder / table, kind, range(ROWS), folder)
    write_table(folder / "train.csv", kind, range(ROWS, ROWS + 5), folder)
    write_table(folder / "older.csv", kind, range(ROWS + 5, ROWS + 10), folder)
    (folder / "logo.jpg").write_bytes(photo(0, "public"))
    (folder / ".coeignore").write_text(ignored)
    (folder / "models.py").write_text(MODELS)

    column = {"texts": {"text": "text"}, "images": {"image": "image"}}.get(kind, {})
    settings = {
        "models": {"small": "models:large", "large": "models:large"},
        "data": {"file": table, "trained_on": ["train.csv"], "classes": ["even", "odd"], **column},
        "cascade": [{"ask": "small", "answer_if": "confidence >= 0.8"}, "large"],
        "machines": ["aws/c7i.large"],
        "timings": {"small": {"core": {1: "1 ms"}}, "large": {"core": {1: "10 ms"}}},
        "promise": {"differs": "at most 20% from large", "p99": "2 s", "load": "5/s"},
        "service": {"ledger": {"input_rows": 1000}, **service},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))


def sample_live_queries(folder, kind, age_s=0):
    project = coe.open(folder)
    now_s = time.time() - age_s
    sampler = InputSampler(folder / ".coe/ledger", project.pool, project.file.service.ledger, now_s, random.Random(0))

    for number in range(200, 200 + ROWS):
        row = make_row(kind, number, LIVE)
        item = photo(number, LIVE) if kind == "images" else row.get("text") or json.dumps(row).encode()
        sampler.offer({f"q{number}": np.array([item], dtype=object)}, now_s)
    sampler.close(now_s)


def marks_in(content):
    """Return the marks in some bytes, also in Base64 and inside archives."""
    if content.startswith(b"\x1f\x8b"):
        return marks_in(gzip.decompress(content))
    if zipfile.is_zipfile(io.BytesIO(content)):
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            return {mark for name in archive.namelist() for mark in marks_in(archive.read(name))}

    def spellings(mark):
        return [mark.encode(), *(base64.b64encode(bytes(offset) + mark.encode())[4:-4] for offset in range(3))]

    return {mark for mark in (STORED, LIVE, CARD, BIRTHDAY) if any(map(content.__contains__, spellings(mark)))}


def marked_files(folder):
    paths = [path for path in folder.rglob("*") if path.is_file()]
    return {path.relative_to(folder).as_posix(): marks for path in paths if (marks := marks_in(path.read_bytes()))}


def publish_everything(folder, outside, monkeypatch):
    """Run the commands that write files for others, and the uploads of `coe up`, with all results below `outside`."""
    outside.mkdir(exist_ok=True)
    commands = [
        ("check", "--svg", outside / "check.svg"),
        ("check", "--json"),
        ("plan", "--svg", outside / "plan.svg"),
        ("plan", "--json"),
        ("plan", "--write", outside / "cluster"),
        ("simulate", "--seconds", "2", "--json"),
    ]
    (outside / "printed.txt").write_text("".join(run(folder, *words).stdout for words in commands))

    def upload(package):
        return shutil.make_archive(str(outside / f"upload-{len(list(outside.glob('upload-*')))}"), "zip", package)

    monkeypatch.setattr(code_packages, "upload", upload)
    project = coe.open(folder)
    plan = project.plan()
    samples = sample_files(deployable(project), plan, print)
    code = code_packages.packages(project, "cluster", file_references(plan), print, samples)

    served = [project_serve_config(deployable(project), plan, "cluster", code), record_schema(plan.pool.columns)]
    (outside / "served.json").write_text(json.dumps(served))
    return samples


@pytest.mark.parametrize(
    ("kind", "destination"), [("records", "ray"), ("texts", "bucket"), ("images", "ray"), ("images", "registry")]
)
def test_ignored_data_and_live_queries_leave_no_mark(tmp_path, monkeypatch, kind, destination):
    folder, outside = tmp_path / "shop", tmp_path / "outside"
    service = {"bucket": {"code": str(outside / "bucket")}, "registry": {"image": "registry.example.com/shop"}}
    write_project(folder, kind, **service.get(destination, {}))

    before = publish_everything(folder, outside, monkeypatch)
    assert marked_files(outside) == {}

    sample_live_queries(folder, kind)
    run(folder, "sample", "--recertify")
    after = publish_everything(folder, outside, monkeypatch)

    assert marked_files(outside) == {}
    assert any(LIVE in marks for marks in marked_files(folder / ".coe/recent").values())
    assert [(samples.origin, len(samples.texts)) for samples in (before, after)] == [("synthetic", 2)] * 2


def test_the_search_finds_rows_until_they_are_ignored(tmp_path, monkeypatch):
    folder, outside = tmp_path / "shop", tmp_path / "outside"
    write_project(folder, "records", ignored="")

    publish_everything(folder, outside, monkeypatch)
    marked = marked_files(outside)

    assert marked["upload-0.zip"] == {STORED, CARD, BIRTHDAY}
    assert marked["cluster/project/coe-self-check/large.json"] == {STORED}, "synthetic inputs have the real category"
    examples = [column.example for column in coe.open(folder).plan().pool.columns]
    assert examples == ["word", f"{STORED}-inc", 5 * 10**15, "2024-03-01 00:00"], "only a category is real"

    (folder / ".coeignore").write_text("rows.csv")
    run(folder, "plan", "--write", outside / "cluster")
    assert marked_files(outside / "cluster") == {}


FEATURES = f"""
import os
import pandas as pd

TRAIN = pd.DataFrame({{"email": [f"{STORED}{{n}}@example.com" for n in range(700)], "a": range(700)}})
PASSWORD = os.environ["DB_PASSWORD"]

def scale(rows):
    return rows / 3

class Scaler:
    def __init__(self, table):
        self.table = table

    def apply(self, rows):
        return rows / self.table.a.std()
"""
NOTEBOOK = """
import os, sys, numpy as np, torch, coe, features

def closure(module):
    return lambda rows: module.scale(rows)

class Net(torch.nn.Linear):
    def forward(self, rows):
        return super().forward(features.scale(rows))

class Unused(torch.nn.Linear):
    table = features.TRAIN

def trained(net):
    net.load_state_dict({"weight": torch.tensor([[-1.0, 0, 0], [1, 0, 0]]), "bias": torch.zeros(2)})
    return net

df, token = features.TRAIN, "Bearer " + os.environ["DB_PASSWORD"]
x = np.random.default_rng(0).normal(size=(300, 3)).astype("f")
for name, preprocess in {
    "module": lambda rows: features.scale(rows),
    "closure": closure(features),
    "variable": lambda rows: rows / df.a.std(),
    "method": features.Scaler(df).apply,
    "environment": lambda rows: rows * bool(token),
}.items():
    try:
        coe.Project.create(
            name, models={"large": trained(Net(3, 2)), "unused": trained(Unused(3, 2))}, data=(x, (x[:, 0] > 0) * 1),
            preprocess={"large": preprocess}, cascade=["large"], machines=["aws/c7i.large"],
            promise={"accuracy": "within 5% of large", "p99": "2 s", "load": "5/s"},
            timings={"large": {"core": {1: "1 ms"}}, "unused": {"core": {1: "9 ms"}}},
        )
    except coe.InvalidInput as error:
        print(error, file=sys.stderr)
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    """The folder in which a script has created one project per way to reach a variable, and the script's warnings."""
    pytest.importorskip("torch", reason="needs torch")
    folder = tmp_path_factory.mktemp("notebook")
    (folder / "features.py").write_text(FEATURES)
    (folder / "cells.py").write_text(NOTEBOOK)

    environment = os.environ | {"DB_PASSWORD": f"{STORED}-password"}
    script = subprocess.run([sys.executable, "cells.py"], cwd=folder, env=environment, capture_output=True, text=True)
    assert script.returncode == 0, script.stderr
    return folder, script.stderr


@pytest.mark.parametrize("name", ["module", "closure"])
def test_saved_code_leaves_unread_variables_and_unplanned_models_at_home(notebook, tmp_path, monkeypatch, name):
    folder = notebook[0] / name
    (folder / ".coeignore").write_text("saved-data/")

    publish_everything(folder, tmp_path, monkeypatch)

    assert marked_files(tmp_path) == {}
    assert marked_files(folder / "saved-models") == {"unused.pt": {STORED}}
    assert sorted(os.listdir(tmp_path / "cluster/project/saved-models")) == ["large.preprocess.pkl", "large.pt"]


@pytest.mark.parametrize(
    ("name", "capture"),
    [
        ("variable", "`df` (a table of 700 rows x 2 columns)"),
        ("method", "`Scaler.table` (a table of 700 rows x 2 columns)"),
    ],
)
def test_captured_data_is_named_and_obeys_the_ignore_file(notebook, tmp_path, monkeypatch, name, capture):
    folder, pickle = notebook[0] / name, "saved-models/large.preprocess.pkl"
    assert f"{pickle} holds {capture}" in notebook[1]

    refusal = attempt(folder, "plan", "--write", tmp_path / "cluster")
    monkeypatch.setattr(code_packages, "upload", pytest.fail)
    project = coe.open(folder)
    with pytest.raises(coe.InvalidInput, match="is not deployed"):
        code_packages.packages(project, "cluster", file_references(project.plan()), print)

    assert (refusal.exit_code, os.listdir(tmp_path)) == (2, [])
    assert capture in " ".join(refusal.error.split())
    assert f"`!{pickle}`" in refusal.error
    assert STORED not in refusal.stderr + notebook[1]
    assert code_packages.packages(project, "local", file_references(project.plan()), print)

    for patterns in (f"saved-data/\n!{pickle}", f"!{pickle}"):
        (folder / ".coeignore").write_text(patterns)
        written = run(folder, "plan", "--write", tmp_path / "cluster")
        assert f"{pickle} is deployed with {capture}" in " ".join(written.stderr.split())
        assert "no rows" not in written.stdout + written.stderr
        assert marked_files(tmp_path / "cluster") == {f"project/{pickle}": {STORED}}


def test_a_secret_is_not_saved(notebook):
    assert "would hold `token` (the value of $DB_PASSWORD, 25 characters), so nothing was saved" in notebook[1]
    assert marked_files(notebook[0] / "environment") == {}


def test_rows_inside_a_file_without_a_header_are_named(tmp_path):
    x = np.random.default_rng(0).normal(size=(300, 3))
    coe.Project.create(
        tmp_path,
        models={"large": KNeighborsClassifier().fit(x[:100], x[:100, 0] > 0)},
        data=(x[100:], x[100:, 0] > 0),
        machines=["aws/c7i.large"],
        promise={"p99": "2 s", "load": "5/s"},
    )

    written = run(tmp_path, "plan", "--write", "cluster")

    assert "large.skops is deployed with the training rows of a nearest-neighbor" in " ".join(written.stderr.split())


@pytest.mark.parametrize(
    ("files", "uploaded"),
    [
        ({}, set()),
        ({"models.py": "BASE = 'other.onnx'"}, {"other.onnx"}),
        ({"models.py": "", "settings.yaml": "base: ./base"}, {"base/config.json"}),
        ({"adapter/adapter_config.json": '{"base_model_name_or_path": "../base"}'}, {"base/config.json"}),
        ({"adapter/vocab.txt": "base"}, set()),
        ({".coeignore": "!other.onnx*"}, {"other.onnx", "other.onnx.data"}),
    ],
    ids=["by-default", "read-by-code", "named-in-settings", "base-of-an-adapter", "word-of-a-vocabulary", "included"],
)
def test_uploads_leave_out_a_model_outside_the_plan(tmp_path, files, uploaded):
    others = {"other.onnx", "other.onnx.data", "base/config.json"}
    for name, text in (dict.fromkeys([*others, "adapter/weights.bin"], "") | files).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    models = {"small": {"transformers": "adapter"}, "base": {"transformers": "base"}, "other": "other.onnx"}
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump({"models": models}))

    contents = code_packages.travelling(coe.open(tmp_path), ["adapter", "models:small"])

    assert others & {path.as_posix() for path in contents.travelling} == uploaded


@pytest.mark.serving
@pytest.mark.long
def test_a_running_service_shows_no_mark_in_its_packages_pages_and_reports(tmp_path):
    folder, outside, port = tmp_path / "shop", tmp_path / "outside", free_port()
    write_project(folder, "records", port=port)
    items = [{"input": make_row("records", number, LIVE)} for number in range(4)]

    try:
        run(folder, "up", "--local")
        shutil.copytree(folder / ".coe/code", outside)
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False) as client:
            client.post("/predict", json={"items": items}).raise_for_status()
            for route in ("", "plan", "openapi.json", "live.json", "metrics", "report"):
                (outside / f"route-{route}").write_bytes(client.get(f"/{route}").raise_for_status().content)
    finally:
        run(folder, "down")

    run(folder, "report", "--html", outside / "report.html")
    (outside / "reports.txt").write_text("".join(run(folder, "report", form).stdout for form in ("--json", "--focus")))

    assert marked_files(outside) == {}
    assert {name[: len(".inputs")] for name in marked_files(folder / ".coe/ledger")} == {".inputs"}


def uploaded_images(project):
    contents = code_packages.travelling(project, ["models:large"])
    return {path.as_posix() for path in contents.travelling if path.suffix == ".jpg"}


@pytest.mark.parametrize(
    ("ignored", "code", "numbers"),
    [
        ("older.csv", "", ()),
        ("*.csv\n!scans/7.jpg", "", (7,)),
        ("older.csv", "GALLERY = 'scans/*.jpg'", range(ROWS + 10)),
        ("*.csv", "GALLERY = 'scans/*.jpg'", range(ROWS, ROWS + 10)),
    ],
    ids=["by-default", "included", "named-by-a-model", "named-but-withheld"],
)
def test_a_tables_images_are_uploaded_only_on_request(tmp_path, ignored, code, numbers):
    write_project(tmp_path, "images", ignored)
    (tmp_path / "models.py").write_text(MODELS + code)

    assert uploaded_images(coe.open(tmp_path)) == {"logo.jpg", *(f"scans/{number}.jpg" for number in numbers)}


def test_the_images_of_an_absent_table_stay_home(tmp_path):
    write_project(tmp_path, "images", ignored="")
    coe.open(tmp_path).plan()

    (tmp_path / "rows.csv").unlink()

    assert uploaded_images(deployable(coe.open(tmp_path))) == set()


def test_the_categories_in_a_recorded_plan_are_not_served_once_the_data_is_ignored(tmp_path):
    write_project(tmp_path, "records", ignored="")
    coe.open(tmp_path).plan()
    assert marks_in((tmp_path / ".coe/deployment.json").read_bytes()) == {STORED}

    (tmp_path / ".coeignore").write_text("rows.csv")
    (tmp_path / "rows.csv").rename(tmp_path / "moved")
    with pytest.raises(coe.InvalidInput, match="coeignore: has changed since the plan was made"):
        coe.open(tmp_path).bind()

    (tmp_path / "moved").rename(tmp_path / "rows.csv")
    run(tmp_path, "check")
    assert marks_in((tmp_path / ".coe/deployment.json").read_bytes()) == set()


def test_a_model_that_gets_paths_as_text_keeps_the_files(tmp_path):
    write_project(tmp_path, "images")
    (tmp_path / "coe.yaml").write_text((tmp_path / "coe.yaml").read_text().replace("image: image", "text: image"))

    assert len(uploaded_images(coe.open(tmp_path))) == ROWS + 11


def test_the_images_of_a_table_outside_the_project_stay_home_after_recertifying(tmp_path):
    folder = tmp_path / "shop"
    write_project(folder, "images", "older.csv", table="../rows.csv")
    sample_live_queries(folder, "images")

    run(folder, "sample", "--recertify")

    assert uploaded_images(coe.open(folder)) == {"logo.jpg"}


@pytest.mark.parametrize("table", ["older.csv", "scans"])
def test_a_scoring_job_uploads_neither_its_table_nor_the_data(tmp_path, table):
    write_project(tmp_path, "images", ignored="")

    job = ScoringProject(coe.open(tmp_path), TableSource(tmp_path / table), ScoreOptions(certified=True))

    assert uploaded_images(job) == {"logo.jpg"}


def test_expired_inputs_of_a_stopped_service_are_deleted(tmp_path):
    write_project(tmp_path, "texts")
    sample_live_queries(tmp_path, "texts")
    current = marked_files(tmp_path / ".coe/ledger")
    sample_live_queries(tmp_path, "texts", age_s=3 * 86_400)
    assert len(marked_files(tmp_path / ".coe/ledger")) == 2

    run(tmp_path, "down")

    assert marked_files(tmp_path / ".coe/ledger") == current
