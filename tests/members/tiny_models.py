"""Tiny random models, saved by their libraries' own functions, and the answers that `coe` gets from them."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
import transformers
from PIL import Image

from coe.io.data import images
from coe.members.base import Checked, make_runner
from coe.members.shorthand import member_from
from coe.types import Pool

NAMES = ("a", "b", "c")
WORDS = ["good", "bad", "film", "a", "the", "very", "not", "plot", "dull", "card", "was"]
SMALL = {
    "hidden_size": 16,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "intermediate_size": 16,
    "initializer_range": 0.5,
}


def texts(count: int) -> list[str]:
    """Different texts of 2 to 11 words."""
    rng = np.random.default_rng(0)
    return list(dict.fromkeys(" ".join(rng.choice(WORDS, rng.integers(2, 12))) for _ in range(2 * count)))[:count]


TEXTS = texts(12)


def saved(folder: Path, kind: str = "bert", labels: Sequence[str] = NAMES, **more: Any) -> tuple[Any, Any]:
    """A classifier of texts and its tokenizer."""
    torch.manual_seed(0)
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "vocab.txt").write_text("\n".join(["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *WORDS]))
    inputs = {"bert": ["token_type_ids", "attention_mask"], "fnet": []}.get(kind, ["attention_mask"])
    tokenizer = transformers.BertTokenizerFast(
        str(folder / "vocab.txt"), padding_side="left", model_input_names=["input_ids", *inputs]
    )
    names = {"id2label": dict(enumerate(labels)), "label2id": {name: n for n, name in enumerate(labels)}}
    settings = {**SMALL, **names, "vocab_size": 16, "max_position_embeddings": 32, "pad_token_id": 0, **more}
    model = transformers.AutoModelForSequenceClassification.from_config(
        transformers.AutoConfig.for_model(kind, **settings)
    )
    model.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    return model.eval(), tokenizer


def alone(model: Any, tokenizer: Any, items: Sequence[str] = TEXTS, longest: int = 32) -> np.ndarray:
    """The probabilities of a model in memory, for one text at a time."""
    with torch.no_grad():
        inputs = (tokenizer(text, truncation=True, max_length=longest, return_tensors="pt") for text in items)
        return torch.cat([model(**one).logits for one in inputs]).softmax(1).numpy()


def vit(folder: Path) -> None:
    """Save a classifier of pictures whose processor scales the shorter side, and cuts out the middle."""
    torch.manual_seed(0)
    config = transformers.ViTConfig(image_size=8, patch_size=4, id2label=dict(enumerate(NAMES)), **SMALL)
    transformers.ViTForImageClassification(config).save_pretrained(folder)
    transformers.ConvNextImageProcessorPil(size={"shortest_edge": 8}, crop_pct=0.8).save_pretrained(folder)


def photos(folder: Path) -> list[Path]:
    """Files of several sizes, formats and colours; the first was taken with the camera on its side."""
    folder.mkdir(parents=True)
    turned = Image.Exif()
    turned[0x0112] = 6
    kinds = [
        ("RGB", "JPG"),
        ("CMYK", "jpeg"),
        ("L", "png"),
        ("RGBA", "png"),
        ("P", "gif"),
        ("RGB", "webp"),
        ("RGB", "bmp"),
    ]
    for number, (mode, ending) in enumerate(kinds):
        picture = images.decoded(images.made_up(number)).convert(mode)
        picture.save(folder / f"{number}.{ending}", **({} if number else {"exif": turned}))
    return sorted(folder.iterdir())


def loaded(folder: Path, form: Any, classes: Sequence[str] = NAMES, dtype: Any = "text") -> Checked:
    """The runner of a line under `models`."""
    member = member_from("m", form, folder)
    runner = make_runner(member, Pool(classes=classes, input_shape=(1,), input_dtype=dtype, members=(member,)), folder)
    runner.load()
    return runner


def answers(folder: Path, form: Any, items: Sequence[Any] = TEXTS, classes: Sequence[str] = NAMES) -> np.ndarray:
    """Its probabilities for one batch, after the comparison with its pipeline."""
    runner = loaded(folder, form, classes, "text" if isinstance(items[0], str) else "picture")
    batch = np.array(items)[:, None]
    assert runner.compare(batch).startswith("matches")
    return runner.predict(batch)
