"""`llm_zeroeval`: the numeric answers of about 30 models to 923 problems of GSM8K and 505 of MATH level 5."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository, read_subset
from benchmarks.datasets.formats import Row, read_json, write_columns, write_csv
from benchmarks.datasets.llm_prices import PRICES, price_rows
from benchmarks.datasets.tokenizer import VOCABULARY, Tokenizer

ZEROEVAL = Repository(
    "WildEval/ZeroEval",
    "570c6269a2e4930ee06a17e713fece1ba52cf1dd",
    "Apache-2.0",
    "ZeroEval's results (Bill Yuchen Lin, 2024)",
)
TASKS = {"gsm8k": "result_dirs/gsm/", "math_l5": "result_dirs/math-l5/"}
LEADERBOARD_NAMES = {
    "DeepSeek-Coder-V2-0724": "deepseek-v2-coder-0724",
    "Llama-3.1-405B-Instruct-Turbo": "Llama-3.1-405B-Inst-fp8@together",
    "deepseek-chat": "deepseek-v2-chat-0628",
    "gemma-2-27b-it@together": "gemma-2-27b-it",
}
"""The models whose files have another name."""
PRICE_KEYS = {
    "Athene-70B": "together-ai-41.1b-80b",
    "deepseek-v2-coder-0724": "deepseek-coder",
    "Llama-3.1-405B-Inst@sambanova": "sambanova/Meta-Llama-3.1-405B-Instruct",
    "Llama-3.1-405B-Inst-fp8@together": "together_ai/meta-llama/Meta-Llama-3.1-405B-Instruct-Turbo",
    "Meta-Llama-3-70B-Instruct": "replicate/meta/llama-3-70b-instruct",
    "Meta-Llama-3.1-70B-Instruct": "together_ai/meta-llama/Meta-Llama-3.1-70B-Instruct-Turbo",
    "Meta-Llama-3.1-8B-Instruct": "together_ai/meta-llama/Meta-Llama-3.1-8B-Instruct-Turbo",
    "Mistral-Large-2": "mistral/mistral-large-2407",
    "Mixtral-8x7B-Instruct-v0.1": "together_ai/mistralai/Mixtral-8x7B-Instruct-v0.1",
    "Qwen2-72B-Instruct": "fireworks_ai/accounts/fireworks/models/qwen2-72b-instruct",
    "Qwen2-7B-Instruct": "deepinfra/Qwen/Qwen2-7B-Instruct",
    "Yi-1.5-34B-Chat": "together-ai-21.1b-41b",
    "Yi-1.5-9B-Chat": "together-ai-8.1b-21b",
    "claude-3-opus-20240229": "claude-3-opus-20240229",
    "claude-3-sonnet-20240229": "claude-3-sonnet-20240229",
    "command-r": "cohere.command-r-v1:0",
    "deepseek-v2-chat-0628": "deepseek-chat",
    "gemini-1.5-flash-exp-0827": "gemini-1.5-flash",
    "gemini-1.5-flash": "gemini-1.5-flash",
    "gemini-1.5-pro-exp-0801": "gemini-1.5-pro",
    "gemma-2-27b-it": "deepinfra/google/gemma-2-27b-it",
    "gemma-2-2b-it": "together-ai-up-to-4b",
    "gemma-2-9b-it": "vercel_ai_gateway/google/gemma-2-9b",
    "gpt-3.5-turbo-0125": "gpt-3.5-turbo-0125",
    "gpt-4o-2024-05-13": "gpt-4o-2024-05-13",
    "gpt-4o-2024-08-06": "gpt-4o-2024-08-06",
    "gpt-4o-mini-2024-07-18": "gpt-4o-mini-2024-07-18",
    "o1-mini-2024-09-12": "o1-mini-2024-09-12",
    "reka-core-20240501": None,
    "yi-large-preview": "fireworks_ai/accounts/fireworks/models/yi-large",
    "yi-large": "fireworks_ai/accounts/fireworks/models/yi-large",
    "Meta-Llama-3.1-70B-Instruct@hyperbolic": "hyperbolic/meta-llama/Meta-Llama-3.1-70B-Instruct",
    "Phi-3-mini-4k-instruct": "azure_ai/Phi-3-mini-4k-instruct",
    "Qwen2.5-72B-Instruct": "deepinfra/Qwen/Qwen2.5-72B-Instruct",
    "Qwen2.5-7B-Instruct": "deepinfra/Qwen/Qwen2.5-7B-Instruct",
    "chatgpt-4o-latest-24-09-07": "chatgpt-4o-latest",
    "gpt-4-turbo-2024-04-09": "gpt-4-turbo-2024-04-09",
}
UNREADABLE = "-"
ANSWER_FIELDS = (r'(?s)"answer"\s*:\s*"(.*?)"', r'"answer"\s*:\s*([^,\s]*)', r"answer\s*:\s*([^,\s]*)")
"""Patterns for the answer in broken JSON, from the strictest to the loosest."""
NUMBER = r"-?\d+(?:\.\d+)?"


def convert(downloads: Downloads, folder: Path) -> None:
    tokenizer = Tokenizer(downloads)
    rows: list[Row] = []
    for task in TASKS:
        models = _write_task(downloads[ZEROEVAL], task, tokenizer, folder)
        prices = price_rows(downloads, {model: PRICE_KEYS[model] for model in models})
        rows += [{"task": task, **price} for price in prices]
    write_csv(folder / "models.csv", rows)


def _write_task(files: Files, task: str, tokenizer: Tokenizer, folder: Path) -> list[str]:
    """Write the tables of one task, and return its models."""
    runs = {}
    for path, local in files.items():
        if path.startswith(TASKS[task]):
            name = Path(path).stem
            runs[LEADERBOARD_NAMES.get(name, name)] = {_item_id(task, record): record for record in read_json(local)}

    every_item = list(max(runs.values(), key=len).values())
    items = [every_item[number] for number in read_subset(f"zeroeval_{task}")]
    item_ids = [_item_id(task, item) for item in items]
    questions = {
        "gold": [normalize_number(item["answer"].replace("#", "")) for item in items],
        "prompt_tokens": [tokenizer.count(item["chat_history"][0]) for item in items],
    }

    answers = {}
    completion_tokens = {}
    for model, run in runs.items():
        outputs = [run[item_id]["output"][0] if item_id in run else None for item_id in item_ids]
        answers[model] = [None if output is None else extract_answer(output, model) for output in outputs]
        completion_tokens[model] = [None if output is None else tokenizer.count(output) for output in outputs]

    for table, columns in (("questions", questions), ("answers", answers), ("completion_tokens", completion_tokens)):
        write_columns(folder / f"{task}_{table}.csv.gz", {"item_id": item_ids, **columns})
    return list(runs)


def _item_id(task: str, record: dict[str, Any]) -> str:
    return record["id"] if isinstance(record["id"], str) else f"{task}-{record['id']}"


def extract_answer(output: str, model: str) -> str:
    """Return the number in an output's `answer` field, by the rules that ZeroEval scores with."""
    reply = _first_json_object(output)
    if "answer" in reply:
        return normalize_number(str(reply["answer"]))

    patterns = list(ANSWER_FIELDS)
    if "Llama-3.1" in model and "boxed" in output[-30:]:
        patterns.append(r"\\boxed{(\w+)}")

    for pattern in patterns:
        if match := re.search(pattern, output):
            return normalize_number(match[1])
    return UNREADABLE


def _first_json_object(output: str) -> dict[str, Any]:
    """Return the object that starts at the first brace, or an empty one if it is not valid JSON."""
    text = output[max(output.find("{"), 0) :].replace("\n", "")
    try:
        value, _ = json.JSONDecoder().raw_decode(text)
    except ValueError:
        return {}
    return value if isinstance(value, dict) else {}


def normalize_number(answer: str) -> str:
    """Return the first number of an answer, or the value of a fraction, so that equal numbers are equal strings."""
    answer = answer.replace("$", "").replace(",", "").strip()
    fraction = re.fullmatch(rf"({NUMBER})\s*/\s*({NUMBER})", answer)
    if fraction and float(fraction[2]):
        answer = str(float(fraction[1]) / float(fraction[2]))

    number = re.search(NUMBER, answer)
    if number is None:
        return UNREADABLE

    value = float(number[0])
    return str(int(value)) if value.is_integer() else str(value)


DATA_SET = DataSet("llm_zeroeval", (ZEROEVAL, PRICES, VOCABULARY), convert)
