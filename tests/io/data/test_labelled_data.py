"""Labelled data as people have them: what is read, what is left out and why, and what damaged files do."""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.io.data.dataset import read_data
from coe.io.storage.files import read_any, read_predictions, write_predictions
from tests.support import factories

N = 3000
RNG = np.random.default_rng(5)
X = RNG.normal(size=(N, 3)).astype(np.float32)
Y = np.where(X[:, 0] > 0, "yes", "no")


def written(path: Path, text: str) -> Path:
    path.write_text(text, encoding="utf-8")
    return path


def csv_file(path: Path, x: np.ndarray = X, y: np.ndarray = Y) -> Path:
    lines = [",".join([*map(repr, map(float, row)), label]) for row, label in zip(x, y, strict=True)]
    return written(path, "width,height,depth,label\n" + "\n".join(lines) + "\n")


def as_parquet(path: Path) -> None:
    arrow = pytest.importorskip("pyarrow", reason="needs pyarrow")
    from pyarrow import parquet

    columns = {"width": X[:, 0], "height": X[:, 1], "depth": X[:, 2], "label": Y.tolist()}
    parquet.write_table(arrow.table(columns), path)


def as_json_lines(path: Path) -> None:
    written(path, "\n".join(json.dumps({"x": x.tolist(), "label": y}) for x, y in zip(X, Y.tolist(), strict=True)))


FORMATS: dict[str, Callable[[Path], object]] = {
    "data.csv": csv_file,
    "data.csv.gz": lambda path: path.write_bytes(gzip.compress(csv_file(path).read_bytes())),
    "data.tsv": lambda path: written(path, csv_file(path).read_text().replace(",", "\t")),
    "decimal commas.csv": lambda path: written(path, csv_file(path).read_text().replace(",", ";").replace(".", ",")),
    "data.parquet": as_parquet,
    "data.jsonl": as_json_lines,
    "data.npz": lambda path: np.savez(path, x=X.astype(np.float64), y=Y),
}


@pytest.mark.parametrize("name", FORMATS)
def test_the_same_rows_are_the_same_data_in_every_format(tmp_path: Path, name: str) -> None:
    FORMATS[name](tmp_path / name)
    data = read_data(tmp_path / name)
    assert (data.x.dtype, data.classes) == (np.float32, ("no", "yes"))
    np.testing.assert_array_equal(data.x, X)
    assert [data.classes[y] for y in data.y] == Y.tolist()
    csv_file(tmp_path / "same.csv")
    assert (data.splits == read_data(tmp_path / "same.csv").splits).all()


def test_numbers_may_be_decimals_or_texts(tmp_path: Path) -> None:
    arrow = pytest.importorskip("pyarrow", reason="needs pyarrow")
    from pyarrow import parquet

    parquet.write_table(
        arrow.table({"f": [Decimal("1.50"), Decimal("2.25")], "label": ["a", "b"]}), tmp_path / "d.parquet"
    )
    assert read_data(tmp_path / "d.parquet").x.tolist() == [[1.5], [2.25]]
    for first, second in ((1, "2"), ("1", 2)):
        rows = [{"f": first, "label": "a"}, {"f": second, "label": "b"}]
        assert read_data(written(tmp_path / "d.jsonl", "\n".join(map(json.dumps, rows)))).x.tolist() == [[1], [2]]


def test_texts_take_the_room_of_their_own_length(tmp_path: Path) -> None:
    """One long text among many; an array of NumPy's str would take 800 MB, and csv itself refuses such a cell."""
    long = "word " * 40_000
    rows = [f'"{long}",a', *(f"text {i},{'ab'[i % 2]}" for i in range(999))]
    data = read_data(written(tmp_path / "t.csv", "text,intent\n" + "\n".join(rows)), label="intent")
    assert data.is_text
    assert (data.x[0, 0], data.x.shape) == (long, (1000, 1))


