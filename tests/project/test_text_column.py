"""Models that read one text column of a table with other columns."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline

from coe.errors import InvalidInput
from coe.members.runners.sklearn_runner import save_estimator
from tests.project.saved_case import assert_answers, project

pytestmark = pytest.mark.slow

BY_STARS = "by_stars: {function: 'stars_model:predict', columns: [stars]}"


@pytest.fixture
def reviews(tmp_path, monkeypatch):
    """Save a table of reviews and a pipeline that reads their texts, and return both."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")

    stars = np.random.default_rng(0).integers(1, 6, 120)
    texts = [f"visit {row} was {'great' if count > 3 else 'awful'}" for row, count in enumerate(stars)]
    table = pd.DataFrame({"stars": stars, "review": texts, "label": np.where(stars > 3, "happy", "sad")})
    table.to_csv("rest.csv", index=False)

    pipeline = make_pipeline(TfidfVectorizer(), LogisticRegression()).fit(table["review"], table["label"])
    save_estimator(pipeline, Path("m.skops"))
    Path("stars_model.py").write_text("def predict(rows):\n    return ['happy'] * len(rows)\n")
    return table, pipeline


def test_a_vectorizer_gets_its_column_while_another_model_reads_numbers(reviews):
    table, pipeline = reviews
    opened = project("{sklearn: m.skops, columns: [review]}", others=BY_STARS)

    assert_answers(opened, pipeline.predict(table["review"]), table[["stars", "review"]].to_dict("records"))


@pytest.mark.usefixtures("reviews")
def test_a_vectorizer_without_a_text_column_is_refused():
    with pytest.raises(InvalidInput, match="needs exactly one text column"):
        project("{sklearn: m.skops, columns: [stars, review]}").predictions()
