"""Recorded answers are replayed as requests of one client, also where a set lacks columns and answers."""

from __future__ import annotations

import csv
import gzip
import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from benchmarks.gateway.recorded_replies import SUBSET, read_sets
from benchmarks.gateway.route_replay import replay
from benchmarks.gateway.routing import over_subsets
from coe.errors import InvalidInput

ITEMS = 40
MODELS = {"dear": 10.0, "small": 0.1, "tiny": 0.1, "little": 0.2, "free": None}


def write(folder: Path, name: str, rows: Sequence[Mapping[str, object]]) -> None:
    with gzip.open(folder / f"{name}.csv.gz", "wt", newline="") as file:
        table = csv.DictWriter(file, list(rows[0]))
        table.writeheader()
        table.writerows(rows)


def write_set(folder: Path) -> None:
    """Tool calls without a table of prompt tokens, with one answer missing, and with a model that nobody has a price for."""
    folder.mkdir()
    tool = json.dumps([{"name": "f", "parameters": {"type": "dict", "properties": {"x": {"type": "integer"}}}}])
    items = range(ITEMS)
    write(folder, "questions", [{"item_id": i, "question": f"Item {i}", "tools": tool} for i in items])
    answers = [{m: json.dumps([{"f": {"x": i}}] if i % 5 else []) for m in MODELS} for i in items]
    answers[3]["tiny"] = ""
    write(folder, "answers", answers)
    write(folder, "right", [dict.fromkeys(MODELS, 1) for _ in items])
    write(folder, "completion_tokens", [{m: "" if i == 7 else 50 for m in MODELS if m != "free"} for i in items])
    with (folder / "models.csv").open("w", newline="") as file:
        table = csv.DictWriter(file, ["model", "mean_prompt_tokens", "price_in_usd_per_mtok", "price_out_usd_per_mtok"])
        table.writeheader()
        for model, price in [*MODELS.items(), ("never run", 1.0)]:
            table.writerow(dict(zip(table.fieldnames or (), (model, 400, price, price), strict=True)))


@pytest.mark.slow
def test_a_set_with_gaps_is_replayed_and_needs_no_option(tmp_path: Path) -> None:
    write_set(tmp_path / "tools")
    (recorded,) = read_sets(tmp_path)
    assert [m.name for m in recorded.models] == ["dear", "small", "tiny", "little"]
    row = replay(recorded, 2_000, np.random.default_rng(0))
    assert row["expensive"] == "dear"
    assert row["share of its bill"] < 0.3  # a fifth of the replies calls no tool: these are judged, too
    assert row["accuracy, points"] == 0


def test_where_no_model_is_cheaper_nothing_is_asked(tmp_path: Path) -> None:
    write_set(tmp_path / "tools")
    (recorded,) = read_sets(tmp_path)
    row = replay(recorded.of(recorded.models[:1]), 10, np.random.default_rng(0))
    assert row["share of its bill"] == 1.0
    assert "no model" in row["what happened"]


def test_facts_with_one_cheap_model_stay_with_the_expensive_model(tmp_path: Path) -> None:
    write_set(tmp_path / "tools")
    (recorded,) = read_sets(tmp_path)
    row = replay(replace(recorded.of(recorded.models[:2]), kind="text"), 10, np.random.default_rng(0))
    assert row["share of its bill"] == 1.0
    assert "two cheap models" in row["what happened"]


def test_the_spread_over_subsets_leaves_out_the_whole_set() -> None:
    bills = {"tools": [0.1], "tools" + SUBSET: [0.2, 0.4, 0.9]}
    keys = ("share of its bill", "accuracy, points", "highest overspend, requests", "worse replies while saving")
    rows = [{"set": name} | dict.fromkeys(keys, bill) for name in bills for bill in bills[name]]
    assert over_subsets(rows) == [
        {
            "set": "tools",
            "bill, mean": "50.0%",
            "bill, range": "20.0% to 90.0%",
            "accuracy, points": "+0.20 to +0.90",
            "highest overspend, requests": 1,
            "most worse replies while saving": "90.0%",
        }
    ]


def test_a_set_of_which_nothing_is_known_is_refused(tmp_path: Path) -> None:
    write_set(tmp_path / "tools")
    (tmp_path / "tools" / "right.csv.gz").unlink()
    with pytest.raises(InvalidInput, match="who was right"):
        list(read_sets(tmp_path))
