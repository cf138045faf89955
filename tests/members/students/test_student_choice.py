"""The students that a project gets for its reference's cost, its labels and its GPUs. Most encoders are tiny."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest
import torch
import transformers
import yaml
from PIL import Image

import coe
from coe.deploy.up.serve_config import write_cluster_files
from coe.errors import InvalidInput, Unavailable
from coe.members.hub.source import Source
from coe.members.students import training
from coe.members.students.pretrained import DINO, E5, T5, PretrainedEncoder
from coe.project.stages import cpu_timer
from coe.types import Member
from tests.members.hub_case import downloaded, own_cache  # noqa: F401
from tests.support.tiny_t5 import tiny_t5

pytestmark = pytest.mark.slow

WORDS = ["good", "film", "a", "the", "very", "not", "plot", "dull", "card", "late", "query", ":"]
TINY = {"hidden_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
MODELS = """
import time
import numpy as np

def large(x):
    positive = np.array([0.9 if "good" in str(row[0]) else 0.1 for row in x])
    return np.column_stack([1 - positive, positive])

def biased(x):
    return ["good" if "good" in str(row[0]) and "dull" not in str(row[0]) else "bad" for row in x]

def slow(x):
    time.sleep(0.1 * len(x))
    return large(x)

def bright(x):
    return ["good" if image.mean() > 0.5 else "bad" for image in x]

def rare(x):
    return ["bad" if sum(map(ord, str(row[0]))) % 29 == 0 or str(row[0]).count("dull") > 1 else "good" for row in x]
