"""`llm_qa_human`: the free-text answers of four models to 2,480 questions, with human judgments."""

from __future__ import annotations

from pathlib import Path

from benchmarks.datasets.dataset import DataSet, Downloads, Repository, read_subset
from benchmarks.datasets.formats import read_json, write_columns, write_csv
from benchmarks.datasets.llm_prices import PRICES, price_rows
from benchmarks.datasets.tokenizer import VOCABULARY, Tokenizer

EVOUNA = Repository(
    "wangcunxiang/QA-Eval",
    "90007d39d4ef0720984f80d56a586c66d6241e70",
    "Apache-2.0",
    "EVOUNA (Wang et al., Evaluating Open-QA Evaluation, NeurIPS 2023)",
)
PRICE_KEYS = {
    "fid": "together-ai-up-to-4b",
    "gpt35": "gpt-3.5-turbo-instruct",
    "chatgpt": "gpt-3.5-turbo-0301",
    "gpt4": "gpt-4-0314",
}
"""`gpt35` is taken to be text-davinci-003, and has the price of its successor."""


def convert(downloads: Downloads, folder: Path) -> None:
    items = {}
    for part in ("nq", "tq"):
        records = read_json(downloads[EVOUNA][f"EVOUNA/{part.upper()}.json"])
        items |= {f"{part}_{index}": records[index] for index in read_subset(f"evouna_{part}")}

    tokenizer = Tokenizer(downloads)
    questions = [item["question"] for item in items.values()]
    answers = {model: [str(item[f"answer_{model}"]) for item in items.values()] for model in PRICE_KEYS}
    tables = {
        "questions": {"question": questions, "prompt_tokens": [tokenizer.count(text) for text in questions]},
        "answers": answers,
        "right": {model: [int(item[f"judge_{model}"]) for item in items.values()] for model in PRICE_KEYS},
        "completion_tokens": {model: [tokenizer.count(text) for text in answers[model]] for model in PRICE_KEYS},
    }
    for table, columns in tables.items():
        write_columns(folder / f"{table}.csv.gz", {"item_id": list(items), **columns})
    write_csv(folder / "models.csv", price_rows(downloads, PRICE_KEYS))


DATA_SET = DataSet("llm_qa_human", (EVOUNA, PRICES, VOCABULARY), convert)
