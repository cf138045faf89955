"""For every runner and every recipe: a node gets the whole model, but no planted secret and no planted cell."""

import json
import shutil
from contextlib import closing
from dataclasses import replace

import joblib
import numpy as np
import pandas as pd
import pytest
import skops.io
import yaml
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.preprocessing import StandardScaler

import coe
from coe.members.base import RUNNERS, make_runner
from coe.members.code import fingerprint, source_files
from coe.members.file_texts import CHUNK_BYTES
from coe.members.hub.source import Source
from coe.members.shorthand import member_from
from coe.members.students import mlp, new_trees, word_overlap
from coe.members.students.pretrained import DINO, T5, PretrainedEncoder
from coe.members.students.recipe import TrainingSet
from coe.members.students.sentence_encoder import SentenceEncoder
from coe.members.students.text_transformer import TokenTable
from coe.members.students.training import RECIPES, load_or_train_students
from coe.project import code_packages
from coe.project.folder import ProjectFolder
from coe.project.project_data import ProjectData
from coe.types import Member, Pool
from coe.types.pool import Column
from tests.journeys.commands import attempt, run
from tests.journeys.measurements import fixed_measurements
from tests.members import tiny_models
from tests.members.conformance.cases import AS_TEXT, Cases
from tests.members.conformance.outputs import OWN_ORDER
from tests.project.test_data_stays_home import CARD, STORED, marked_files, photo
from tests.support.tiny_t5 import tiny_t5

pytestmark = pytest.mark.slow

KEY = f"sk-proj-{STORED}0123456789"
ROWS = 240
ANSWERS = np.arange(ROWS) % 2
WITH_EMBEDDED_ROWS = {"KernelHead", "E5Encoder", "T5Encoder"}


class WithheldProject(ProjectFolder):
    """A project whose rows `.coeignore` withholds, and whose last check found none of their values."""

    def list_data(self):
        return ProjectData(self.folder, missing="rows.csv", found_values={})


def write_project(folder, entry, ignored=""):
    (folder / "coe.yaml").write_text(yaml.safe_dump({"models": {"m": entry}}))
    (folder / ".coeignore").write_text(f"rows.csv\n{ignored}")


@pytest.fixture
def upload(tmp_path_factory, monkeypatch):
    """Return a function that uploads a model to a cluster, and returns the folder that its node gets."""
    node = tmp_path_factory.mktemp("node")
    monkeypatch.setattr(code_packages, "upload", lambda package: shutil.copytree(package, node, dirs_exist_ok=True))

    def to_node(folder, member):
        code_packages.packages(WithheldProject(folder), "cluster", {"m": [member]}, print)
        return node

    return to_node


# --- Models -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("runner", RUNNERS)
def test_a_node_gets_all_of_a_model_and_nothing_private(tmp_path, monkeypatch, upload, runner):
    entry = getattr(Cases(tmp_path, monkeypatch), runner)("names" if runner == "transformers" else "numbers").entry
    member = member_from("m", entry, tmp_path)
    write_project(tmp_path, entry)
    for name, text in {"rows.csv": STORED, ".env": KEY, "notes.txt": f"use {KEY}"}.items():
        (tmp_path / name).write_text(text)

    node = upload(tmp_path, member)

    assert marked_files(node) == {}
    assert fingerprint(member, node) == fingerprint(member, tmp_path)

    for path in source_files(member, tmp_path):
        if path.is_relative_to(tmp_path) and path.suffix != ".skops":  # an archive has a test of its own
            original = path.read_bytes()
            path.write_bytes(original + f"\n{KEY}".encode())
            with pytest.raises(coe.InvalidInput, match=f"{path.name}: holds a key"):
                upload(tmp_path, member)
            path.write_bytes(original)

    write_project(tmp_path, entry | {"description": KEY})
    with pytest.raises(coe.InvalidInput, match=r"models\.m: holds a key") as refusal:
        upload(tmp_path, member)
    assert STORED not in str(refusal.value)


