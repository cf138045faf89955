"""The baseline of `make demo-images`: one model in a plain Ray Serve deployment with `@serve.batch`.

    python deployments/photos/plain_serve.py MODEL REVISION

It takes an image file, and responds with the part of `coe`'s response that the demo reads.
"""

from __future__ import annotations

import io
import sys
from typing import Any

from PIL import Image, ImageOps
from ray import serve
from starlette.requests import Request

from coe.io.web.hub_files import limit_hub_timeout
from coe.serving.cluster.connection import start_here

MAX_BATCH_SIZE = 8


class Classifier:
    """A `transformers` model and its image processor, on one CPU thread."""

    def __init__(self, model: str, revision: str) -> None:
        import torch
        import transformers

        torch.set_num_threads(1)
        limit_hub_timeout()
        self._pipeline: Any = transformers.pipeline("image-classification", model, revision=revision, device="cpu")
        self._pipeline.model.requires_grad_(requires_grad=False)

    @serve.batch(max_batch_size=MAX_BATCH_SIZE, batch_wait_timeout_s=0.01)
    async def classify(self, files: list[bytes]) -> list[str]:
        """Return the class of each image."""
        images = [ImageOps.exif_transpose(Image.open(io.BytesIO(file))).convert("RGB") for file in files]
        inputs = self._pipeline.image_processor(images, return_tensors="pt")
        model = self._pipeline.model
        return [model.config.id2label[index] for index in model(**inputs).logits.argmax(dim=1).tolist()]

    async def __call__(self, request: Request) -> dict[str, Any]:
        """Classify the image in a request's body. Any GET request is a readiness probe."""
        if request.method == "GET":
            return {"status": "ready"}
        return {"answers": [{"answer": await self.classify(await request.body())}]}


if __name__ == "__main__":
    start_here()
    deployment: Any = serve.deployment(Classifier, max_ongoing_requests=2 * MAX_BATCH_SIZE)
    serve.run(deployment.bind(*sys.argv[1:]), blocking=True)
