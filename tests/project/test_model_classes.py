"""Labels that lack a class of the models are accepted, and a wrong label column is refused with the right one."""

import re
from pathlib import Path

import numpy as np
import pytest

pytest.importorskip("xgboost", reason="needs pip install '.[dev]'")
import pandas as pd
import skops.io
import xgboost
from sklearn.linear_model import LogisticRegression

from coe.errors import InvalidInput
from tests.project.saved_case import offline, project

pytestmark = pytest.mark.slow

CLASSES = np.array(["rain", "snow", "sun"])
DAYS = pd.DataFrame(np.random.default_rng(0).normal(size=(600, 2)).round(3), columns=["wet", "warm"])
NUMBERS = np.where(DAYS.wet < 0, 2, np.where(DAYS.warm < -0.5, 1, 0))
HAS_NO_SNOW = NUMBERS != 1


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def linear(labels):
    model = LogisticRegression().fit(DAYS, labels)
    skops.io.dump(model, "m.skops")
    return model


def boosted():
    model = xgboost.XGBClassifier(n_estimators=5, n_jobs=1).fit(DAYS, NUMBERS)
    model.save_model("m.ubj")
    return CLASSES[model.predict(DAYS[HAS_NO_SNOW])].tolist()


@pytest.mark.parametrize("labels", [CLASSES[NUMBERS], 5 * NUMBERS], ids=["names", "numbers"])
def test_a_class_that_the_rows_lack_is_no_error(labels):
    model = linear(labels)
    DAYS.assign(label=labels)[HAS_NO_SNOW].to_csv("rest.csv", index=False)

    opened = project("m.skops")
    table = opened.predictions()

    assert table.classes == tuple(map(str, model.classes_))
    assert [table.classes[label] for label in table.labels] == list(map(str, labels[HAS_NO_SNOW]))
    assert offline(opened) == list(map(str, model.predict(DAYS[HAS_NO_SNOW])))


def test_a_model_with_numbered_classes_takes_their_names_from_another_model():
    linear(CLASSES[NUMBERS])
    expected = boosted()
    DAYS.assign(label=CLASSES[NUMBERS])[HAS_NO_SNOW].to_csv("rest.csv", index=False)

    assert offline(project("m.ubj", others="linear: m.skops")) == expected


def test_a_model_with_numbered_classes_alone_needs_their_names():
    expected = boosted()
    DAYS.assign(label=CLASSES[NUMBERS])[HAS_NO_SNOW].to_csv("rest.csv", index=False)

    with pytest.raises(InvalidInput, match=r"list all of its classes in `data\.classes`"):
        offline(project("m.ubj"))
    assert offline(project("m.ubj", "{file: rest.csv, classes: [rain, snow, sun]}")) == expected


def test_the_remedy_works_if_the_rows_and_the_model_each_lack_a_class():
    model = linear(CLASSES[NUMBERS])
    DAYS.assign(label=np.where(HAS_NO_SNOW, CLASSES[NUMBERS], "fog")).to_csv("rest.csv", index=False)

    with pytest.raises(InvalidInput, match="same classes as the data") as refusal:
        offline(project("m.skops"))
    classes = re.search(r"`data.classes`: (\[.*?\])", str(refusal.value))[1]

    assert offline(project("m.skops", f"{{file: rest.csv, classes: {classes}}}")) == model.predict(DAYS).tolist()


def test_the_column_with_the_models_classes_is_proposed_instead_of_a_renaming():
    model = linear(CLASSES[NUMBERS])
    DAYS.assign(sky=CLASSES[NUMBERS], city=np.resize(["Lima", "Oslo", "Rome"], 600)).to_csv("rest.csv", index=False)

    with pytest.raises(InvalidInput, match="must name the column with the classes of m") as refusal:
        offline(project("m.skops", "{file: rest.csv, label: city}"))
    data = re.search("`data: (.*)`", str(refusal.value))[1]

    assert offline(project("m.skops", data)) == model.predict(DAYS).tolist()


def test_labels_of_one_class_that_no_model_knows_are_refused():
    linear(CLASSES[NUMBERS])
    DAYS.assign(label="fog").to_csv("rest.csv", index=False)

    with pytest.raises(InvalidInput, match="has labels of only one class, got fog"):
        offline(project("m.skops"))


def test_a_diagnosis_names_no_library_that_the_project_lacks():
    linear(CLASSES[NUMBERS])
    DAYS.assign(wet=0, label=np.resize(CLASSES[[1, 1, 1, 0, 2]], 600)).to_csv("rest.csv", index=False)

    notes = " ".join(project("m.skops").stages.predictions.notes())

    assert "no better than always answering" in notes
    assert "XGBoost" not in notes


def exported(labels, *, zipmap=True):
    to_onnx = pytest.importorskip("skl2onnx", reason="needs skl2onnx").to_onnx
    x = DAYS.to_numpy(np.float32)
    model = LogisticRegression().fit(x, labels)
    Path("m.onnx").write_bytes(to_onnx(model, x[:1], options={"zipmap": zipmap}).SerializeToString())
    return model.predict(x)


def test_a_class_of_a_zipmap_that_the_rows_lack_is_no_error():
    own = exported(CLASSES[NUMBERS])
    DAYS.assign(label=CLASSES[NUMBERS])[HAS_NO_SNOW].to_csv("rest.csv", index=False)

    assert offline(project("m.onnx")) == own[HAS_NO_SNOW].tolist()


def test_the_option_classes_is_proposed_for_an_export_only_where_it_renames_its_labels():
    other_names = np.array(["a", "b", "c"])
    DAYS.assign(label=CLASSES[NUMBERS]).to_csv("rest.csv", index=False)

    exported(other_names[NUMBERS], zipmap=False)
    with pytest.raises(InvalidInput, match="make it return the names of the data"):
        project("m.onnx").predictions()

    own = exported(other_names[NUMBERS])
    with pytest.raises(InvalidInput, match="in the model's order") as refusal:
        project("m.onnx").predictions()

    (key,) = re.findall("`(.*?)`", refusal.value.problems[0].remedy)
    assert offline(project(f"{{onnx: m.onnx, {key}}}")) == CLASSES[np.searchsorted(other_names, own)].tolist()
