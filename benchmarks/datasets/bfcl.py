"""`llm_tools_bfcl`: the tool calls of 16 models for 740 items of the Berkeley Function Calling Leaderboard."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import mean
from typing import Any

from benchmarks.datasets.bfcl_calls import NO_CALL, UNREADABLE, canonical_answer
from benchmarks.datasets.dataset import DataSet, Downloads, Files, Repository, read_subset
from benchmarks.datasets.formats import Row, write_columns, write_csv
from benchmarks.datasets.llm_prices import PRICES, price_rows
from benchmarks.datasets.tokenizer import VOCABULARY, Tokenizer

RESULTS = Repository(
    "HuanzhiMao/BFCL-Result",
    "b4adfc9be5e0c65e8dbb1340c689688eb92a9379",
    "none stated; the leaderboard is under Apache-2.0",
    "Results of the Berkeley Function Calling Leaderboard (Yan et al., 2024)",
)
RUN = "2024-08-11"
CATEGORIES = {
    "simple": 400,
    "multiple_function": 200,
    "parallel_function": 200,
    "parallel_multiple_function": 200,
    "executable_simple": 100,
    "executable_multiple_function": 50,
    "executable_parallel_function": 50,
    "executable_parallel_multiple_function": 40,
    "relevance": 240,
}
"""The number of items in each category. The subset numbers the items in this order."""
MODELS = {
    "Salesforce_xLAM-1b-fc-r": ("xlam", "together-ai-up-to-4b"),
    "Salesforce_xLAM-7b-fc-r": ("xlam", "together-ai-4.1b-8b"),
    "NousResearch_Hermes-2-Pro-Llama-3-8B": ("hermes", "together-ai-4.1b-8b"),
    "meta-llama_Meta-Llama-3-8B-Instruct": ("python", "replicate/meta/llama-3-8b-instruct"),
    "meetkai_functionary-small-v3.2-FC": ("api", "together-ai-4.1b-8b"),
    "open-mistral-nemo-2407-FC-Auto": ("api", "mistral/open-mistral-nemo-2407"),
    "gemini-1.5-flash-preview-0514": ("api", "gemini-1.5-flash"),
    "gpt-4o-mini-2024-07-18-FC": ("api", "gpt-4o-mini-2024-07-18"),
    "claude-3-haiku-20240307": ("python", "claude-3-haiku-20240307"),
    "gpt-3.5-turbo-0125-FC": ("api", "gpt-3.5-turbo-0125"),
    "meta-llama_Meta-Llama-3-70B-Instruct": ("python", "replicate/meta/llama-3-70b-instruct"),
    "firefunction-v2-FC": ("api", "fireworks_ai/accounts/fireworks/models/firefunction-v2"),
    "gpt-4o-2024-08-06-FC": ("api", "gpt-4o-2024-08-06"),
    "mistral-large-2407-FC-Auto": ("api", "mistral/mistral-large-2407"),
    "claude-3-5-sonnet-20240620": ("python", "claude-3-5-sonnet-20240620"),
    "gpt-4-0125-preview": ("python", "gpt-4-0125-preview"),
}
"""Each model's output format and its entry in the price list."""
PROMPT_MODEL = "gpt-4-0125-preview"
"""The model whose prompt lengths stand in for those of the models without token counts."""

Result = dict[str, Any]


def convert(downloads: Downloads, folder: Path) -> None:
    files = downloads[RESULTS]
    every_item = [(category, index) for category, count in CATEGORIES.items() for index in range(count)]
    items = [every_item[number] for number in read_subset("bfcl")]
    item_ids = [f"{category}_{index}" for category, index in items]
    write_csv(folder / "questions.csv.gz", _questions(files, item_ids))

    results = {model: _read_results(files, model, items) for model in MODELS}
    for item_results in zip(*results.values(), strict=True):
        _add_answers(item_results)

    fields = {
        "answers": "answer",
        "right": "right",
        "prompt_tokens": "input_token_count",
        "completion_tokens": "output_token_count",
    }
    for table, field in fields.items():
        columns = {model: [result.get(field) for result in results[model]] for model in MODELS}
        write_columns(folder / f"{table}.csv.gz", {"item_id": item_ids, **columns})

    tokenizer = Tokenizer(downloads)
    prices = price_rows(downloads, {model: price_key for model, (_, price_key) in MODELS.items()})
    tokens = [_mean_tokens(results[model], results[PROMPT_MODEL], tokenizer) for model in MODELS]
    write_csv(folder / "models.csv", [{**price, **means} for price, means in zip(prices, tokens, strict=True)])


