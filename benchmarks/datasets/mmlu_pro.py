"""`llm_mmlu_pro`: the answers of 19 models to 8,423 multiple-choice questions of MMLU-Pro."""

from __future__ import annotations

import json
import re
import zipfile
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.datasets.dataset import DataSet, Downloads, Repository, read_subset
from benchmarks.datasets.formats import read_json, write_columns, write_csv
from benchmarks.datasets.llm_prices import PRICES, price_rows
from benchmarks.datasets.tokenizer import VOCABULARY, Tokenizer

MMLU_PRO = Repository(
    "TIGER-AI-Lab/MMLU-Pro",
    "f418b116db00b065c2aea046518d8fcf74d39872",
    "Apache-2.0",
    "MMLU-Pro's model outputs (Wang et al., NeurIPS 2024)",
)
GPT_4O = replace(MMLU_PRO, commit="ff991b5b7f14a383fd41da3987447ab6c08bf138", credit="GPT-4o's outputs for MMLU-Pro")
MODELS: dict[str, tuple[str | None, str]] = {
    "llama-2-7b": ("Llama-2-7b-hf", "replicate/meta/llama-2-7b"),
    "llama-2-13b": ("Llama-2-13b-hf", "replicate/meta/llama-2-13b"),
    "llama-3-8b": ("Meta-Llama-3-8B", "replicate/meta/llama-3-8b"),
    "llama-3-70b": ("Meta-Llama-3-70B", "replicate/meta/llama-3-70b"),
    "llama-3.1-8b-instruct": ("Meta-Llama-3_1-8B-Instruct", "together_ai/meta-llama/Meta-Llama-3.1-8B-Instruct-Turbo"),
    "llama-3.1-70b-instruct": (
        "Meta-Llama-3_1-70B-Instruct",
        "together_ai/meta-llama/Meta-Llama-3.1-70B-Instruct-Turbo",
    ),
    "mistral-7b-v0.1": ("Mistral-7B-v0.1", "replicate/mistralai/mistral-7b-v0.1"),
    "mistral-7b-instruct-v0.2": ("Mistral-7B-Instruct-v0.2", "mistral.mistral-7b-instruct-v0:2"),
    "mixtral-8x7b-instruct": ("Mixtral-8x7B-Instruct-v0.1", "together_ai/mistralai/Mixtral-8x7B-Instruct-v0.1"),
    "phi-3-mini-4k-instruct": ("Phi-3-mini-4k-instruct", "azure_ai/Phi-3-mini-4k-instruct"),
    "gemma-7b": ("gemma-7b", "groq/gemma-7b-it"),
    "yi-6b": ("Yi-6B", "deepinfra/01-ai/Yi-6B-200K"),
    "yi-34b": ("Yi-34B", "deepinfra/01-ai/Yi-34B-200K"),
    "qwen1.5-7b-chat": ("Qwen1.5-7B-Chat", "together-ai-4.1b-8b"),
    "qwen1.5-72b-chat": ("Qwen1.5-72B-Chat", "together-ai-41.1b-80b"),
    "command-r-v01": ("c4ai-command-r-v01", "cohere.command-r-v1:0"),
    "gemini-1.5-flash-002": ("gemini-1.5-flash-002", "gemini-1.5-flash-002"),
    "gemini-1.5-pro-002": ("gemini-1.5-pro-002", "gemini-1.5-pro-002"),
    "gpt-4o-2024-05-13": (None, "gpt-4o-2024-05-13"),
}
"""Each model's name in its archive's file name, and its entry in the price list. GPT-4o has a file per category."""
REFERENCE_MODEL = "llama-3.1-70b-instruct"
"""The run whose version of the questions is used. The authors corrected some of them between runs."""
INSTRUCTION = (
    "The following are multiple choice questions (with answers) about {category}. Think step by step and then finish "
    'your answer with "the answer is (X)" where X is the correct letter choice.\n\n'
)
LETTERS = "ABCDEFGHIJ"
ANSWER_PATTERNS = (r"answer is \(?([A-J])", r"(?m)^.*[aA]nswer:\s*([A-J])", r"(?s)^.*\b([A-J])\b")
"""The source's three steps: the requested phrase, a labeled answer, and the last letter that stands alone."""
UNREADABLE = "-"

Record = dict[str, Any]


def convert(downloads: Downloads, folder: Path) -> None:
    tokenizer = Tokenizer(downloads)
    question_ids = read_subset("mmlu_pro")
    reference = {record["question_id"]: record for record in _read_run(downloads, REFERENCE_MODEL)}
    items = [reference[question_id] for question_id in question_ids]
    questions = {
        "n_options": [len(item["options"]) for item in items],
        "gold": [item["answer"] for item in items],
        "prompt_tokens_0shot": [tokenizer.count(_prompt(item)) for item in items],
    }

    answers = {}
    completion_tokens = {}
    for model in MODELS:
        outputs = _outputs(_read_run(downloads, model), items)
        answers[model] = [None if output is None else extract_answer(output) for output in outputs]
        completion_tokens[model] = [-1 if output is None else tokenizer.count(output) for output in outputs]

    tables = {"questions": questions, "answers_reextracted": answers, "completion_tokens": completion_tokens}
    for table, columns in tables.items():
        write_columns(folder / f"{table}.csv.gz", {"question_id": question_ids, **columns})
    write_csv(folder / "models.csv", price_rows(downloads, {model: key for model, (_, key) in MODELS.items()}))


def extract_answer(output: str) -> str:
    """Return the letter that an output chooses."""
    for pattern in ANSWER_PATTERNS:
        if match := re.search(pattern, output):
            return match[1]
    return UNREADABLE


def _read_run(downloads: Downloads, model: str) -> list[Record]:
    name, _ = MODELS[model]
    if name is None:
        return [record for local in downloads[GPT_4O].values() for record in read_json(local)]

    with zipfile.ZipFile(downloads[MMLU_PRO][f"eval_results/model_outputs_{name}_5shots.zip"]) as archive:
        (member,) = (path for path in archive.namelist() if path.endswith(".json") and not path.startswith("__MACOSX"))
        records = json.loads(archive.read(member))
    return [record for record in records if isinstance(record, dict)]


def _outputs(run: list[Record], items: list[Record]) -> list[str | None]:
    """Return a run's output for each item, or `None` if it lacks the item or had another version of it."""
    records = {record["question_id"]: record for record in run}
    outputs: list[str | None] = []
    for item in items:
        record = records.get(item["question_id"])
        if record is None or _wording(record) != _wording(item):
            outputs.append(None)
        else:
            outputs.append(
                next(record[key] for key in ("generated_text", "model_outputs", "response") if key in record)
            )
    return outputs


def _wording(record: Record) -> list[str]:
    return ["".join(text.split()) for text in (record["question"], *record["options"])]


def _prompt(item: Record) -> str:
    """Return the prompt without its five worked examples, which the repository lacks."""
    options = "".join(f"{letter}. {option}\n" for letter, option in zip(LETTERS, item["options"], strict=False))
    question = f"Question:\n{item['question']}\nOptions:\n{options}Answer: Let's think step by step."
    return INSTRUCTION.format(category=item["category"]) + question


DATA_SET = DataSet("llm_mmlu_pro", (MMLU_PRO, GPT_4O, PRICES, VOCABULARY), convert)
