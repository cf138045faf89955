"""Ordinary networks in `Project.create`: several inputs, extra fields, regression, the labels' type, and errors."""

import ast
import inspect
import itertools
import json
import re
import threading

import jsonschema
import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LinearRegression, LogisticRegression

import coe
from coe.io.data.input_tensors import split_tensors
from coe.members.checks.synthetic_rows import synthetic_rows
from coe.project.label_types import to_labels
from coe.project.objects.examples import collect_examples
from coe.serving.http.predict_api import parsed_items, predict_schema
from coe.types.pool import InputTensor

pytestmark = pytest.mark.slow
torch = pytest.importorskip("torch", reason="needs torch")

ROWS = 130
RNG = np.random.default_rng(0)
X = torch.tensor(RNG.normal(size=(ROWS, 3)), dtype=torch.float32)
IDS = torch.tensor(RNG.integers(9, size=(ROWS, 2)))
Y = X.argmax(dim=1)
INDEX = torch.arange(ROWS)
TARGETS = 3 * X[:, 0].numpy() + 1


def create(folder, models, data, **keys):
    models = models if isinstance(models, dict) else {"large": models}
    timings = {name: {"core": {1: "10 ms" if name == "large" else "0.1 ms"}} for name in models}
    defaults = {"machines": ["aws/c7i.large"], "promise": {"p99": "2 s", "load": "1/s"}, "timings": timings}
    return coe.Project.create(folder / "shop", models=models, data=data, **(defaults | keys))


def loader(*tensors):
    """Return a loader whose last batch has two rows."""
    return torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*tensors), batch_size=64)


class Rows(torch.utils.data.Dataset):
    def __init__(self, make_row):
        self.make_row = make_row

    def __len__(self):
        return ROWS

    def __getitem__(self, row):
        return self.make_row(row)


class TwoInputs(torch.nn.Module):
    def forward(self, x, ids):
        return x + 0 * torch.nn.functional.one_hot(ids, 9).sum()


def regressor():
    layer = torch.nn.Linear(3, 1)
    layer.load_state_dict({"weight": torch.tensor([[3.0, 0, 0]]), "bias": torch.ones(1)})
    return layer


# --- Batches ----------------------------------------------------------------------------------------------------------


def one(x): ...
def two(x, ids): ...
def optional(x, ids=None, labels=None): ...
def whole(batch): ...


def with_dict(row):
    return {"x": X[row], "ids": IDS[row], "label": Y[row], "idx": row, "path": f"{row}.png"}


@pytest.mark.parametrize(
    ("forward", "data", "names"),
    [
        (one, loader(X, Y, INDEX), None),
        (one, Rows(lambda row: (X[row], Y[row], f"{row}.png", {"fold": 1})), None),
        (one, Rows(lambda row: {"image": X[row], "label": Y[row], "idx": row}), None),
        (one, (list(X), Y), None),
        (optional, loader(X, Y, INDEX), None),
        (two, loader(X, IDS, Y), ["", ""]),
        (two, loader(X, IDS, Y, INDEX), ["", ""]),
        (optional, loader(X, IDS, Y), ["", ""]),
        (optional, Rows(lambda row: (X[row], IDS[row], Y[row])), ["", ""]),
        (whole, ((X, IDS), Y), ["", ""]),
        (whole, Rows(lambda row: ((X[row], IDS[row]), Y[row])), ["", ""]),
        (two, ({"x": X, "ids": IDS}, Y), ["x", "ids"]),
        (two, {"x": X, "ids": IDS, "labels": Y}, ["x", "ids"]),
        (optional, Rows(with_dict), ["x", "ids"]),
        (whole, torch.utils.data.DataLoader(Rows(with_dict), batch_size=64), ["x", "ids"]),
    ],
)
def test_inputs_and_labels_are_found_in_a_batch(forward, data, names):
    examples = collect_examples(data, None, [inspect.signature(forward)])

    assert examples.y.tolist() == Y.tolist()
    assert [tensor.name for tensor in examples.tensors] == (names or [])

    inputs = examples.inputs if names else (examples.inputs,)
    for found, given in zip(inputs.values() if isinstance(inputs, dict) else inputs, (X, IDS), strict=False):
        np.testing.assert_array_equal(found, given.numpy(), strict=True)


def test_an_array_that_no_module_reads_is_named(tmp_path):
    with pytest.warns(UserWarning, match="data: mask is left out, because no module has a parameter of that name"):
        create(tmp_path, TwoInputs(), {"x": X, "ids": IDS, "mask": IDS, "label": Y})


