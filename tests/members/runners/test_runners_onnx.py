"""The ONNX runner: the graph's own answers, on graphs built by hand and exported from scikit-learn; what does not fit."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe import predict
from coe.errors import InvalidInput, Stale
from coe.io.data.dataset import DataSet, read_data
from coe.members.base import make_runner
from coe.members.code import check_unchanged, fingerprint
from coe.types import Member, Pool

pytest.importorskip("onnxruntime", reason="needs pip install '.[onnx]'")
import onnx
from onnx import TensorProto, helper, numpy_helper

from tests.members.runners.onnx_case import X, answers, expected, graph, pool


def test_logits_become_probabilities(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx")
    assert answers(pool(), tmp_path, X) == pytest.approx(expected(X), abs=1e-6)
    assert answers(pool(), tmp_path, X[:1]) == pytest.approx(expected(X[:1]), abs=1e-6)


def test_probabilities_of_the_graph_are_taken_as_they_are(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx", softmax=True)
    assert answers(pool({"output": "probabilities"}), tmp_path, X) == pytest.approx(expected(X), abs=1e-6)


def test_one_of_several_outputs_is_chosen_by_name(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx", second_output=True)
    chosen = pool({"output": "probabilities", "output_name": "probs"})
    assert answers(chosen, tmp_path, X) == pytest.approx(answers(pool({"output_name": "logits"}), tmp_path, X))


def test_huge_logits_are_certainties_and_not_nan(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx")
    found = answers(pool(), tmp_path, X * 1e4)
    assert (found.max(axis=1) == 1).all()


@pytest.mark.parametrize("dtype", [TensorProto.INT64, TensorProto.UINT8, TensorProto.DOUBLE, TensorProto.FLOAT16])
def test_items_are_fed_in_the_graphs_own_type(tmp_path: Path, dtype: int) -> None:
    graph(tmp_path / "m.onnx", dtype=dtype)
    whole = np.arange(12, dtype=np.float32).reshape(3, 4)
    assert answers(pool(), tmp_path, whole) == pytest.approx(expected(whole), abs=1e-5)


@pytest.mark.parametrize(("value", "found"), [(0.5, "0.5"), (300.0, "300.0"), (-1.0, "-1.0"), (np.nan, "nan")])
def test_numbers_that_the_graph_cannot_hold_are_not_rounded(tmp_path: Path, value: float, found: str) -> None:
    graph(tmp_path / "m.onnx", dtype=TensorProto.UINT8)
    batch = np.zeros((2, 4), dtype=np.float32)
    batch[1, 2] = value
    with pytest.raises(InvalidInput, match=rf"model 'm': the graph takes integers in 0..255, got {found}"):
        answers(pool(), tmp_path, batch)


@pytest.mark.parametrize(
    ("made", "changes", "message"),
    [
        ({"batch": 8}, {}, r"must take batches of any size, got \[8, 4\]; export it with a dynamic batch axis"),
        ({}, {"input_shape": (5,)}, r"must have the shape \['batch', 5\], the pool's input_shape, got \['batch', 4\]"),
        ({}, {"input_shape": (2, 2)}, r"must have the shape \['batch', 2, 2\]"),
        (
            {},
            {"classes": ("a", "b")},
            r"output 'logits' must have the shape \['batch', 2\], one column per class, got \['batch', 3\]",
        ),
        ({"second_output": True}, {}, "several outputs: select one with the option output_name, got logits, probs"),
        ({"dtype": TensorProto.UINT64}, {}, r"must have one of the types .*, got tensor\(uint64\)"),
        (
            {"item": (1,)},
            {"input_shape": (1,), "input_dtype": "text"},
            "is tensor.float., but the pool's items are text",
        ),
    ],
)
def test_a_graph_that_does_not_fit_the_pool_is_refused(
    tmp_path: Path, made: dict[str, Any], changes: dict[str, Any], message: str
) -> None:
    graph(tmp_path / "m.onnx", **made) if "item" not in made else ragged(tmp_path / "m.onnx")
    with pytest.raises(InvalidInput, match=message):
        answers(pool(**changes), tmp_path, X)


def ragged(path: Path) -> None:
    """One number per item, spread over three classes."""
    node = helper.make_node("Tile", ["x", "times"], ["logits"])
    inputs = [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["batch", 1])]
    outputs = [helper.make_tensor_value_info("logits", TensorProto.FLOAT, ["batch", 3])]
    times = numpy_helper.from_array(np.array([1, 3], dtype=np.int64), "times")
    built = helper.make_graph([node], "tile", inputs, outputs, [times])
    onnx.save(helper.make_model(built, opset_imports=[helper.make_opsetid("", 17)], ir_version=9), str(path))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"weights": None}, "loads its graph from `weights`, an .onnx file, got no weights"),
        ({"weights": "gone.onnx"}, "gone.onnx does not exist"),
        ({"weights": "broken.onnx"}, "broken.onnx is not a graph that ONNX Runtime can run"),
        ({"model": "a:b"}, "got model 'a:b'"),
        (
            {"options": {"threads": 4}},
            "takes the options output, output_name, classes, gaps, leading_zeros, resize, .*, mean, std, got threads",
        ),
        ({"options": {"output": "votes"}}, "output must be logits or probabilities, got votes"),
        ({"options": {"output_name": "y"}}, "the graph has no output 'y', got logits"),
    ],
)
def test_members_that_cannot_load_are_refused(tmp_path: Path, changes: dict[str, Any], message: str) -> None:
    graph(tmp_path / "m.onnx")
    (tmp_path / "broken.onnx").write_bytes(b"not a graph")
    given = pool()
    member = given.members[0].model_copy(update=changes)
    with pytest.raises(InvalidInput, match=f"model 'm'.*{message}"):
        answers(given.model_copy(update={"members": (member,)}), tmp_path, X)


def test_logits_said_to_be_probabilities_are_refused(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx")
    with pytest.raises(InvalidInput, match="model 'm': must not return negative probabilities|sum to 1"):
        answers(pool({"output": "probabilities"}), tmp_path, X)


def test_the_fingerprint_covers_the_graph_and_its_external_data(tmp_path: Path) -> None:
    member = pool().members[0]
    graph(tmp_path / "m.onnx")
    seen = {fingerprint(member, tmp_path)}
    graph(tmp_path / "m.onnx", softmax=True)
    seen.add(fingerprint(member, tmp_path))
    graph(tmp_path / "m.onnx", external=True)
    seen.add(fingerprint(member, tmp_path))
    data = tmp_path / "m.onnx.data"
    runner = make_runner(member, pool(), tmp_path)
    runner.load()
    assert runner.predict(X) == pytest.approx(expected(X), abs=1e-6)
    assert runner.memory_gib() * 2**30 == (tmp_path / "m.onnx").stat().st_size + data.stat().st_size
    data.write_bytes(bytes(data.stat().st_size))
    seen.add(fingerprint(member, tmp_path))
    assert len(seen) == 4


@pytest.mark.parametrize("name", ["tensors.bin", "t" * 200], ids=["short", "long"])
def test_the_fingerprint_covers_external_data_of_any_name(tmp_path: Path, name: str) -> None:
    member = pool().members[0]
    path = graph(tmp_path / "m.onnx")
    onnx.save(onnx.load(path), path, save_as_external_data=True, location=name, size_threshold=0)
    certified = member.model_copy(update={"sha256": fingerprint(member, tmp_path)})

    # Stored plans have the fingerprint of the graph alone.
    (tmp_path / "alone").mkdir()
    shutil.copy(path, tmp_path / "alone")
    check_unchanged(member.model_copy(update={"sha256": fingerprint(member, tmp_path / "alone")}), tmp_path)

    (tmp_path / name).write_bytes(b"other weights")
    with pytest.raises(Stale, match=name):
        check_unchanged(certified, tmp_path)


@pytest.mark.parametrize("zipmap", [True, False], ids=["maps", "tensors"])
@pytest.mark.parametrize("kind", ["LogisticRegression", "DecisionTreeClassifier", "LinearSVC"])
def test_exports_of_scikit_learn_answer_as_before_and_need_no_options(tmp_path: Path, kind: str, zipmap: bool) -> None:
    """A tree that is certain says 1, and does not lose its certainty in a softmax."""
    to_onnx = pytest.importorskip("skl2onnx", reason="needs skl2onnx").to_onnx
    from sklearn import linear_model, svm, tree
    from sklearn.datasets import load_iris

    x, y = load_iris(return_X_y=True)
    x = x.astype(np.float32)
    names = np.array(["a", "b", "c"])
    made = {
        "LogisticRegression": linear_model.LogisticRegression(max_iter=500),
        "DecisionTreeClassifier": tree.DecisionTreeClassifier(random_state=0),
        "LinearSVC": svm.LinearSVC(),
    }[kind]
    fitted = made.fit(x, names[y])
    options = {"zipmap": zipmap} if kind != "LinearSVC" else {}
    (tmp_path / "m.onnx").write_bytes(to_onnx(fitted, x[:1], options=options).SerializeToString())
    given = pool()
    items, splits = np.array([f"i{i}" for i in range(len(x))]), np.full(len(x), "test")
    data = DataSet(x, y.astype(np.int64), items, splits, sample="traffic")  # two irises measure the same
    table = predict(given, tmp_path, data)
    assert table.probs is not None
    assert (names[table.answers[:, 0]] == fitted.predict(x)).all()
    if hasattr(fitted, "predict_proba"):
        assert table.probs[:, 0] == pytest.approx(fitted.predict_proba(x), abs=1e-5)


@pytest.mark.parametrize("zipmap", [True, False], ids=["maps", "tensors"])
def test_classes_of_an_export_are_matched_by_name(tmp_path: Path, zipmap: bool) -> None:
    to_onnx = pytest.importorskip("skl2onnx", reason="needs skl2onnx").to_onnx
    from sklearn.datasets import load_iris
    from sklearn.linear_model import LogisticRegression

    x, y = load_iris(return_X_y=True)
    x = x.astype(np.float32)
    fitted = LogisticRegression(max_iter=500).fit(x, np.array(["a", "b", "c"])[y])
    (tmp_path / "m.onnx").write_bytes(to_onnx(fitted, x[:1], options={"zipmap": zipmap}).SerializeToString())
    expected = fitted.predict_proba(x)[:, [2, 0, 1]]
    if not zipmap:
        with pytest.raises(InvalidInput, match="in the pool's order.*list the columns in the option classes"):
            answers(pool(classes=("c", "a", "b")), tmp_path, x)
    options = {} if zipmap else {"classes": ["a", "b", "c"]}
    assert answers(pool(options, classes=("c", "a", "b")), tmp_path, x) == pytest.approx(expected, abs=1e-5)


@pytest.mark.parametrize("zipmap", [True, False], ids=["maps", "tensors"])
def test_numbers_that_an_export_gives_are_named_by_the_option_classes(tmp_path: Path, zipmap: bool) -> None:
    to_onnx = pytest.importorskip("skl2onnx", reason="needs skl2onnx").to_onnx
    from sklearn.datasets import load_iris
    from sklearn.linear_model import LogisticRegression

    x, y = load_iris(return_X_y=True)
    x = x.astype(np.float32)
    fitted = LogisticRegression(max_iter=500).fit(x, y)
    (tmp_path / "m.onnx").write_bytes(to_onnx(fitted, x[:1], options={"zipmap": zipmap}).SerializeToString())
    named = pool({"classes": ["a", "b", "c"]}, classes=("c", "a", "b"))
    expected = fitted.predict_proba(x)[:, [2, 0, 1]]
    assert answers(named, tmp_path, x) == pytest.approx(expected, abs=1e-5)
    assert answers(named, tmp_path, x[:1]) == pytest.approx(expected[:1], abs=1e-5)


def test_probabilities_said_to_be_logits_are_refused(tmp_path: Path) -> None:
    graph(tmp_path / "m.onnx", softmax=True)
    with pytest.raises(
        InvalidInput, match="must return logits, but returns probabilities.*set the option output: probabilities"
    ):
        answers(pool({"output": "logits"}), tmp_path, X)


def test_a_graph_may_read_text(tmp_path: Path) -> None:
    """Two known words and everything else, from strings to logits inside the graph."""
    nodes = [
        helper.make_node(
            "LabelEncoder",
            ["x"],
            ["number"],
            domain="ai.onnx.ml",
            keys_strings=["good", "bad"],
            values_floats=[1.0, -1.0],
            default_float=0.0,
        ),
        helper.make_node("MatMul", ["number", "w"], ["logits"]),
    ]
    built = helper.make_graph(
        nodes,
        "words",
        [helper.make_tensor_value_info("x", TensorProto.STRING, ["batch", 1])],
        [helper.make_tensor_value_info("logits", TensorProto.FLOAT, ["batch", 3])],
        [numpy_helper.from_array(np.array([[20, -20, 0]], dtype=np.float32), "w")],
    )
    opsets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 2)]
    onnx.save(helper.make_model(built, opset_imports=opsets, ir_version=9), str(tmp_path / "m.onnx"))
    given = pool(input_shape=(1,), input_dtype="text")
    found = answers(given, tmp_path, np.array([["good"], ["bad"], ["größe"]]))
    assert found == pytest.approx(np.array([[1, 0, 0], [0, 1, 0], [1 / 3] * 3]), abs=1e-6)
    with pytest.raises(InvalidInput, match="the graph takes text, got float32"):
        answers(given, tmp_path, np.zeros((1, 1), dtype=np.float32))
    with pytest.raises(InvalidInput, match="is tensor.string., but the pool's items are float32"):
        answers(pool(input_shape=(1,)), tmp_path, np.zeros((1, 1), dtype=np.float32))


def answers_about(file: Path, rows: Path, **options: Any) -> np.ndarray:
    """The graph's probabilities about the rows of a table, of two classes."""
    data = read_data(rows)
    member = Member(name="m", runner="onnx", weights=file.name, options=options)
    fields = {"input_dtype": "record", "columns": data.columns} if data.columns else {}
    of = Pool(classes=("no", "yes"), input_shape=data.x.shape[1:], members=(member,), **fields)
    return answers(of, file.parent, data.x)


