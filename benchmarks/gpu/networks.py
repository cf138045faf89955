"""The timed networks and their inputs. Weights are random, because they do not affect the time."""

from __future__ import annotations

import csv
import gzip
import io
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np

BERT = "google-bert/bert-base-uncased"
CLASSES = tuple(f"class {number}" for number in range(77))
MAX_TOKENS = 512
MAX_JOINED_QUESTIONS = 28
DISTINCT_PHOTOS = 16


@dataclass(frozen=True)
class Network:
    """An architecture of transformers or timm, with the settings that differ from its defaults."""

    library: str
    architecture: str
    settings: dict[str, int] = field(default_factory=dict)

    @property
    def is_text(self) -> bool:
        """Whether it classifies texts, and not images."""
        return self.library == "transformers"

    @property
    def inputs(self) -> tuple[str, ...]:
        """The kinds of items that it is timed on."""
        return ("short", "long") if self.is_text else ("photos",)


NETWORKS = {
    "MiniLM-L6": Network(
        "transformers", "bert", {"num_hidden_layers": 6, "hidden_size": 384, "intermediate_size": 1536}
    ),
    "DistilBERT": Network("transformers", "distilbert"),
    "BERT-base": Network("transformers", "bert"),
    "EfficientNet-B0": Network("timm", "efficientnet_b0"),
    "ResNet-50": Network("timm", "resnet50"),
    "ViT-B": Network("timm", "vit_base_patch16_224"),
}


def save_network(network: Network, folder: Path, tokenizer_name: str) -> None:
    """Write a classifier with random weights, in the format of the Hugging Face Hub."""
    import transformers

    transformers.set_seed(0)
    transformers.utils.logging.disable_progress_bar()

    if not network.is_text:
        import timm

        model = timm.create_model(network.architecture, num_classes=len(CLASSES))
        timm.models.save_for_hf(model, folder, model_config={"label_names": list(CLASSES)}, safe_serialization=True)
        return

    config = transformers.AutoConfig.for_model(network.architecture, **network.settings, **label_settings(CLASSES))
    transformers.AutoModelForSequenceClassification.from_config(config).save_pretrained(folder)
    load_tokenizer(tokenizer_name).save_pretrained(folder)


def label_settings(classes: Sequence[str]) -> dict[str, Any]:
    """Return the settings that name the outputs of a transformers model."""
    return {"id2label": dict(enumerate(classes)), "label2id": {name: number for number, name in enumerate(classes)}}


def load_tokenizer(name: str) -> Any:
    """Return a tokenizer without token types, which single texts do not need and DistilBERT does not take."""
    import transformers

    return transformers.AutoTokenizer.from_pretrained(name, model_input_names=["input_ids", "attention_mask"])


def read_questions(banking77: Path, part: str) -> list[dict[str, str]]:
    """Return the `text` and `category` of Banking77's `train` or `test` rows, in a fixed random order."""
    with gzip.open(banking77 / f"{part}.csv.gz", "rt", encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    return [rows[number] for number in np.random.default_rng(0).permutation(len(rows))]


def make_items(inputs: str, count: int, banking77: Path) -> list[Any]:
    """Return the same items in every process: single questions, several questions joined, or JPEG files."""
    rng = np.random.default_rng(0)
    if inputs == "photos":
        photos = [_noise_photo(rng) for _ in range(DISTINCT_PHOTOS)]
        return [photos[number % len(photos)] for number in range(count)]

    questions = [row["text"] for row in read_questions(banking77, "train")]
    lengths = np.ones(count) if inputs == "short" else rng.lognormal(2.1, 0.6, count).clip(1, MAX_JOINED_QUESTIONS)
    return [" ".join(questions[n] for n in rng.integers(len(questions), size=int(length))) for length in lengths]


def _noise_photo(rng: np.random.Generator) -> bytes:
    from PIL import Image

    file = io.BytesIO()
    Image.fromarray(rng.integers(256, size=(24, 32, 3), dtype=np.uint8)).resize((500, 375)).save(file, "JPEG")
    return file.getvalue()
