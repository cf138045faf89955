"""A folder as SetFit saves it is recognized, and gives SetFit's answers once its head is converted."""

import json
import re
import runpy
import shlex
from pathlib import Path

import pytest

pytest.importorskip("sentence_transformers", reason="needs pip install '.[embeddings]'")

import joblib
import pandas as pd
from sentence_transformers import SentenceTransformer

import coe
from coe.errors import InvalidInput
from coe.members.shorthand import member_from
from coe.members.students.logistic import logistic_regression
from coe.project.proposal import proposal
from tests.members.tiny_models import saved, texts

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("hub")]

TEXTS = texts(60)
LABELS = ["refund", "card", "other"]
ENTRY = "{embeddings: intents, head: intents/model_head.skops}"


@pytest.fixture
def numbers(tmp_path, monkeypatch):
    """Save a model and its texts, and return the numbers that its head predicts."""
    saved(tmp_path / "bert")
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")

    encoder = SentenceTransformer(str(tmp_path / "bert"), device="cpu")
    encoder.save("intents", create_model_card=False)
    vectors = encoder.encode(TEXTS, batch_size=1, normalize_embeddings=True)
    ranks = vectors[:, 0].argsort().argsort()
    head = logistic_regression(10).fit(vectors, 3 * ranks // len(TEXTS))
    joblib.dump(head, "intents/model_head.pkl")
    Path("intents/config_setfit.json").write_text(json.dumps({"normalize_embeddings": True, "labels": LABELS}))
    pd.DataFrame({"text": TEXTS}).to_csv("rest.csv", index=False)

    assert (head.predict(encoder.encode(TEXTS)) != head.predict(vectors)).any()
    return head.predict(vectors)


def convert(message):
    """Run the command in a message."""
    Path("../convert.py").write_text(shlex.split(re.search("python -c .*", message)[0])[2])
    runpy.run_path("../convert.py")


def answers(promise):
    entry = ENTRY.replace("}", ", engine: torch}")
    Path("coe.yaml").write_text(
        f"models: {{m: {entry}}}\ndata: rest.csv\nstudents: false\nmachines: [aws/c7i.large]\n"
        f"promise: {{{promise}, p99: 1 s, load: 1/s}}\n"
    )
    table = coe.open(".").predictions()
    return [table.classes[answer] for answer in table.answers[:, 0]]


def test_the_proposed_entry_gives_the_models_own_answers_after_the_conversion(numbers):
    assert f"intents: {ENTRY}" in proposal(Path.cwd())

    with pytest.raises(InvalidInput, match="SetFit saves its head as a pickle") as refusal:
        answers("differs: at most 5%")
    convert(str(refusal.value))

    assert answers("differs: at most 5%") == [LABELS[number] for number in numbers]

    pd.DataFrame({"text": TEXTS, "label": numbers}).to_csv("rest.csv", index=False)
    assert answers("accuracy: within 5% of m") == list(map(str, numbers))


@pytest.mark.usefixtures("numbers")
def test_every_way_to_name_the_model_leads_to_the_entry_that_works():
    head = "intents/model_head.pkl"
    for form in (head, "intents", {"embeddings": "intents"}, {"embeddings": "intents", "head": head}):
        with pytest.raises(InvalidInput, match=re.escape(f"write `{ENTRY}`, and convert")):
            member_from("m", form, Path())
