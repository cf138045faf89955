"""The networks as an engineer would run them without `coe`, in transformers or timm."""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from benchmarks.gpu.networks import CLASSES, MAX_TOKENS, Network

SORTED_PASS_TEXTS = 64


class PlainTexts:
    """Tokenizes a batch, pads it to its longest text, and runs it in one pass."""

    def __init__(self, folder: Path, device: str, dtype: torch.dtype, compile_mode: str | None) -> None:
        import transformers

        transformers.utils.logging.disable_progress_bar()
        self._device = device
        self._tokenizer = transformers.AutoTokenizer.from_pretrained(folder)

        model = transformers.AutoModelForSequenceClassification.from_pretrained(folder, dtype=dtype).to(device)
        self._model = torch.compile(model, mode=compile_mode, dynamic=True) if compile_mode else model

    def prepare(self, texts: Sequence[str]) -> list[str]:
        """Return the texts as they are, since tokenization is timed."""
        return list(texts)

    @torch.inference_mode()
    def predict(self, texts: list[str]) -> NDArray[np.float32]:
        """Return the probabilities."""
        return self._logits(texts).float().softmax(dim=1).cpu().numpy()

    def _logits(self, texts: list[str]) -> torch.Tensor:
        # The tokenizer builds arrays much faster than tensors.
        arrays = self._tokenizer(texts, padding=True, truncation=True, max_length=MAX_TOKENS, return_tensors="np")
        inputs = {name: torch.from_numpy(array).to(self._device) for name, array in arrays.items()}
        return self._model(**inputs).logits


class SortedTexts(PlainTexts):
    """Sorts a batch by length, and runs it in passes of a fixed number of texts, as sentence-transformers does."""

    @torch.inference_mode()
    def predict(self, texts: list[str]) -> NDArray[np.float32]:
        """Return the probabilities. All passes are launched before any is read."""
        order = np.argsort([len(text) for text in texts])
        passes = np.split(order, range(SORTED_PASS_TEXTS, len(texts), SORTED_PASS_TEXTS))
        logits = torch.cat([self._logits([texts[row] for row in rows]) for rows in passes])
        return logits.float().softmax(dim=1).cpu().numpy()[np.argsort(order)]


class PlainImages:
    """Copies uint8 crops to the device, normalizes them there, and runs them in one pass."""

    def __init__(self, network: Network, device: str, dtype: torch.dtype, compile_mode: str | None) -> None:
        import timm

        model = timm.create_model(network.architecture, num_classes=len(CLASSES)).eval()
        config = timm.data.resolve_model_data_config(model)
        self._crop = timm.data.create_transform(**config, normalize=False)

        self._device = device
        self._dtype = dtype
        self._mean = 255 * torch.tensor(config["mean"], device=device, dtype=dtype).view(3, 1, 1)
        self._std = 255 * torch.tensor(config["std"], device=device, dtype=dtype).view(3, 1, 1)

        model = model.to(device, dtype, memory_format=torch.channels_last)
        self._model = torch.compile(model, mode=compile_mode) if compile_mode else model

    def prepare(self, files: Sequence[bytes]) -> list[NDArray[np.uint8]]:
        """Return each file's crop, of shape (height, width, 3)."""
        from PIL import Image

        crops = {file: self._crop(Image.open(io.BytesIO(file))).permute(1, 2, 0).numpy() for file in set(files)}
        return [crops[file].copy() for file in files]

    @torch.inference_mode()
    def predict(self, crops: list[NDArray[np.uint8]]) -> NDArray[np.float32]:
        """Return the probabilities."""
        pixels = torch.from_numpy(np.stack(crops)).to(self._device).permute(0, 3, 1, 2)
        inputs = (pixels.to(self._dtype) - self._mean) / self._std

        # Compile once for all batch sizes, with a fixed height and width.
        torch._dynamo.maybe_mark_dynamic(inputs, 0)
        return self._model(inputs).float().softmax(dim=1).cpu().numpy()


def plain_runner(
    network: Network, folder: Path, device: str, precision: str, compile_mode: str | None, *, sorts: bool = False
) -> Any:
    """Return a network's `PlainTexts` or `PlainImages`. `compile_mode` is that of `torch.compile`, or None."""
    torch.set_num_threads(1)
    dtype = getattr(torch, precision)

    if network.is_text:
        return (SortedTexts if sorts else PlainTexts)(folder, device, dtype, compile_mode)
    return PlainImages(network, device, dtype, compile_mode)