def test_each_model_of_a_cascade_gets_the_inputs_that_it_takes(tmp_path):
    class Small(torch.nn.Module):
        def forward(self, x):
            return 3 * x

    def rule(batch):
        return batch["x"].argmax(axis=1)

    project = create(
        tmp_path,
        {"small": Small(), "rule": rule, "swapped": TwoInputs(), "large": TwoInputs()},
        {"ids": IDS, "x": X, "label": Y},
        preprocess={"swapped": lambda batch: (batch["x"], batch["ids"])},
        cascade=[{"ask": ["small", "rule", "swapped"], "answer_if": "all agree"}, "large"],
        promise={"accuracy": "within 10% of large", "p99": "2 s", "load": "1/s"},
    )

    assert project.predict({"ids": IDS, "x": X, "label": Y}, as_labels=True).tolist() == Y.tolist()
    assert split_tensors(synthetic_rows(project.pool, 32), project.pool.tensors)["ids"].min() == 0
    with pytest.raises(coe.InvalidInput, match="items: must have the keys ids, got x"):
        project.predict({"x": X})


# --- Requests ---------------------------------------------------------------------------------------------------------

NAMED = (InputTensor(name="x", shape=(2,)), InputTensor(name="id", dtype="int64"), InputTensor(name="on", dtype="bool"))
POSITIONAL = tuple(tensor.model_copy(update={"name": ""}) for tensor in NAMED)


def parse(value, layout):
    body = json.dumps({"items": [{"input": value}]}).encode()
    return parsed_items(body, (4,), map(str, itertools.count()), tensors=layout)["0"]


@pytest.mark.parametrize(
    ("value", "layout"), [({"on": True, "id": 7, "x": [0.5, 2]}, NAMED), ([[0.5, 2], 7, True], POSITIONAL)]
)
def test_a_request_has_the_tensors_or_their_flat_array(value, layout):
    jsonschema.validate({"items": [{"input": value}]}, predict_schema((4,), 1, tensors=layout))

    assert parse(value, layout).tolist() == parse([0.5, 2, 7, 1], layout).tolist() == [0.5, 2, 7, 1]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ({"x": [1, 2], "id": 7}, r"input: must be an object with the tensors x float32\[2\], id int64\[\], on bool"),
        ({"x": [1], "id": 7, "on": 1}, r"input.x: must have shape \(2,\), got \(1,\)"),
        ({"x": [1, [2]], "id": 7, "on": 1}, "input.x: must be nested lists of numbers"),
        ({"x": [1, None], "id": 7, "on": 1}, "input.x: must be nested lists of numbers"),
        ({"x": [1, 1e300], "id": 7, "on": 1}, "input: must not contain NaN, infinity"),
        ({"x": [1, 2], "id": 2**24 + 1, "on": 1}, "input.id: must contain only integers from -16,777,216"),
        ({"x": [1, 2], "id": 7, "on": 2}, "input.on: must contain only integers from 0 to 1"),
        ([1, 2, 7.5, 1], "input.id: must contain only integers"),
        ("text", "input: must be an object"),
    ],
)
def test_an_invalid_tensor_is_named(value, message):
    with pytest.raises(coe.InvalidInput, match=message):
        parse(value, NAMED)


def test_random_requests_are_parsed_or_refused():
    atoms = [0, 1, -1, 0.5, 2**70, 1e300, True, None, "1", {}, [], [[]], [1, 2], [[1, 2]], [1, 2, 3, 1], [True, 0.5]]
    rng = np.random.default_rng(0)

    for _ in range(500):
        values = [atoms[index] for index in rng.integers(len(atoms), size=3)]
        for value, layout in ((values, POSITIONAL), (dict(zip(("x", "id", "on"), values, strict=True)), NAMED)):
            try:
                item = parse(value, layout)
            except coe.InvalidInput:
                continue
            assert item.tolist() == [*values[0], *values[1:]]


# --- Outputs ----------------------------------------------------------------------------------------------------------


class MeanOfSoftmaxes(torch.nn.Module):
    def forward(self, x):
        return (x.softmax(dim=1) + (2 * x).softmax(dim=1)) / 2


class RoundedSoftmax(torch.nn.Module):
    def forward(self, x):
        return x.bfloat16().softmax(dim=1)


@pytest.mark.parametrize("module", [MeanOfSoftmaxes(), RoundedSoftmax()])
def test_a_modules_own_probabilities_are_not_flattened(tmp_path, module):
    table = create(tmp_path, module, (X, Y)).predictions()

    assert table.probs[:, 0] == pytest.approx(module(X).float().numpy()[table.items.astype(int)], abs=0.005)


