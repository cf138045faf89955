"""The labels of models of the hub against the classes of the data."""

from __future__ import annotations

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.members.hub.classes import ClassMap
from coe.types import Member, Pool


def matched(labels: str, classes: str) -> ClassMap:
    pool = Pool(classes=classes.split("|"), input_shape=(1,), members=(Member(name="m"),))
    return ClassMap.of(labels.split("|"), pool, "model 'm'")


@pytest.mark.parametrize(
    ("labels", "classes", "read"),
    [
        ("LABEL_0|LABEL_1", "1|0", "0|1"),
        ("LABEL_0|LABEL_1|LABEL_2", "0|2", "0|1|2"),
        ("0|1", "LABEL_0|LABEL_1", "LABEL_0|LABEL_1"),
        ("NEGATIVE|POSITIVE", "0|1", "0|1"),
        ("Positive|Neutral|Negative", "negative|positive", "positive|Neutral|negative"),
        ("crane|tabby, tabby cat|crane|sea lion", "crane|sea_lion|tabby", "crane|tabby|crane|sea_lion"),
        ("Cardigan, corgi|cardigan|hen", "cardigan|hen", "Cardigan, corgi|cardigan|hen"),
    ],
)
def test_labels_are_read_as_classes(labels: str, classes: str, read: str) -> None:
    assert "|".join(matched(labels, classes).in_order) == read


@pytest.mark.parametrize(
    ("labels", "classes"),
    [
        ("negative|neutral|positive", "neg|neutral|pos"),
        ("LABEL_0|LABEL_1|LABEL_2", "1|2|3"),
        ("LABEL_0|LABEL_1|LABEL_2", "1|2"),
        ("LABEL_0|LABEL_1|LABEL_2", "bad|good"),
    ],
)
def test_labels_that_may_mean_several_things_are_refused(labels: str, classes: str) -> None:
    with pytest.raises(InvalidInput, match="in the model's order"):
        matched(labels, classes)


def test_outputs_of_one_name_add_up_and_the_highest_stays_the_answer() -> None:
    scores = np.array([[0.5, 0.2, 0.3, 0], [0.3, 0.4, 0.3, 0], [0.1, 0.1, 0.1, 0.7]], dtype=np.float32)
    found = matched("crane|hen|crane|cat", "crane|hen").probabilities(scores)
    assert found == pytest.approx(np.array([[0.8, 0.2], [0.4, 0.6], [0, 0]]))
