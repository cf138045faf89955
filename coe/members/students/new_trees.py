"""A few new boosted trees, trained with LightGBM on the reference's probabilities."""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path
from typing import Any

from coe.io.data.records import as_frame, column_name
from coe.io.storage import files
from coe.members.cell_digests import hide_categories
from coe.members.students.int8_pairs import is_cross_encoder
from coe.members.students.recipe import Recipe, TrainingSet, is_table
from coe.members.students.soft_targets import weighted_copies
from coe.types import Member, Pool

ROUNDS = 30
MIN_LEAF_ROWS = 5
MAX_CLASSES = 5
"""A round has a tree for each class, so with more classes the student is not cheap."""
FILE = "model.txt"


class NewTrees(Recipe):
    """Thirty rounds of LightGBM on a table."""

    name = "trees"
    learns_true_labels = True
    packages = ("lightgbm",)

    def applies(self, reference: Member, pool: Pool) -> bool:
        if is_cross_encoder(reference, pool):
            return False

        has_dates = any(column.type.startswith("date") for column in pool.columns)
        return is_table(pool) and len(pool.classes) <= MAX_CLASSES and not has_dates

    def train(self, data: TrainingSet, folder: Path) -> None:
        import lightgbm  # type: ignore[import-untyped,import-not-found,unused-ignore]

        pool = data.pool
        rows = data.x
        target: Any = data.answers
        weights = None
        if data.probs is not None and len(pool.classes) > 2:
            copied, target, weights = weighted_copies(data.probs)
            rows = rows[copied]

        if pool.is_record:
            types = {column.name: "category" if column.type == "str" else "float64" for column in pool.columns}
            rows = as_frame(rows, pool.columns).astype(types).rename(columns=column_name)

        options: dict[str, Any] = {"objective": "multiclass", "num_class": len(pool.classes)}
        if len(pool.classes) == 2:
            options = {"objective": "cross_entropy"}
            if data.probs is not None:
                target = data.probs[:, 1].copy()

        min_copies = round(MIN_LEAF_ROWS * len(rows) / len(data.x))
        options |= {"learning_rate": 0.3, "min_data_in_leaf": min_copies, "seed": data.seed, "deterministic": True}
        dataset = lightgbm.Dataset(rows, target, weight=weights)
        booster = lightgbm.train(options | {"num_threads": 1, "verbose": -1}, dataset, ROUNDS)

        text_columns = [number for number, column in enumerate(pool.columns) if column.type == "str"]
        files.write_text(folder / FILE, _without_cells(booster, text_columns))

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        return {"runner": "lightgbm", "weights": f"{folder}/{FILE}", "options": {"classes": list(pool.classes)}}


def _without_cells(booster: Any, text_columns: list[int]) -> str:
    """Return a model's file with digests for its categories, and without each column's least and greatest value."""
    if text_columns:
        used = _split_categories(booster)
        columns = zip(text_columns, booster.pandas_categorical, strict=True)
        booster.pandas_categorical = [hide_categories(categories, used[number]) for number, categories in columns]

    ranges = " ".join(["none"] * booster.num_feature())
    return re.sub("(?m)^feature_infos=.*", f"feature_infos={ranges}", booster.model_to_string())


def _split_categories(booster: Any) -> dict[int, set[int]]:
    """Return the codes that each feature's splits name. All others take the branch of an unknown category."""
    codes: dict[int, set[int]] = defaultdict(set)
    nodes = [tree["tree_structure"] for tree in booster.dump_model()["tree_info"]]
    while nodes:
        node = nodes.pop()
        if node.get("decision_type") == "==":
            codes[node["split_feature"]].update(map(int, str(node["threshold"]).split("||")))
        nodes += [node[side] for side in ("left_child", "right_child") if side in node]
    return codes
