"""`text_headlines`: the headlines of the test rows of AG News, with their topics."""

from __future__ import annotations

import csv
from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Repository
from benchmarks.datasets.formats import write_csv

AG_NEWS = Repository(
    "mhjabreel/CharCnn_Keras",
    "555590db4219b1243abb1918effd6a7425a2d75f",
    "Non-commercial use only",
    "A copy of AG News (collected by Gulli; topics selected by Zhang, Zhao and LeCun, NIPS 2015)",
)
TOPICS = {"1": "world", "2": "sports", "3": "business", "4": "science and technology"}


def convert(downloads: Downloads, folder: Path) -> None:
    with downloads[AG_NEWS]["data/ag_news_csv/test.csv"].open(encoding="utf-8", newline="") as file:
        rows = [{"text": headline, "topic": TOPICS[topic]} for topic, headline, _ in csv.reader(file)]
    write_csv(folder / "headlines.csv.gz", rows)


DATA_SET = DataSet("text_headlines", (AG_NEWS,), convert)