@pytest.mark.parametrize(
    ("name", "text", "encoding"),
    [
        ("settings.json", json.dumps({"header": f"Bearer {KEY}"}), "utf-8"),
        ("settings.json", json.dumps({"header": f"Bearer {KEY}"}), "utf-16"),
        ("settings.yaml", f"azure_api_key: {STORED}0123456789\r\nregion: north\r\n", "utf-8"),
        ("settings.txt", f"{STORED}-4711-of-the-environment", "utf-8"),
        ("weights/credentials.txt", STORED, "utf-8"),
    ],
)
def test_a_secret_in_a_models_settings_leaves_only_on_request(tmp_path, monkeypatch, upload, name, text, encoding):
    monkeypatch.setenv("SHOP_PASSWORD", f"{STORED}-4711-of-the-environment\n")
    (tmp_path / "weights").mkdir()
    (tmp_path / name).write_text(text, encoding=encoding)
    options = {} if "/" in name else {"settings": name}
    entry = {"runner": "callable", "model": "json:loads", "weights": "weights", "options": options}
    member = Member(name="m", **entry)

    write_project(tmp_path, entry)
    with pytest.raises(coe.InvalidInput, match=f"`!{name}`") as refusal:
        upload(tmp_path, member)
    assert STORED not in str(refusal.value)

    write_project(tmp_path, entry, f"!{name}")
    assert (upload(tmp_path, member) / name).is_file()


def test_a_key_is_found_anywhere_in_a_large_file(tmp_path, upload):
    with (tmp_path / "m.bin").open("wb") as file:
        file.seek(3 * CHUNK_BYTES - 10)
        file.write(b"\x12A" + KEY.encode() + bytes(100))  # as in ONNX's metadata, and across two chunks
    entry = {"runner": "callable", "model": "json:loads", "weights": "m.bin"}
    write_project(tmp_path, entry)

    with pytest.raises(coe.InvalidInput, match=r"m\.bin: holds a key,"):
        upload(tmp_path, Member(name="m", **entry))


def test_words_about_secrets_are_no_secrets(tmp_path, monkeypatch, upload):
    monkeypatch.setenv("DB_PASSWORD", "postgres")
    monkeypatch.setenv("TOKEN_URL", "https://auth.example.com/oauth2/token")
    (tmp_path / "password_strength.py").write_text(
        "import os\n"
        "api_key = os.environ['AWS_SECRET_ACCESS_KEY']\n"
        "client_secret = read_client_secret_from_vault_v2('postgres', 'https://auth.example.com/oauth2/token')\n"
        "hf_hub_download_with_retries = 'sk-learn-compatible-estimators-2024'\n"
    )
    (tmp_path / "secret_detector.json").write_text('{"refresh_token": 17, "-----BEGIN RSA PRIVATE KEY-----": 18}')
    entry = {"runner": "callable", "model": "password_strength:score", "weights": "secret_detector.json"}
    write_project(tmp_path, entry)

    node = upload(tmp_path, Member(name="m", **entry))

    assert {path.name for path in node.iterdir()} == {"password_strength.py", "secret_detector.json"}