"""
EXPENSIVE = {"large": {"core": {1: "30 s"}, "L4": {1: "30 ms", 32: "320 ms"}}}
LOAD = {"p99": "2 s", "load": "1000/s"}
WITH_LABELS = {"promise": {"accuracy": "within 2% of large", **LOAD}, "data": {"file": "rows.csv", "text": "text"}}
real_download = PretrainedEncoder.download


@pytest.fixture(scope="module")
def encoders(tmp_path_factory):
    folder = tmp_path_factory.mktemp("encoders")
    torch.manual_seed(0)
    (folder / "vocab.txt").write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *WORDS]) + "\n")
    tokenizer = transformers.BertTokenizerFast(str(folder / "vocab.txt"), model_max_length=512)
    tokenizer.save_pretrained(folder / "text")
    config = transformers.BertConfig(vocab_size=len(tokenizer), intermediate_size=64, **TINY)
    transformers.BertModel(config).save_pretrained(folder / "text")

    tokenizer.save_pretrained(folder / "t5")
    tiny_t5(len(tokenizer)).save_pretrained(folder / "t5")

    transformers.Dinov2Model(transformers.Dinov2Config(image_size=28, **TINY)).save_pretrained(folder / "image")
    processor = {"image_processor_type": "BitImageProcessor", "size": {"shortest_edge": 28}, "crop_size": 28}
    (folder / "image/preprocessor_config.json").write_text(json.dumps(processor))
    return folder


@pytest.fixture
def project(tmp_path, encoders, monkeypatch):
    def download(encoder):
        weights = {DINO: "image", T5: "t5"}.get(encoder, "text")
        return Source(Member(name="tiny", runner="transformers", weights=weights), encoders)

    monkeypatch.setattr(PretrainedEncoder, "download", download)
    monkeypatch.setattr(training, "RECIPES", [r for r in training.RECIPES if r.name not in ("minilm", "kernel")])
    monkeypatch.setattr(cpu_timer, "TIMING_S", 0.05)

    folder = tmp_path / "shop"
    folder.mkdir()
    texts = pd.Series([" ".join(words) for words in np.random.default_rng(0).choice(WORDS, (1200, 7))])
    labels = np.where(texts.str.contains("good"), "good", "bad")
    pd.DataFrame({"text": texts, "label": labels}).to_csv(folder / "rows.csv", index=False)
    (folder / "teachers.py").write_text(MODELS)

    def open_with(function="large", **keys):
        settings = {
            "models": {"large": f"teachers:{function}"},
            "data": {"file": "rows.csv", "text": "text", "classes": ["bad", "good"]},
            "machines": ["aws/c7i.xlarge", "aws/g6.xlarge"],
            "promise": {"differs": "at most 5%", **LOAD},
            "timings": EXPENSIVE,
        }
        (folder / "coe.yaml").write_text(yaml.safe_dump(settings | keys))
        return coe.open(folder)

    return open_with


def students(project):
    return [member.name.removeprefix("student-") for member in project.pool.members[:-1]]


def is_held_out(project):
    """Mark the certification rows. Students train on the others, which get their outputs from cross-validation."""
    return project.predictions().splits == "certification"


def accuracy(project, model):
    table = project.predictions()
    return np.mean(table.only([model]).answers[:, 0] == table.labels)


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({}, ["ngrams", "e5", "e5.float16", "t5", "t5.float16"]),
        ({"machines": ["aws/c7i.xlarge"]}, ["ngrams", "e5", "t5"]),
        ({"timings": {"large": {"core": {1: "30 s"}, "L4": {64: "1 ms"}}}}, ["ngrams"]),
        ({"timings": {}}, ["ngrams"]),
        ({"timings": {}, "function": "slow"}, ["ngrams", "e5", "e5.float16"]),
        ({"cascade": ["student-ngrams", "large"]}, ["ngrams"]),
        ({"cascade": ["student-e5.float16", "large"], "timings": {}}, ["ngrams", "e5", "e5.float16"]),
        (WITH_LABELS | {"students": ["e5-labels"]}, ["e5", "e5-labels", "e5.float16", "e5-labels.float16"]),
    ],
    ids=["expensive", "no-gpus", "cheap-on-a-gpu", "measured-fast", "measured-slow", "written", "named", "labels"],
)
def test_recipes_follow_the_cost_the_gpus_and_the_labels(project, keys, expected):
    assert [recipe.name for recipe in project(**keys).stages.students._choice.recipes] == expected


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        pytest.param({"students": True, "timings": {}}, ["ngrams", "ngrams-labels"], id="no-list"),
        pytest.param({"students": ["ngrams"]}, ["ngrams"], id="list"),
        pytest.param({"students": ["e5"]}, ["e5", "e5.float16"], id="list-on-gpus"),
        pytest.param(
            {"placement": {"student-ngrams-labels": "aws/c7i.xlarge"}}, ["ngrams", "ngrams-labels"], id="named"
        ),
        pytest.param({"promise": {"accuracy": "1 point above large", **LOAD}}, ["ngrams", "ngrams-labels"], id="gain"),
    ],
)
def test_a_list_of_recipes_gets_a_student_of_the_labels_only_if_it_is_needed(project, keys, expected):
    opened = project(**WITH_LABELS | {"students": ["ngrams"]} | keys)

    assert [recipe.name for recipe in opened.stages.students._choice.recipes] == expected


def test_a_stored_student_of_the_labels_stays_although_it_is_not_listed(project):
    assert students(project(**WITH_LABELS, students=["ngrams-labels"])) == ["ngrams", "ngrams-labels"]
    assert students(project(**WITH_LABELS, students=["ngrams"])) == ["ngrams", "ngrams-labels"]


@pytest.mark.parametrize("function", ["large", "biased"], ids=["linear-head", "kernel-head"])
def test_the_float16_variant_answers_like_its_original_and_alone_uses_the_gpu(project, function):
    opened = project(function, students=["e5"])
    probs = opened.predictions().only(["student-e5", "student-e5.float16"]).probs

    assert accuracy(opened, "student-e5") > 0.9
    assert np.abs(probs[:, 0] - probs[:, 1]).mean() < 0.02
    assert {p.member for p in opened.profiles().profiles if p.accelerator == "L4"} == {"large", "student-e5.float16"}


def test_a_variant_is_deployed_with_its_own_files_only(project, tmp_path):
    opened = project(cascade=["student-e5.float16", "large"])
    write_cluster_files(opened, tmp_path / "cluster")
    deployed = tmp_path / "cluster/project"

    assert [path.name for path in (deployed / "coe-students").iterdir()] == ["e5.float16"]
    table = coe.predict(opened.plan().pool, deployed, opened.data)
    expected = opened.predictions().only(list(table.members))
    assert table.probs[is_held_out(opened)] == pytest.approx(expected.split("certification").probs)


def test_a_student_of_the_labels_avoids_the_references_mistakes_and_sees_no_held_out_label(project):
    keys = WITH_LABELS | {"students": ["ngrams", "ngrams-labels"]}
    opened = project("biased", **keys)
    assert accuracy(opened, "student-ngrams") < 0.85
    assert accuracy(opened, "student-ngrams-labels") > 0.99
    before = opened.predictions().only(["student-ngrams-labels"]).probs
    held_out = opened.data.x[is_held_out(opened), 0]

    rows = pd.read_csv(opened.folder / "rows.csv")
    rows.loc[rows.text.isin(held_out[::4].tolist()), "label"] = "bad"
    rows.to_csv(opened.folder / "rows.csv", index=False)
    shutil.rmtree(opened.folder / "coe-students")

    assert project("biased", **keys).predictions().only(["student-ngrams-labels"]).probs == pytest.approx(before)


def test_students_of_labels_need_a_guarantee_on_accuracy(project):
    with pytest.raises(InvalidInput, match="learn the true labels only for `accuracy`"):
        project(cascade=["student-ngrams-labels", "large"]).cascades()
    with pytest.raises(InvalidInput, match=r"must not learn the true labels.*write `students: \[ngrams\]`"):
        project(students=["ngrams-labels"]).cascades()


@pytest.mark.parametrize("selection", [True, ["ngrams"]])
def test_students_of_an_earlier_release_get_no_new_ones_beside_them(project, selection):
    opened = project(**WITH_LABELS, students=["ngrams-labels"])
    assert students(opened) == ["ngrams", "ngrams-labels"]
    shutil.rmtree(opened.folder / "coe-students/ngrams-labels")
    record = opened.folder / "coe-students/ngrams/student.json"
    record.write_text(json.dumps(json.loads(record.read_text()) | {"generation": 2}))

    assert students(project(**WITH_LABELS, students=selection)) == ["ngrams"]


def test_a_failed_download_leaves_the_other_students(project, monkeypatch):
    def fail(_):
        raise Unavailable("no network")

    monkeypatch.setattr(PretrainedEncoder, "download", fail)
    opened = project()

    assert students(opened) == ["ngrams"]
    assert list(opened.stages.students.notes()) == [
        f"student-{name} was not trained (Unavailable): no network" for name in ("e5", "t5")
    ]


def test_escalate_on_disagreement_is_obeyed_with_students(project):
    path = project("biased", escalate_on="disagreement").front().path

    assert {point.cascade.tiers[0].quorum for point in path} == {2}


def test_the_loss_of_a_rare_class_gets_a_warning_whose_remedy_is_accepted(project):
    rows = project().folder / "rows.csv"
    pd.read_csv(rows).to_csv(rows, columns=["text"], index=False)
    promise = {"differs": "at most 10%", "each_class": None, **LOAD}

    check = project("rare", students=["ngrams"], promise=promise).check()
    (warning,) = [note for note in check.warnings if "the plan misses" in note]
    limited = project("rare", students=["ngrams"], promise=promise | yaml.safe_load(warning.split("`")[1]))

    assert "rows of 'bad' (large: none)" in warning
    assert limited.front().max_class_loss == {"bad": 0.1}


def test_an_expensive_function_of_images_gets_an_image_encoder(project):
    folder = project().folder / "images"
    folder.mkdir()
    rng = np.random.default_rng(0)
    for number in range(120):
        pixels = rng.integers(100, size=(16, 16, 3), dtype=np.uint8) + 150 * (number % 2)
        Image.fromarray(pixels).save(folder / f"{number}.png")

    opened = project("bright", data={"file": "images", "classes": ["bad", "good"]})

    assert students(opened) == ["dino", "dino.float16"], list(opened.stages.students.notes())
    assert accuracy(opened, "student-dino") == accuracy(opened, "student-dino.float16") == 1


@pytest.mark.network
def test_both_variants_of_the_real_e5_match_sentence_transformers(project, monkeypatch):
    from scipy.special import softmax
    from sentence_transformers import SentenceTransformer

    assert downloaded(E5.model) == E5.revision
    monkeypatch.setattr(PretrainedEncoder, "download", real_download)
    rows = project().folder / "rows.csv"
    pd.read_csv(rows).head(160).to_csv(rows, index=False)
    opened = project(students=["e5"])
    probs = opened.predictions().only(["student-e5", "student-e5.float16"]).split("certification").probs

    embeddings = SentenceTransformer(E5.model, revision=E5.revision).encode(
        opened.data.x[is_held_out(opened), 0].tolist(), prompt="query: "
    )
    with np.load(opened.folder / "coe-students/e5/head.npz") as head:
        expected = softmax(embeddings @ head["weight"].T + head["bias"], axis=1)

    assert probs[:, 1] == pytest.approx(expected, abs=0.01)
    assert np.abs(probs[:, 0] - expected).mean() < 0.02