def test_pictures_in_a_folder_for_each_class(tmp_path: Path) -> None:
    image = pytest.importorskip("PIL.Image", reason="needs Pillow")
    for kind, shade in (("cat", 0), ("dog", 255)):
        (tmp_path / kind).mkdir()
        for number in range(3):
            image.new("RGB", (4, 2), (shade, number, 0)).save(tmp_path / kind / f"{number}.png")
    (tmp_path / "cat" / "notes.txt").touch()
    (tmp_path / "cat" / "._0.png").write_bytes(b"\0\5\x16\7")  # what a Mac puts into its archives
    (tmp_path / "__MACOSX" / "cat").mkdir(parents=True)
    data = read_data(tmp_path)
    assert (data.x.shape, data.x.dtype, data.classes) == ((6, 3, 2, 4), np.float32, ("cat", "dog"))
    assert data.items.tolist()[3] == "dog/0.png"
    assert data.x[:, 0].mean(axis=(1, 2)).tolist() == [0, 0, 0, 1, 1, 1]
    image.new("RGB", (5, 2)).save(tmp_path / "dog" / "9.png")
    assert read_data(tmp_path).is_picture, "pictures of several sizes stay files"


def test_photos_are_upright_and_deep_shades_are_kept(tmp_path: Path) -> None:
    image = pytest.importorskip("PIL.Image", reason="needs Pillow")
    ramp = np.linspace(0, 2**16 - 1, 64).reshape(8, 8).astype(np.uint16)
    turned = image.Exif()
    turned[0x0112] = 3  # the camera was upside down
    for kind in "abc":
        (tmp_path / kind).mkdir()
    plain = image.fromarray((ramp // 257).astype(np.uint8))
    plain.save(tmp_path / "a" / "1.png")
    plain.rotate(180).save(tmp_path / "b" / "1.png", exif=turned)
    image.fromarray(ramp).save(tmp_path / "c" / "1.png")
    first, *others = read_data(tmp_path).x
    assert first.max() == 1
    for other in others:
        np.testing.assert_allclose(other, first, atol=1 / 255)


def test_indicators_lists_of_one_label_and_excels_first_line_are_read(tmp_path: Path) -> None:
    table = read_data(written(tmp_path / "d.csv", "sep=;\nport_C;port_S;label\nTrue;False;yes\nFalse;True;no\n"))
    assert (table.x.tolist(), table.features) == ([[1, 0], [0, 1]], ("port_C", "port_S"))
    with pytest.raises(InvalidInput, match=r"d.csv:3: must have 2 cells"):
        read_data(written(tmp_path / "d.csv", "sep=,\nf,label\n1\n"))
    rows = [{"text": "good", "label": ["positive"]}, {"text": "bad", "label": ["negative"]}]
    data = read_data(written(tmp_path / "d.jsonl", "\n".join(map(json.dumps, rows))))
    assert data.classes == ("negative", "positive")
    rows[1]["label"] = ["negative", "short"]
    with pytest.raises(InvalidInput, match=r"d.jsonl:2: label: every row needs exactly one label, got 2 labels"):
        read_data(written(tmp_path / "d.jsonl", "\n".join(map(json.dumps, rows))))


def test_a_quotation_mark_in_a_file_with_tabs_swallows_no_rows(tmp_path: Path) -> None:
    lines = ['"a fine film , says one\t1', "dull\t0", 'he calls it a masterpiece"\t1', 'the "plot"\t0']
    data = read_data(written(tmp_path / "d.tsv", "\n".join(["text\tlabel", *lines]) + "\n"))
    assert data.x[:, 0].tolist() == [line.partition("\t")[0] for line in lines]
    data = read_data(written(tmp_path / "d.tsv", 'text\tlabel\n"two\nlines"\t1\n"a ""word"""\t0\n'))
    assert data.x[:, 0].tolist() == ["two\nlines", 'a "word"']


@pytest.mark.parametrize(
    ("header", "label"),
    [
        ("f0,f1,label", "label"),
        ("x,y,Target", "Target"),
        ("id,f1,y", "y"),
        (",f1,species", "species"),
    ],
    ids=["by-name", "y-is-a-feature", "y", "the-only-names"],
)
def test_the_label_column_is_found_where_it_is_plain(tmp_path: Path, header: str, label: str) -> None:
    rows = "\n".join(f"{i},{i % 7}.5,{'ab'[i % 2]}" for i in range(50))
    data = read_data(written(tmp_path / "d.csv", f"{header}\n{rows}"), sample="traffic")
    assert data.found is not None
    assert (data.found.label, data.classes) == (label, ("a", "b"))
    assert data.x.shape[1] == (1 if header.startswith(("id", ",")) else 2), "row numbers are no feature"


@pytest.mark.parametrize("index", ["", "Unnamed: 0", "__index_level_0__"])
def test_the_index_of_pandas_is_no_feature(tmp_path: Path, index: str) -> None:
    """It would make every copy a row of its own."""
    rows = "".join(f"{i},{i},{i % 9},{'ab'[i % 2]}\n" for i in range(90))
    data = read_data(written(tmp_path / "d.csv", f"id,{index},f,label\n{rows}"))
    assert (data.features, len(data)) == (("f",), 9)
    assert read_data(written(tmp_path / "e.csv", f"a,{index},f,label\n{rows}")).features == ("a", "f")


def test_classes_are_in_the_order_that_scikit_learn_gives_them(tmp_path: Path) -> None:
    def classes(*labels: str) -> tuple[str, ...] | None:
        rows = "\n".join(f"{i},{label}" for i, label in enumerate(labels))
        return read_data(written(tmp_path / "d.csv", f"f,label\n{rows}")).classes

    assert classes("10", "9", "2") == ("2", "9", "10")
    assert classes("1.0", "0.0") == ("0", "1")
    assert classes("b", "B", "a") == ("B", "a", "b")
    assert classes("007", "7") == ("007", "7")


def test_tables_are_read_as_spreadsheets_and_macs_save_them(tmp_path: Path) -> None:
    plain = read_data(written(tmp_path / "d.csv", "f,label\n1,Zoë\n2,a\n3,Zoë\n"))
    text = "f;label\r\n1;Zoë\r\n2;a\r\n3;Zoe\u0308\r\n;\r\n  \r\n"
    (tmp_path / "e.csv").write_bytes(text.encode("utf-16"))
    other = read_data(tmp_path / "e.csv")
    assert (other.classes, other.y.tolist()) == (plain.classes, plain.y.tolist()) == (("Zoë", "a"), [0, 1, 0])
    (tmp_path / "e.csv").write_bytes(text.encode("cp1252", errors="replace"))
    with pytest.raises(InvalidInput, match="save it as UTF-8"):
        read_data(tmp_path / "e.csv")


def test_labels_have_one_spelling_in_every_format(tmp_path: Path) -> None:
    image = pytest.importorskip("PIL.Image", reason="needs Pillow")
    names = ["caf\u00e9", "cafe\u0301", "eau"]
    np.savez(tmp_path / "named.npz", x=np.eye(3), y=np.array([*names[:2], "eau "]))
    np.savez(tmp_path / "classes.npz", x=np.eye(3), y=np.arange(3), classes=np.array(names))
    written(tmp_path / "d.jsonl", "".join(json.dumps({"\ufefff": n, "label": c}) + "\n" for n, c in enumerate(names)))
    for number, name in enumerate(names):
        (tmp_path / "pictures" / name).mkdir(parents=True)
        image.new("RGB", (4, 4), (number, 0, 0)).save(tmp_path / "pictures" / name / "1.png")
    for file in ("named.npz", "classes.npz", "d.jsonl", "pictures"):
        data = read_data(tmp_path / file)
        assert data.classes is not None
        assert sorted(data.classes[y] for y in data.y) == ["caf\u00e9", "caf\u00e9", "eau"], file
    assert read_data(tmp_path / "d.jsonl").features == ("f",)


def test_labels_of_arrays_may_be_truths_or_floats(tmp_path: Path) -> None:
    y = np.array([0, 1, 1])
    found = {}
    for name, labels in (("bool", y == 1), ("float", y.astype(np.float32))):
        np.savez(tmp_path / "d.npz", x=np.eye(3), y=labels)
        data = read_data(tmp_path / "d.npz")
        found[name] = data.classes, data.y.tolist()
    assert found == {"bool": (("False", "True"), [0, 1, 1]), "float": (None, [0, 1, 1])}
    np.savez(tmp_path / "d.npz", x=np.eye(3), y=y == 1, classes=np.array(["no", "yes"]))
    assert read_data(tmp_path / "d.npz").y.tolist() == [0, 1, 1]


def test_classes_that_may_be_one_are_named(tmp_path: Path) -> None:
    found = read_data(written(tmp_path / "d.csv", "f,label\n1,card\n2,Card\n3,rate\n")).found
    assert "counted as different classes: Card, card\n" in str(found)


def test_a_misspelt_label_is_named(tmp_path: Path) -> None:
    rows = "".join(f"{n},1,{'loyal' if n % 2 else 'new'}\n" for n in range(20))
    found = read_data(written(tmp_path / "d.csv", f"f,g,segment\n{rows}20,1,loyall\n")).found
    assert "classes with only one row: loyall\n" in str(found)


def test_an_empty_cell_makes_no_column_of_labels(tmp_path: Path) -> None:
    data = read_data(written(tmp_path / "d.csv", "f0,f1,segment\n1,2,a\n,3,b\n5,6,a\n"))
    assert (data.found and data.found.label, data.features) == ("segment", ("f0", "f1"))


REFUSED = {
    "no label": (
        "f0,f1\n1,2\n3,4",
        {},
        "d.csv: has no obvious label column, got f0, f1; if the rows have no labels, write `differs: at most 1%` under "
        "`promise` instead of `accuracy`; if they have labels, select one: `data: {file: d.csv, label: f1}`",
    ),
    "the likeliest labels": (
        "age,left,city,size\n30,0,1,2\n40,1,2,2\n50,0,3,2",
        {},
        "select one: `data: {file: d.csv, label: left}`",
    ),
    "a kind of goods": (
        "category,price,churn\n0,1.5,0\n1,2.5,1\n2,3.5,0",
        {},
        "several columns that could be the labels, got churn, category; select one: `data: {file: d.csv, label: churn}`",
    ),
    "no header": (
        "5.1,rose,3\n4.9,lily,2\n6.3,rose,1",
        {},
        "d.csv:1: needs a header line, got 5.1,rose,3; add one before the first row, such as f1,label,f3",
    ),
    "two labels": ("class,target,f\na,b,1", {}, "several columns that could be the labels, got target, class"),
    "wrong name": ("f0,kind\n1,a", {"label": "kinds"}, "has no column 'kinds' of labels; did you mean 'kind'?"),
    "not a number": (
        "f,label\n" + "1,a\n2,b\n" * 40 + "l2,a",
        {},
        "d.csv:82: f: must be a number, like almost all values in this column, got 'l2'; correct it, or remove the row",
    ),
    "infinite": ("f,label\n1,a\ninf,b", {}, "d.csv:3: f: must be a finite number, got 'inf'"),
    "no label in a row": ("f,label\n1,a\n2,", {}, "d.csv:3: label: every row needs a label, got an empty cell"),
    "a quantity": ("f,label\n1,0.5\n2,0.7", {}, "d.csv:2: label: labels must be names or integers, got '0.5'"),
    "thousands or decimals": (
        "f;g;kind\n1,500;2;a\n2;0;b",
        {},
        "d.csv:2: f: numbers must use a decimal point, and no thousands separators, got '1,500'",
    ),
    "commas between thousands": (
        'f,g,kind\n987.25,1,a\n"1,234.50",2,b',
        {},
        "d.csv:3: f: numbers must use a decimal point, and no thousands separators, got '1,234.50'",
    ),
    "spaces between thousands": (
        "f,g,kind\n52 000,1,a\n61 500,2,b",
        {},
        "d.csv:2: f: numbers must use a decimal point, and no thousands separators, got '52 000'",
    ),
    "points between thousands": (
        "f;g;kind\n987;0,5;a\n1.234;1,5;b",
        {},
        "d.csv:3: f: numbers must not contain points, because g uses decimal commas, got '1.234'; save them",
    ),
    "short row": ("f,label\n1,a\n2", {}, "d.csv:3: must have 2 cells, like line 1, got 1"),
    "open quote": ('f,label\n1,a\n2,"b\n3,c', {}, "is not valid CSV, got unexpected end of data; is a quotation mark"),
    "column twice": ("f,f,label\n1,2,a", {}, "d.csv:1: every column needs a unique name, got 'f' more than once"),
    "split": (
        "f,label,split\n1,a,dev",
        {},
        "d.csv:2: split: must be one of train, calibration, certification, test, got 'dev'",
    ),
    "nothing": ("", {}, "needs a header line and at least one row, got an empty file"),
}


@pytest.mark.parametrize(("text", "options", "message"), REFUSED.values(), ids=REFUSED)
def test_what_cannot_be_read_is_named(tmp_path: Path, text: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        read_data(written(tmp_path / "d.csv", text), **options)
    assert message in str(caught.value)


def test_an_unknown_format_lists_the_known(tmp_path: Path) -> None:
    with pytest.raises(
        InvalidInput, match=r"not in a supported data format, got '.ods'; supported: .csv, .tsv, .parquet"
    ):
        read_data(written(tmp_path / "d.ods", "f,label"))
    with pytest.raises(InvalidInput, match="did you mean .*d.ods"):
        read_data(tmp_path / "d.od")
    with pytest.raises(InvalidInput, match="is not an NPZ file; check the file extension"):
        read_data(csv_file(tmp_path / "d.npz"))


# --- Which rows count -------------------------------------------------------------------------------------------------


def test_copies_and_training_rows_are_left_out_and_told(tmp_path: Path) -> None:
    whole = csv_file(tmp_path / "d.csv", np.concatenate([X, X[:500]]), np.concatenate([Y, Y[:500]]))
    trained = csv_file(tmp_path / "train.csv", X[:1000], Y[:1000])
    data = read_data(whole, trained_on=[trained])
    assert len(data) == 2000
    assert data.found is not None
    assert (data.found.rows, data.found.trained_on, data.found.copies) == (3500, 1500, 0)
    assert str(read_data(whole).found).startswith(
        "d.csv: 3,500 rows of 3 numbers, 2 classes in column 'label'\n500 duplicates excluded: each distinct row counts once\n"
    )
    with pytest.raises(
        InvalidInput, match="has no held-out rows: a model was trained on every row; hold out labeled rows"
    ):
        read_data(trained, trained_on=[whole])
    with pytest.raises(InvalidInput, match=r"must have the same columns as the data, but is missing width"):
        read_data(whole, trained_on=[written(tmp_path / "other.csv", "height,depth,label\n1,2,a")])


def test_in_a_sample_of_traffic_copies_count_and_a_training_row_takes_one_away(tmp_path: Path) -> None:
    whole = csv_file(tmp_path / "d.csv", np.repeat(X[:500], 4, axis=0), np.repeat(Y[:500], 4))
    trained = csv_file(tmp_path / "train.csv", X[:100], Y[:100])
    data = read_data(whole, sample="traffic", trained_on=[trained, trained])
    assert len(data) == 2000 - 100
    sides = [set(data.splits[(data.x == row).all(axis=1)].tolist()) for row in X[100:500]]
    assert np.mean([len(side) > 1 for side in sides]) > 0.5, "each request is drawn by itself"


@given(seed=st.integers(0, 99), kept=st.integers(500, N))
def test_no_row_changes_sides_when_others_come_go_or_move(seed: int, kept: int) -> None:
    from coe.io.data.dataset import content_hashes, drawn_splits

    content = content_hashes(X)
    order = np.random.default_rng(seed).permutation(N)[:kept]
    assert (drawn_splits(content[order], seed) == drawn_splits(content, seed)[order]).all()


def test_splits_have_the_shares_that_they_should(tmp_path: Path) -> None:
    data = read_data(csv_file(tmp_path / "d.csv"))
    assert data.found is not None
    for name, share in (("calibration", 0.3), ("certification", 0.5), ("test", 0.2)):
        assert abs(data.found.splits[name] - share * N) < 4 * np.sqrt(N * share * (1 - share)), name
    given = csv_file(tmp_path / "g.csv")
    given.write_text(
        "\n".join(line + ("," + ("test" if n else "split")) for n, line in enumerate(given.read_text().split()))
    )
    assert set(read_data(given).splits.tolist()) == {"test"}


# --- Damaged files ----------------------------------------------------------------------------------------------------


def refusal(read: Callable[[Path], object], path: Path, content: bytes) -> str | None:
    """The message that refuses the file; None where it is read. Any other error fails the test."""
    path.write_bytes(content)
    try:
        read(path)
    except InvalidInput as error:
        return str(error)
    return None


FUZZED = settings(deadline=60_000, suppress_health_check=[HealthCheck.function_scoped_fixture])
"""The deadline, in milliseconds, is for what grows without bound; a busy machine may take its time."""
SMALL = slice(0, 30)


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """A small file of every format that has binary parts, as it should be."""
    folder = tmp_path_factory.mktemp("whole")
    arrays = {"x": X[SMALL], "y": Y[SMALL], "items": np.arange(30).astype(str)}
    np.savez(folder / "stored.npz", **arrays)
    np.savez_compressed(folder / "packed.npz", **arrays)
    write_predictions(folder / "predictions.npz", factories.table(n=40))
    (folder / "data.csv.gz").write_bytes(gzip.compress(csv_file(folder / "d.csv", X[SMALL], Y[SMALL]).read_bytes()))
    as_parquet(folder / "data.parquet")
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["stored.npz", "packed.npz", "predictions.npz", "data.csv.gz", "data.parquet"])
@FUZZED
@given(data=st.data())
def test_a_file_with_a_byte_changed_is_read_or_refused(
    tmp_path: Path, whole: dict[str, bytes], name: str, data: st.DataObject
) -> None:
    content = bytearray(whole[name])
    content[data.draw(st.integers(0, len(content) - 1))] = data.draw(st.integers(0, 255))
    message = refusal(read_predictions if name == "predictions.npz" else read_data, tmp_path / name, bytes(content))
    assert message is None or name in message


CELLS = st.sampled_from(
    [*'019.-e_",;\n\r\t\0 é', "nan", "inf", "label", "yes", "1e999", "[", "{", "}", "]", ":", "\\ud800", "null"]
)


@pytest.mark.parametrize("name", ["d.csv", "d.jsonl"])
@FUZZED
@given(start=st.sampled_from(["", "f,label\n1,a\n", '{"f": 1, "label": "a"}\n']), parts=st.lists(CELLS, max_size=40))
def test_any_text_is_read_or_refused(tmp_path: Path, name: str, start: str, parts: list[str]) -> None:
    message = refusal(read_data, tmp_path / name, (start + "".join(parts)).encode())
    assert message is None or name in message


YAML = st.sampled_from(
    [
        *"&*[]{}:,-?|>!%@`#'\"\n a01",
        "kind: scaling\n",
        "version: 1\n",
        "&a ",
        "*a ",
        "<<: ",
        "0x",
        "f" * 5000,
        "9" * 5000,
        "1e29",
        "[" * 3000,
    ]
)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["f.yaml", "f.json"])
@FUZZED
@given(parts=st.lists(YAML, max_size=40))
def test_any_yaml_is_read_or_refused(tmp_path: Path, name: str, parts: list[str]) -> None:
    message = refusal(read_any, tmp_path / name, "".join(parts).encode())
    assert message is None or name in message


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "a: &a [x,x,x,x,x,x,x,x,x]\n"
            + "".join(f"{b}: &{b} [{','.join([f'*{a}'] * 9)}]\n" for a, b in zip("abcdefgh", "bcdefghi", strict=True)),
            "that expand to more data than allowed",
        ),
        ("kind: scaling\nversion: 1\nmin_replicas: 0x" + "f" * 5000, "contains an unsupported value"),
        ("kind: scaling\nversion: 1\nmin_replicas: 1" + "0" * 29, r"min_replicas: must be <= 9\.0072e\+15"),
        ("kind: scaling\nversion: 1\nmin_replicas: " + "[" * 20000, "more than 50 levels deep"),
    ],
    ids=["anchors", "hexadecimal", "count", "deep"],
)
def test_yaml_that_would_fill_the_memory_is_refused(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        read_any(written(tmp_path / "f.yaml", text))


def test_training_rows_are_excluded_although_others_have_text_for_a_number(tmp_path):
    rows = [f"{row}.5,{2 * row}.25,{row % 2}" for row in range(100)]
    (tmp_path / "all.csv").write_text("\n".join(["a,b,label", *rows]))
    (tmp_path / "train.csv").write_text("\n".join(["a,b,label", *rows[:30], "40.5,unreadable,0"]))

    data = read_data(tmp_path / "all.csv", trained_on=[tmp_path / "train.csv"])

    assert sorted(data.x[:, 0]) == [row + 0.5 for row in range(30, 100)]