@pytest.mark.parametrize(("kind", "threshold"), [("module", 0.5), ("function", -2), ("estimator", 3)])
def test_a_regression_answers_whether_its_threshold_is_reached(tmp_path, kind, threshold):
    models = {
        "module": torch.nn.Sequential(regressor(), torch.nn.Flatten(0)),
        "function": lambda x: 3 * x[:, 0] + 1,
        "estimator": LinearRegression().fit(X.numpy(), TARGETS),
    }
    project = create(tmp_path, models[kind], (X, TARGETS), threshold=threshold)

    assert (project.predict(X, as_labels=True) == (threshold <= TARGETS)).all()
    assert project.data.y.tolist() == (threshold <= TARGETS).tolist()


def test_a_classifier_stands_in_front_of_a_regression_with_named_classes(tmp_path):
    labels = np.where(TARGETS >= 2, "high", "low")
    models = {"small": LogisticRegression().fit(X.numpy(), labels), "large": regressor()}

    project = create(tmp_path, models, (X, TARGETS), threshold=2, classes=["low", "high"])

    answers = project.predictions().outputs(["small", "large"]).answers
    assert (answers == project.predictions().labels[:, None]).mean(axis=0) == pytest.approx([1, 1], abs=0.05)
    assert project.pool.member("large").threshold == {"high": 2}


# --- Labels -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "classes", "is_table"),
    [
        ([0, 1], None, False),
        ([False, True], None, False),
        (["0", "1"], None, False),
        ([0, 1], ["7", "cat"], False),
        (["cat", "7"], ["cat", "7"], False),
        ([-1.0, 22.0], None, True),
        ([10, 20], [10, 20], True),
    ],
)
def test_answers_can_be_compared_with_the_labels(tmp_path, values, classes, is_table):
    labels = np.array(values)[(X[:, 0] > 0).long()]
    x = pd.DataFrame(X.numpy(), columns=list("abc")) if is_table else X
    module = torch.nn.Linear(3, 2, bias=False)
    module.load_state_dict({"weight": torch.tensor([[-1.0, 0, 0], [1, 0, 0]])})

    create(tmp_path, module, (x, labels), classes=classes)
    project = coe.open(tmp_path / "shop")

    assert (project.predict(x, as_labels=True) == labels).all()
    assert {type(name) for name in project.predict(x)} == {str}


def test_the_type_of_the_labels_is_no_reason_for_a_new_test(tmp_path):
    project = create(tmp_path, torch.nn.Identity(), (X, Y), classes=list("abc"))
    fingerprint = project.stages.inputs.rows_fingerprint

    path = project.folder / "coe.yaml"
    path.write_text(re.sub(r",?\s*label_type: index", "", path.read_text()))

    assert (project.file.data.label_type, project.stages.inputs.rows_fingerprint) == (None, fingerprint)


def test_missing_answers_and_sets_become_labels():
    pool = coe.Pool(classes=("3", "22"), input_shape=(1,), members=(coe.Member(name="large"),))
    assert to_labels(np.array(["22", None]), pool, None).tolist() == [22, None]
    assert to_labels(np.array([], dtype=object), pool, None).dtype == np.int64

    pool = pool.model_copy(update={"labels": ("spam", "toxic")})
    assert to_labels(np.array(['["toxic"]', "[]"], dtype=object), pool, None).tolist() == [[0, 1], [0, 0]]


# --- Errors -----------------------------------------------------------------------------------------------------------

WITH_NAN = torch.where(INDEX[:, None] == 5, torch.nan, X)


@pytest.mark.parametrize(
    ("model", "data", "keys", "message"),
    [
        (regressor(), (X, TARGETS), {}, r"^data: must have classes as its labels.*such as threshold=\d"),
        (LinearRegression(), (X, Y), {}, "for a regression, pass .* threshold="),
        (regressor(), (X, TARGETS), {"threshold": 99}, "^threshold: must lie among the labels, which are from -"),
        (regressor(), (X, TARGETS), {"threshold": "high"}, "^threshold: must be a finite number"),
        (regressor(), (X, TARGETS), {"threshold": {"big": 1}}, "^threshold: applies only to .*, which are: large"),
        (regressor(), (X, np.where(TARGETS > 1, "a", "b")), {"threshold": 1}, r"pass classes=\['a', 'b'\] or"),
        (torch.nn.Identity(), (X, TARGETS), {"threshold": 1}, "'large': has a threshold, so it must return one number"),
        (torch.nn.Identity(), (WITH_NAN, Y), {}, "^data: inputs: must not contain NaN"),
        (torch.nn.Identity(), (X, -Y), {}, "^data: labels: class indices must not be negative"),
        (torch.nn.Identity(), loader(X, INDEX, Y), {}, r"labels directly after the inputs, in batch\[1\]"),
        (torch.nn.Identity(), loader(X, IDS, Y), {}, r"as \(\(first, second\), labels\)"),
        (
            TwoInputs(),
            ((WITH_NAN, IDS), Y),
            {},
            r"^data: inputs\[0\] must not contain NaN or infinity, got one in row 5",
        ),
        (TwoInputs(), ((X, IDS + 2**24), Y), {}, r"^data: inputs\[1\]: must contain only integers from"),
        (TwoInputs(), ({"x": X, "ids": IDS[:5]}, Y), {}, "got 130 in x, 5 in ids"),
        (
            TwoInputs(),
            ({"a": X, "b": IDS}, Y),
            {},
            r"'large': fails on the data, whose inputs are a float32\[3\], b int",
        ),
    ],
)
def test_an_error_names_the_users_argument(tmp_path, model, data, keys, message):
    with pytest.raises(coe.InvalidInput, match=message) as error:
        create(tmp_path, model, data, **keys)

    assert "saved-" not in str(error.value)


