"""Models for entities, speech and reranking are rejected by the name of their task."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import coe
from coe.errors import InvalidInput


@pytest.mark.parametrize(
    ("config", "task"),
    [
        ({"architectures": ["BertForTokenClassification"]}, "entity recognition"),
        ({"architectures": ["WhisperForConditionalGeneration"]}, "speech recognition"),
        ({"architectures": ["Wav2Vec2ForCTC"]}, "speech recognition"),
        ({"architectures": ["BertForSequenceClassification"], "num_labels": 1}, "reranking"),
    ],
)
def test_the_error_names_the_task(tmp_path: Path, config: dict[str, Any], task: str) -> None:
    (tmp_path / "m").mkdir()
    (tmp_path / "m/config.json").write_text(json.dumps(config))
    (tmp_path / "rows.csv").write_text("\n".join(["text", *(f"the text number {row}" for row in range(30))]))
    keys = "data: rows.csv\nmachines: here\npromise: {differs: at most 5%, p99: 1 s, load: 1/s}"
    (tmp_path / "coe.yaml").write_text(f"models: {{large: {{transformers: m}}}}\n{keys}")

    with pytest.raises(InvalidInput, match=f"{task}.* not supported"):
        coe.open(tmp_path).predictions()