def _read_lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_bytes().splitlines()]


def _read_failures(path: Path) -> list[dict[str, Any]]:
    """Return the wrong answers in a score file, whose first line is a summary."""
    return _read_lines(path)[1:]


def _questions(files: Files, item_ids: Iterable[str]) -> list[Row]:
    """Return each item's question and tools.

    The repository has them only in the records of wrong answers, and not at all for the category `relevance`.
    """
    score_files = [local for path, local in files.items() if path.startswith(f"{RUN}/score/")]
    failures = [failure for local in score_files for failure in _read_failures(local) if "prompt" in failure]
    prompts = {failure["prompt"]["id"]: failure["prompt"] for failure in failures}

    rows: list[Row] = []
    for item_id in item_ids:
        if item_id.startswith("relevance"):
            rows.append({"item_id": item_id, "question": "", "tools": ""})
            continue

        function = prompts[item_id]["function"]
        tools = function if isinstance(function, list) else [function]
        tools_json = json.dumps(tools, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
        rows.append({"item_id": item_id, "question": prompts[item_id]["question"], "tools": tools_json})
    return rows


def _read_results(files: Files, model: str, items: list[tuple[str, int]]) -> list[Result]:
    """Return a model's record of each item, with whether the leaderboard `decoded` it and scored it as `right`."""
    records = {}
    errors = {}
    for category in CATEGORIES:
        records[category] = _read_lines(
            files[f"{RUN}/result/{model}/gorilla_openfunctions_v1_test_{category}_result.json"]
        )
        for failure in _read_failures(files[f"{RUN}/score/{model}/{category}_score.json"]):
            errors[category, failure["id"] - 1] = failure.get("error_type", "")  # Score files count from 1.

    results = []
    for category, index in items:
        error = errors.get((category, index))
        # In `relevance`, no tool fits, and an answer is right if the leaderboard finds no call in it.
        decoded = error is not None if category == "relevance" else "_decoder:" not in (error or "")
        results.append({**records[category][index], "decoded": decoded, "right": int(error is None)})
    return results


def _add_answers(results: Sequence[Result]) -> None:
    """Add the canonical `answer` to every model's result for one item. Calls that were not decoded are unreadable."""
    formats = [output_format for output_format, _ in MODELS.values()]
    tools: set[str] = set()
    for result, output_format in zip(results, formats, strict=True):
        answer = canonical_answer(result["result"], output_format)
        if result["decoded"] and answer != UNREADABLE:
            tools.update(*json.loads(answer))

    for result, output_format in zip(results, formats, strict=True):
        answer = canonical_answer(result["result"], output_format, tools)
        result["answer"] = answer if result["decoded"] or answer == NO_CALL else UNREADABLE


def _mean_tokens(results: list[Result], stand_in: list[Result], tokenizer: Tokenizer) -> Row:
    """Return a model's mean token counts, which are estimates if it recorded none."""
    counted = [result for result in results if "input_token_count" in result]
    if counted:
        prompt_tokens = [result["input_token_count"] for result in counted]
        completion_tokens = [result["output_token_count"] for result in counted]
    else:
        prompt_tokens = [result["input_token_count"] for result in stand_in]
        completion_tokens = [tokenizer.count(result["result"]) for result in results]

    return {
        "mean_prompt_tokens": round(mean(prompt_tokens), 1),
        "mean_completion_tokens": round(mean(completion_tokens), 1),
    }


DATA_SET = DataSet("llm_tools_bfcl", (RESULTS, PRICES, VOCABULARY), convert)