def test_a_graph_may_have_an_input_for_each_column(tmp_path: Path) -> None:
    """As skl2onnx exports a pipeline that was trained on a DataFrame; here the data have its columns in another order."""
    pandas, skl2onnx = pytest.importorskip("pandas"), pytest.importorskip("skl2onnx")
    from skl2onnx.common import data_types
    from sklearn.compose import make_column_transformer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder

    rng = np.random.default_rng(0)
    x = pandas.DataFrame({"age": rng.permutation(200), "city": rng.choice(["Rome", "Oslo", "none"], 200)})
    x["income"] = np.where(rng.random(200) < 0.2, np.nan, rng.normal(size=200).astype(np.float32))
    y = np.where((x["age"] > 90) ^ (x["city"] == "Oslo"), "yes", "no")
    steps = make_column_transformer((OneHotEncoder(), ["city"]), (SimpleImputer(), ["income"]), remainder="passthrough")
    model = make_pipeline(steps, LogisticRegression(max_iter=1000)).fit(x, y)
    types = {
        "age": data_types.Int64TensorType,
        "city": data_types.StringTensorType,
        "income": data_types.FloatTensorType,
    }
    graph = skl2onnx.convert_sklearn(model, initial_types=[(name, kind([None, 1])) for name, kind in types.items()])
    (tmp_path / "m.onnx").write_bytes(graph.SerializeToString())

    rows = x.replace({"city": {"none": None}})[["income", "age", "city"]].assign(label=y)
    rows.to_csv(tmp_path / "rows.csv", index=False)
    found = answers_about(tmp_path / "m.onnx", tmp_path / "rows.csv", gaps="none")
    np.testing.assert_allclose(found, model.predict_proba(x), atol=1e-5)
    with pytest.raises(
        InvalidInput, match=r"placeholder for missing values in 'city', .*: \{onnx: m.onnx, gaps: missing\}"
    ):
        answers_about(tmp_path / "m.onnx", tmp_path / "rows.csv")
    rows.assign(age=x["age"].astype(str) + " years").to_csv(tmp_path / "texts.csv", index=False)
    with pytest.raises(InvalidInput, match="input 'age' takes numbers, but the column contains text, got str"):
        answers_about(tmp_path / "m.onnx", tmp_path / "texts.csv", gaps="none")
    rows.assign(age=x["age"].where(x["age"] > 5)).to_csv(tmp_path / "gaps.csv", index=False)
    with pytest.raises(
        InvalidInput,
        match=r"'age' takes tensor\(int64\), which cannot represent missing values, .* export it with Float",
    ):
        answers_about(tmp_path / "m.onnx", tmp_path / "gaps.csv", gaps="none")


def test_one_input_takes_all_columns_of_a_table_with_gaps(tmp_path: Path) -> None:
    to_onnx = pytest.importorskip("skl2onnx").to_onnx
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline

    rng = np.random.default_rng(0)
    x = rng.normal(size=(200, 3)).astype(np.float32)
    x[rng.random(x.shape) < 0.2] = np.nan
    y = np.where(np.nan_to_num(x).sum(axis=1) > 0, "yes", "no")
    model = make_pipeline(SimpleImputer(), LogisticRegression()).fit(x, y)
    (tmp_path / "m.onnx").write_bytes(to_onnx(model, x[:1]).SerializeToString())
    cells = [["" if np.isnan(value) else repr(float(value)) for value in row] for row in x]
    lines = [",".join([*row, label]) for row, label in zip(cells, y, strict=True)]
    (tmp_path / "rows.csv").write_text("\n".join(["a,b,c,label", *lines]))
    kept = [int(item) - 1 for item in read_data(tmp_path / "rows.csv").items]
    found = answers_about(tmp_path / "m.onnx", tmp_path / "rows.csv")
    np.testing.assert_allclose(found, model.predict_proba(x[kept]), atol=1e-5)