@pytest.mark.parametrize(
    ("name", "value", "finding"),
    [
        ("m.joblib", KEY, "a key"),
        ("m.skops", KEY, "a key"),
        ("m.joblib", pd.DataFrame({"mail": [f"{STORED}{n}" for n in range(500)]}), "`kept` (a table of 500 rows)"),
    ],
    ids=["key", "key-in-skops", "table"],
)
def test_an_estimator_with_a_key_or_a_table_leaves_only_on_request(tmp_path, name, value, finding):
    folder = tmp_path / "shop"
    folder.mkdir()
    rows = pd.DataFrame({"a": np.arange(ROWS) / ROWS + ANSWERS, "label": ANSWERS})
    rows.to_csv(folder / "rows.csv", index=False)
    model = LogisticRegression().fit(rows[["a"]], ANSWERS)
    model.kept = value
    (skops.io if name.endswith("skops") else joblib).dump(model, folder / name)
    settings = {
        "models": {"large": name if name.endswith("skops") else {"joblib": name}},
        "data": "rows.csv",
        "cascade": ["large"],
        "machines": ["aws/c7i.large"],
        "promise": {"p99": "2 s", "load": "5/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings))

    with fixed_measurements():
        refusal = attempt(folder, "plan", "--write", tmp_path / "cluster")
        assert (refusal.exit_code, (tmp_path / "cluster").exists()) == (2, False)
        assert f"holds {finding}" in " ".join(refusal.error.split())
        assert f"`!{name}`" in refusal.error
        assert STORED not in refusal.stderr + refusal.stdout

        (folder / ".coeignore").write_text(f"!{name}")
        run(folder, "plan", "--write", tmp_path / "cluster")
    assert marked_files(tmp_path / "cluster") == {f"project/{name}": {STORED}}


def test_every_file_of_a_model_must_be_one_that_is_uploaded(tmp_path):
    folder = tmp_path / "shop"
    folder.mkdir()
    rows = pd.DataFrame({"a": np.arange(ROWS) / ROWS + ANSWERS, "label": ANSWERS})
    rows.to_csv(folder / "rows.csv", index=False)
    scaler = StandardScaler().fit(rows[["a"]])
    skops.io.dump(scaler, folder / "scaler.skops")
    skops.io.dump(LogisticRegression().fit(scaler.transform(rows[["a"]]), ANSWERS), folder / ".linear.skops")
    (folder / "coe.yaml").write_text(
        "models: {large: {sklearn: scaler.skops, then: [.linear.skops]}}\ndata: rows.csv\ncascade: [large]\n"
        "machines: [aws/c7i.large]\npromise: {p99: 2 s, load: 5/s}\n"
    )

    with fixed_measurements():
        refusal = attempt(folder, "plan", "--write", tmp_path / "cluster")

    assert "to be uploaded to the nodes, got .linear.skops" in " ".join(refusal.error.split())


# --- Students ---------------------------------------------------------------------------------------------------------


def records(rows, **types):
    columns = tuple(Column(name=name, type=kind) for name, kind in types.items())
    x = np.array([[json.dumps(row).encode()] for row in rows], dtype=object)
    return x, {"input_shape": (1,), "input_dtype": "record", "columns": columns}


def table_rows(_folder):
    """The frequent addresses decide the answer. Others are rare, and one number is the greatest."""
    mails = [f"{STORED}{n % 2}@example.com" if n % 7 else f"{STORED}{n}@example.org" for n in range(ROWS)]
    rows = [{"mail": mail, "card": n or int(CARD), "is_new": n % 3 == 0} for n, mail in enumerate(mails)]
    return Member(name="m", runner="callable"), *records(rows, mail="str", card="int64", is_new="bool")


def number_rows(folder):
    x = np.random.default_rng(0).normal(size=(ROWS, 2)).astype(np.float32)
    skops.io.dump(RandomForestClassifier(20, max_depth=2).fit(x, ANSWERS), folder / "m.skops")
    return Member(name="m", runner="sklearn", weights="m.skops"), x, {"input_shape": (2,)}


def text_rows(folder):
    tiny_models.saved(folder / "m", labels=OWN_ORDER, num_hidden_layers=2)
    x = np.array([[f"{text} {STORED}"] for text in tiny_models.texts(ROWS)])
    return member_from("m", {"transformers": "m"}, folder), x, AS_TEXT


def pair_rows(folder):
    tiny_models.saved(folder / "m", labels=["score"])
    rows = [{"a": f"{text} {STORED}", "b": text if n % 2 else STORED} for n, text in enumerate(tiny_models.texts(ROWS))]
    member = Member(name="m", runner="transformers", weights="m", threshold=0, score="raw")
    return member, *records(rows, a="str", b="str")


def image_rows(folder):
    tiny_models.vit(folder / "m")
    x = np.array([[photo(n, STORED)] for n in range(24)], dtype=object)
    return member_from("m", {"transformers": "m"}, folder), x, {"input_shape": (1,), "input_dtype": "picture"}


ROWS_OF = {
    table_rows: "NewTrees Mlp",
    number_rows: "FirstTrees LabelMlp",
    text_rows: "Ngrams TokenTable JointLinear SentenceEncoder KernelHead E5Encoder T5Encoder Int8Text EarlyExits "
    "LabelNgrams",
    pair_rows: "WordOverlap Int8Pairs",
    image_rows: "Int8Images ImageEncoder",
}


def train(recipe, folder):
    """Return a student of rows with planted cells, and its training set."""
    (make_rows,) = (rows for rows, names in ROWS_OF.items() if type(recipe).__name__ in names.split())
    reference, x, form = make_rows(folder)
    classes = tiny_models.NAMES if make_rows is image_rows else OWN_ORDER
    answers = np.arange(len(x)) % len(classes)
    pool = Pool(classes=classes, members=(reference,), **form)
    data = TrainingSet(reference, pool, folder, x, answers, None, None)

    if not recipe.learns_classes:
        data = replace(data, probs=np.eye(2)[answers])
    (student,) = load_or_train_students(data, "fingerprint", [recipe], lambda *_: None)
    assert isinstance(student, Member), student

    write_project(folder, "json:loads")
    return student, data


@pytest.fixture
def _tiny_encoders(tmp_path_factory, monkeypatch):
    """Replace the downloaded encoders, which no row affects."""
    folder = tmp_path_factory.mktemp("encoder")

    def download(encoder):
        if encoder is DINO:
            tiny_models.vit(folder)
        else:
            _, tokenizer = tiny_models.saved(folder, max_position_embeddings=512)
            if encoder is T5:
                tiny_t5(len(tokenizer)).save_pretrained(folder)
        return Source(Member(name="encoder", runner="transformers", weights=str(folder)), folder)

    monkeypatch.setattr(PretrainedEncoder, "download", download)
    monkeypatch.setattr(SentenceEncoder, "write_encoder", lambda _, *arguments: TokenTable().write_encoder(*arguments))
    monkeypatch.setattr(TrainingSet, "label_logits", lambda data, *_: 4 * data.probs - 2)


@pytest.mark.usefixtures("_tiny_encoders")
@pytest.mark.parametrize("recipe", RECIPES, ids=lambda recipe: type(recipe).__name__)
def test_no_student_takes_a_withheld_cell_to_a_node(tmp_path, upload, recipe):
    student, _ = train(recipe, tmp_path)

    if type(recipe).__name__ in WITH_EMBEDDED_ROWS:
        with pytest.raises(coe.InvalidInput, match="the embeddings of training texts"):
            upload(tmp_path, student)
        write_project(tmp_path, "json:loads", f"!{student.weights}/gated.npz")
    node = upload(tmp_path, student)

    assert marked_files(node) == {}
    assert fingerprint(student, node) == fingerprint(student, tmp_path)


def probabilities(student, data):
    with closing(make_runner(student, data.pool, data.folder)) as runner:
        runner.load()
        return runner.predict(data.x)


@pytest.mark.parametrize("recipe", [new_trees.NewTrees(), mlp.Mlp(), word_overlap.WordOverlap()], ids=lambda r: r.name)
def test_a_student_with_cells_answers_alike_but_stays_home(tmp_path, monkeypatch, upload, recipe):
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(new_trees, "hide_categories", lambda categories, _: categories)
        earlier_version.setattr(mlp, "hide_categories", lambda categories, _: categories)
        earlier_version.setattr(word_overlap, "cell_digest", str)
        student, data = train(recipe, tmp_path)
    with_cells = probabilities(student, data)

    assert marked_files(tmp_path / "coe-students")
    with pytest.raises(coe.InvalidInput, match=f"texts from its training rows.*delete coe-students/{recipe.name}/"):
        upload(tmp_path, student)
    assert code_packages.packages(ProjectFolder(tmp_path), "cluster", {"m": [student]}, print), "if not withheld"

    shutil.rmtree(tmp_path / "coe-students" / recipe.name)
    student, data = train(recipe, tmp_path)

    np.testing.assert_allclose(probabilities(student, data), with_cells, atol=1e-6)
    assert (with_cells.argmax(axis=1) == ANSWERS).mean() > 0.85
    assert marked_files(upload(tmp_path, student)) == {}
