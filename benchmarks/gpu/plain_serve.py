"""One model in float16 on plain Ray Serve, with dynamic batching and the request format of `coe`.

serve run benchmarks.gpu.plain_serve:app folder=FOLDER replicas=4 device=cuda
"""

from __future__ import annotations

from itertools import islice
from pathlib import Path
from typing import Any

from ray import serve
from starlette.requests import Request

MAX_REQUESTS_PER_BATCH = 32
BATCH_WAIT_S = 0.002


@serve.deployment(max_ongoing_requests=2 * MAX_REQUESTS_PER_BATCH, logging_config={"enable_access_log": False})
class Classifier:
    """A replica with its own copy of the model."""

    def __init__(self, folder: str, device: str) -> None:
        import torch
        import transformers

        from benchmarks.gpu.plain_runners import PlainTexts

        torch.set_num_threads(1)

        # cuDNN's attention builds a kernel for each new shape, which would stall the first requests.
        torch.backends.cuda.enable_cudnn_sdp(False)

        self._labels = transformers.AutoConfig.from_pretrained(folder).id2label
        self._runner = PlainTexts(Path(folder), device, torch.float16, compile_mode=None)
        self._runner.predict(["warm up"])

    async def __call__(self, request: Request) -> dict[str, Any]:
        """Answer the items of a request."""
        items = (await request.json())["items"]
        labels = await self._classify([item["input"] for item in items])
        return {"answers": [{"answer": label} for label in labels]}

    @serve.batch(max_batch_size=MAX_REQUESTS_PER_BATCH, batch_wait_timeout_s=BATCH_WAIT_S)
    async def _classify(self, requests: list[list[str]]) -> list[list[str]]:
        probs = self._runner.predict([text for texts in requests for text in texts])
        labels = (self._labels[number] for number in probs.argmax(axis=1).tolist())
        return [list(islice(labels, len(texts))) for texts in requests]


def app(args: dict[str, str]) -> serve.Application:
    """Return replicas that share one GPU."""
    replicas = int(args["replicas"])
    resources = {"num_gpus": 1 / replicas if args["device"] == "cuda" else 0, "num_cpus": 0}
    return Classifier.options(num_replicas=replicas, ray_actor_options=resources).bind(args["folder"], args["device"])
