"""A small pretrained image encoder with a trained linear head, stored as an ordinary `transformers` classifier."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.linear_head import fit_linear_head
from coe.members.students.pretrained import DINO
from coe.members.students.recipe import PretrainedRecipe, TrainingSet
from coe.types import Member, Pool

MAX_IMAGES = 3000
"""Encoding these takes about ten minutes on one core."""


class ImageEncoder(PretrainedRecipe):
    """DINOv2's features of any image."""

    name = "dino"
    encoder = DINO
    generation = 3
    learns_true_labels = True
    packages = ("torch", "transformers")

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        """Return whether the items are images."""
        return pool.is_picture or pool.is_pixels

    def is_default(self, reference: Member) -> bool:  # noqa: ARG002
        """Return False, because only the reference's cost can justify it."""
        return False

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Fit the classifier's last layer, and save it with the encoder and its image processor."""
        import torch
        import transformers

        from coe.members.hub import checkpoint

        data = data.sample(MAX_IMAGES)
        names = dict(enumerate(data.pool.classes))
        with checkpoint.reading(source := self.encoder.download()):
            model = transformers.AutoModelForImageClassification.from_pretrained(
                source.folder, id2label=names, dtype=torch.float32, use_safetensors=True, **checkpoint.LOCAL
            )
            processor = checkpoint.read_processor(source, model.config)

        head = model.classifier
        model.classifier = torch.nn.Identity()
        features = _features(model.eval(), processor, data)

        # The penalties suit features of unit length.
        length = np.linalg.norm(features, axis=1).mean()
        weight, bias = fit_linear_head(features / length, data, is_normalized=True)
        head.load_state_dict({"weight": torch.tensor(weight / length), "bias": torch.tensor(bias)})
        model.classifier = head

        with checkpoint.reading(source):
            model.half().save_pretrained(folder)  # half the size; both variants then have the same weights
            processor.save_pretrained(folder)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        """Return the fields of a classifier that decodes images as the reference does."""
        return {"runner": "transformers", "weights": folder, "preprocessing": reference.preprocessing}

    def write_float16(self, trained: Path, folder: Path) -> None:
        """Copy the classifier."""
        shutil.copytree(trained, folder, dirs_exist_ok=True)

    def float16_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the same fields as in float32."""
        return self.member_fields(reference, pool, folder)


def _features(model: Any, processor: Any, data: TrainingSet) -> NDArray[np.float32]:
    """Return the outputs of a classifier without a head, of shape (images, features)."""
    from PIL import Image

    from coe.io.data.images import decoded
    from coe.members.engines.base import Network
    from coe.members.engines.in_torch import in_torch
    from coe.members.hub.image_processor import ImageProcessor

    engine = in_torch(Network(model, lambda model, inputs: model(**inputs).logits))
    bounded = ImageProcessor(processor)

    features = []
    for row in data.x:
        if data.pool.is_picture:
            image = decoded(row[0])
        else:
            image = Image.fromarray(np.rint(255 * row).astype(np.uint8).transpose(1, 2, 0))
        features.append(engine.run({"pixel_values": bounded.pixel_values(image)}))
    return np.concatenate(features)
