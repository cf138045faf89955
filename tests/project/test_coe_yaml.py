"""Valid forms of `coe.yaml`, and the messages for invalid ones."""

from __future__ import annotations

from pathlib import Path

import pytest

import coe
from coe.errors import InvalidInput
from coe.project.file import read_project
from coe.project.quantities import increase, per_second, seconds, share

FILE = """\
models:
  ridge: ridge.skops
  large: {torch: "nets:large", weights: large.safetensors}
data: letters.csv
machines: [aws/c7i.xlarge, aws/g6.xlarge]
promise: {accuracy: within 1% of large, p99: 200 ms, load: 150/s}
"""


def written(folder: Path, text: str) -> Path:
    (folder / "coe.yaml").write_text(text)
    return folder


def test_short_forms_say_what_long_ones_say(tmp_path: Path) -> None:
    short = read_project(written(tmp_path, FILE))
    long = FILE.replace("letters.csv", "{file: letters.csv}").replace(
        "within 1% of large, p99: 200 ms, load: 150/s", "{within: 0.01, of: large}, p99: 0.2, load: 150"
    )
    assert read_project(written(tmp_path, long)) == short
    assert short.promise is not None
    workload = short.promise.workload("large", short.promise.load)
    assert (workload.rate_per_s, workload.latency_s, workload.latency_quantile) == (150, 0.2, 0.99)
    assert (workload.reference, workload.max_accuracy_loss, workload.delta) == ("large", 0.01, 0.05)


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("200 ms", "fast", "coe.yaml:6: promise.p99: must be a duration such as 200 ms"),
        ("of large,", "of larg,", "coe.yaml:6: promise.accuracy: no model is named 'larg'; did you mean 'large'?"),
        ("load:", "laod:", "promise.laod: is not a known key; did you mean 'load'?"),
        ("machines:", "machine:", "coe.yaml:5: machine: is not a known key; did you mean 'machines'?"),
        ("p99: 200 ms, ", "", "promise: needs exactly one latency SLO, such as p99: 200 ms"),
        ("1%", "120%", "must be a percentage such as 1%"),
        ("machines:", "most_tiers: 1\nmachines:", "coe.yaml:5: most_tiers: must be 2 or 3, got 1"),
    ],
)
def test_a_mistake_names_file_line_key_rule_and_remedy(tmp_path: Path, old: str, new: str, told: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        read_project(written(tmp_path, FILE.replace(old, new)))
    assert told in str(caught.value)


def test_a_misspelt_key_is_one_mistake(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read_project(written(tmp_path, FILE.replace("load:", "laod:")))
    assert len(caught.value.problems) == 1


def test_mistakes_in_data_and_models_are_told_together(tmp_path: Path) -> None:
    (tmp_path / "letters.csv").write_text("x,y,letter\n1,2,a\n2,3,b\n")
    text = FILE.replace("letters.csv", "{file: letters.csv, label: kind}").replace(
        "large: {", "trees: trees.onnx\n  large: {"
    )
    with pytest.raises(InvalidInput) as caught:
        coe.open(written(tmp_path, text)).pool  # noqa: B018
    told = [str(problem) for problem in caught.value.problems]
    assert "has no column 'kind' of labels; its columns are: x, y, letter" in told[0]
    assert [line.partition(": must")[0] for line in told[1:3]] == ["coe.yaml: models.ridge", "coe.yaml: models.trees"]


def test_a_project_is_called_after_its_folder(tmp_path: Path) -> None:
    names = []
    for folder in ("my shop", "Kündigung März (2)", "мой", "твой"):
        (tmp_path / folder).mkdir()
        names.append(coe.open(written(tmp_path / folder, FILE)).name)
    assert names[:2] == ["my-shop", "Kundigung-Marz-2"]
    assert names[2] != names[3]
    assert all(name.isascii() for name in names)


def test_a_folder_without_a_file_says_how_to_get_one(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="does not exist; create one in .*: coe init"):
        read_project(tmp_path)


@pytest.mark.parametrize(
    ("read", "text", "value"),
    [
        (seconds, "200 ms", 0.2),
        (seconds, "1.5s", 1.5),
        (seconds, 2, 2.0),
        (per_second, "150/s", 150.0),
        (per_second, "1,500/s", 1500.0),
        (per_second, "30 per minute", 0.5),
        (per_second, "8.64M/day", 100.0),
        (share, "1%", 0.01),
        (share, "0.5 points", 0.005),
        (share, 0.25, 0.25),
        (increase, "0%", 0.0),
        (increase, "150%", 1.5),
    ],
)
def test_amounts_are_read_as_people_write_them(read: object, text: object, value: float) -> None:
    assert read(text) == pytest.approx(value)  # type: ignore[operator]


@pytest.mark.parametrize(
    ("read", "text"),
    [
        (seconds, "0 ms"),
        (seconds, 200),
        (per_second, "150"),
        (per_second, "1,5/s"),
        (share, "0%"),
        (share, True),
        (increase, "10"),
    ],
)
def test_amounts_without_a_meaning_are_refused(read: object, text: object) -> None:
    with pytest.raises(ValueError, match="must be"):
        read(text)  # type: ignore[operator]
