"""A model's file with the values of withheld rows leaves only on request, whatever its format."""

import json
import pickle
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import pytest
import skops.io
from sklearn.linear_model import LogisticRegression
from sklearn.neighbors import KNeighborsClassifier
from sklearn.preprocessing import OneHotEncoder

import coe
from coe.project.captured_data import check_uploads
from coe.scoring.jobs.inputs import ScoreOptions, ScoringProject
from coe.scoring.jobs.pilot import PilotRows
from coe.scoring.source import TableSource

pytestmark = pytest.mark.slow

NUMBERS = np.random.default_rng(0).normal(size=(300, 2)).round(3)
MAILS = np.array([f"customer{n % 60}@example.com" for n in range(300)])
DAYS = np.resize(["Monday", "Tuesday", "Wednesday"], 300)
LABELS = (NUMBERS[:, 0] > 0).astype(int)

TEXTS = "60 texts of the column `mail`"
ROWS = "an array with 300 rows of the data"


def pickled(protocol):
    return lambda value, name: Path(name).write_bytes(pickle.dumps(value, protocol))


def saved_array(value, name):
    (np.save if name.endswith(".npy") else np.savez_compressed)(name, value)


def as_json(value, name):
    Path(name).write_text(json.dumps(value))


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = pd.DataFrame(NUMBERS, columns=["a", "b"]).assign(mail=MAILS, day=DAYS, label=LABELS)
    rows.to_csv("rows.csv", index=False)
    Path("coe.yaml").write_text("models: {m: 'json:loads'}\ndata: rows.csv\n")


def upload(name, ignored):
    Path(".coeignore").write_text(ignored)
    check_uploads(coe.open("."), [Path(name)], [name], print)


@pytest.mark.parametrize(
    ("name", "write", "value", "finding"),
    [
        ("m.skops", skops.io.dump, OneHotEncoder().fit(MAILS[:, None].astype(object)), TEXTS),
        ("m.skops", skops.io.dump, KNeighborsClassifier(algorithm="brute").fit(NUMBERS, LABELS), ROWS),
        ("m.joblib", joblib.dump, OneHotEncoder().fit(MAILS[:, None]), TEXTS),
        ("m.joblib", joblib.dump, np.asfortranarray(NUMBERS), ROWS),
        ("m.pkl", pickled(2), np.asfortranarray(NUMBERS), ROWS),
        ("m.pkl", pickled(4), MAILS, TEXTS),
        ("m.pkl", pickled(5), NUMBERS, ROWS),
        ("m.npy", saved_array, NUMBERS, ROWS),
        ("m.npz", saved_array, MAILS, TEXTS),
        ("m.json", as_json, {"categories": sorted(set(MAILS))}, TEXTS),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_withheld_values_leave_only_on_request(name, write, value, finding):
    write(value, name)

    with pytest.raises(coe.InvalidInput, match=f"{name}: holds {finding}, although .*`!{name}`") as refusal:
        upload(name, "rows.csv")
    assert "example.com" not in str(refusal.value)

    upload(name, f"rows.csv\n!{name}")
    upload(name, "")


@pytest.mark.parametrize(
    ("name", "write", "value"),
    [
        ("m.skops", skops.io.dump, LogisticRegression().fit(NUMBERS, LABELS)),
        ("m.joblib", joblib.dump, OneHotEncoder().fit(DAYS[:, None])),
        ("m.npy", saved_array, NUMBERS + 1),
        ("vocab.json", as_json, MAILS.tolist()),
    ],
    ids=["weights", "few categories", "other rows", "vocabulary"],
)
def test_other_values_leave_without_a_warning(name, write, value, capsys):
    write(value, name)

    upload(name, "rows.csv")

    assert capsys.readouterr().out == ""


def test_a_job_on_the_withheld_table_searches_for_its_values():
    settings = {"models": {"m": {"function": "json:loads", "columns": ["a", "mail"]}}}
    as_json(settings | {"data": {"file": "rows.csv", "classes": [0, 1]}}, "coe.yaml")
    Path(".coeignore").write_text("rows.csv")
    as_json(MAILS.tolist(), "m.json")
    job = ScoringProject(coe.open("."), TableSource("rows.csv"), ScoreOptions(differs="2% from m"))
    PilotRows.read(job, 0)

    with pytest.raises(coe.InvalidInput, match=f"m.json: holds {TEXTS}, although .coeignore excludes rows.csv"):
        check_uploads(job, [Path("m.json")], ["m.json"], print)
