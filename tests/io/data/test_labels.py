"""The remedies for a model whose classes are not those of the data."""

from __future__ import annotations

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.data.labels import alike, named, pool_classes, spelled, with_names
from coe.types import Member, Pool

POOL = Pool(classes=("cat", "dog"), input_shape=(1,), members=(Member(name="m", runner="callable", model="a:b"),))


@pytest.mark.parametrize(
    ("found", "remedy"),
    [
        (
            ["tench", "cock", "hen"],
            "use a model trained on these classes: none of this model's 3 classes is in the data",
        ),
        (["cat", "dog", "hen"], r"list all in `data.classes`: \[cat, dog, hen\].*rename the labels in the data$"),
        (["0", "1", "2"], "list all of its classes in `data.classes`, in the model's order"),
        (["chat", "chien"], "list them in the model's order"),
    ],
)
def test_each_kind_of_mismatch_has_its_remedy(found: list[str], remedy: str) -> None:
    with pytest.raises(InvalidInput, match=f"must have the same classes as the data: cat, dog.*{remedy}"):
        pool_classes(found, POOL, "model 'm'")


def test_the_option_classes_is_not_proposed_for_answers_that_it_cannot_rename() -> None:
    with pytest.raises(InvalidInput, match=r"make it return the names of the data$"):
        named(np.array(["chat", "chien"]), POOL, "model 'm'")


def test_unnamed_classes_of_transformers_are_the_numbers_of_the_data() -> None:
    digits = POOL.model_copy(update={"classes": ("0", "1", "2")})
    assert pool_classes(["LABEL_2", "LABEL_0", "LABEL_1"], digits, "model 'm'").tolist() == [2, 0, 1]
    with pytest.raises(InvalidInput, match="must have the same classes as the data: 1, 2"):
        pool_classes(["LABEL_0", "LABEL_1"], POOL.model_copy(update={"classes": ("1", "2")}), "model 'm'")


@pytest.mark.parametrize(
    ("names", "said"),
    [(["dog", "cat"], ["cat", "dog"]), (["1", "0"], ["0", "1"]), (["2", "1"], ["1", "0"])],
    ids=["names", "numbers from 0", "numbers from 1 are names already"],
)
def test_numbers_of_classes_become_names(names: list[str], said: list[str]) -> None:
    assert with_names(np.array([1, 0]), names, "model 'm'").astype(str).tolist() == said


@pytest.mark.parametrize(
    "written",
    [
        "caf\u00e9 ",
        "cafe\u0301",
        "\u00a0caf\u00e9",
        "\ufeffcaf\u00e9",
        "caf\u00e9\u200b",
        "ca\u00adf\u00e9\t",
        b"caf\xc3\xa9\r\n",
        "caf\u00e9\0",
    ],
    ids=[
        "space",
        "accent of its own",
        "non-breaking space",
        "byte-order mark",
        "no width",
        "soft hyphen",
        "bytes",
        "NUL",
    ],
)
def test_a_class_has_one_spelling(written: object) -> None:
    assert spelled(written) == "caf\u00e9"


def test_letters_that_look_different_stay_different() -> None:
    """A joiner changes the letters beside it, in Persian and in emoji."""
    assert spelled("\u0645\u06cc\u200c\u0634\u0648\u062f") != spelled("\u0645\u06cc\u0634\u0648\u062f")
    assert set(alike(("New\u00a0York", "New York", "york", "Rome"))) == {"New York", "New\u00a0York"}


def test_answers_in_several_spellings_are_one_class() -> None:
    assert named(np.array(["cat", "cat ", "dog"]), POOL, "model 'm'").argmax(axis=1).tolist() == [0, 0, 1]


def test_a_model_trained_on_two_spellings_of_a_class_is_refused() -> None:
    with pytest.raises(
        InvalidInput, match="differ only in surrounding spaces.*'cat', 'cat '; train it on cleaned labels"
    ):
        pool_classes(["cat", "cat ", "dog"], POOL, "model 'm'")
