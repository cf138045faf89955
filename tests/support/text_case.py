"""Tiny transformers with random weights, for tests of several labels and of long texts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import torch
import transformers

LABELS = ("toxic", "insult", "threat")
WORDS = ("good", "bad", "film", "a", "the", "very", "not", "plot", "dull", "card", "late", "this", "is", "example")
MAX_TOKENS = 32


def sentences(count: int, words: int = 8) -> list[str]:
    """Return random texts in which each word is one token."""
    return [" ".join(row) for row in np.random.default_rng(0).choice(WORDS, size=(count, words))]


def save_bert(
    folder: Path, labels: Sequence[str] = LABELS, problem_type: str | None = "multi_label_classification"
) -> str:
    """Save a classifier with its tokenizer, and return its path."""
    folder.mkdir()
    (folder / "vocab.txt").write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *WORDS]))
    tokenizer = transformers.BertTokenizerFast(str(folder / "vocab.txt"), model_max_length=MAX_TOKENS)
    tokenizer.save_pretrained(folder)

    config = transformers.BertConfig(
        vocab_size=len(tokenizer),
        max_position_embeddings=MAX_TOKENS,
        hidden_size=16,
        num_hidden_layers=1,
        num_attention_heads=2,
        intermediate_size=16,
        initializer_range=0.5,
        id2label=dict(enumerate(labels)),
        label2id={label: number for number, label in enumerate(labels)},
        problem_type=problem_type,
    )
    torch.manual_seed(0)
    transformers.BertForSequenceClassification(config).save_pretrained(folder)
    return str(folder)