def test_a_regression_on_integers_is_pointed_to_the_threshold(tmp_path):
    with pytest.raises(coe.InvalidInput, match="returns one number per item, but there are 3 classes.*`threshold`"):
        create(tmp_path, regressor(), (X, Y)).predictions()


class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)


@pytest.mark.parametrize(
    ("attribute", "rule"),
    [
        (threading.Lock(), "cannot be saved because of its attribute `0.extra`"),
        (Unloadable(), "cannot be (saved|loaded after saving)"),
    ],
)
def test_the_entry_for_a_module_that_cannot_be_saved_works(tmp_path, attribute, rule):
    import safetensors.torch

    model = torch.nn.Sequential(torch.nn.Linear(3, 3))
    model[0].load_state_dict({"weight": torch.eye(3), "bias": torch.zeros(3)})
    model[0].extra = attribute
    with pytest.raises(coe.InvalidInput, match=f"^model 'large': {rule}") as error:
        create(tmp_path, model, (X, Y))

    call, path, entry = re.search(r"call (.*\)), define .* in (\S+), and pass (\{.*\})", str(error.value)).groups()
    exec(call, {"safetensors": safetensors, "model": model})
    with open(path, "w") as file:
        file.write("import torch\ndef build():\n    return torch.nn.Sequential(torch.nn.Linear(3, 3))")

    project = create(tmp_path, {"large": ast.literal_eval(entry)}, (X, Y))
    assert project.predict(X, as_labels=True).tolist() == model(X).argmax(dim=1).tolist()


def test_a_function_that_cannot_be_loaded_gets_an_entry(tmp_path):
    state = Unloadable()

    with pytest.raises(coe.InvalidInput, match="cannot be loaded after saving.*pass 'mymodels:predict' as the model"):
        create(tmp_path, lambda x: state and x, (X, Y))


# --- Exported programs ------------------------------------------------------------------------------------------------


class Neighbors(torch.nn.Module):
    def __init__(self, rows):
        super().__init__()
        self.register_buffer("rows", rows)

    def forward(self, x):
        return x + 0 * self.rows.sum()


def export(module, rows=2):
    return torch.export.export(module.eval(), (X[:rows],), dynamic_shapes=({0: torch.export.Dim.AUTO},))


def test_rows_inside_an_exported_program_are_named(tmp_path):
    with pytest.warns(UserWarning, match=r"large.pt2 holds `rows` \(50 items, with 50 from the rows of the data\)"):
        create(tmp_path, export(Neighbors(X[:50])), (X, Y))


def test_rows_of_one_of_several_inputs_are_named(tmp_path):
    model = TwoInputs()
    model.gallery = X[:50]

    with pytest.warns(UserWarning, match="`TwoInputs.gallery` .50 items, with 50 from the rows of the data"):
        create(tmp_path, model, ((X, IDS), Y))


@pytest.mark.parametrize("prepare", [export, lambda module: module], ids=["exported", "module"])
def test_a_view_is_saved_without_the_table_behind_it_and_alike_each_time(tmp_path, prepare):
    def saved():
        project = create(tmp_path, prepare(Neighbors(X[:1])), (X, Y))
        return next(project.folder.glob("saved-models/*")).read_bytes()

    content = saved()

    assert X[0].numpy().tobytes() in content
    assert X[1].numpy().tobytes() not in content
    assert saved() == content


def test_a_program_for_one_row_answers_batches(tmp_path):
    program = torch.export.export(TwoInputs(), (X[:1], IDS[:1]))

    assert create(tmp_path, program, ((X, IDS), Y)).predict((X, IDS), as_labels=True).tolist() == Y.tolist()
