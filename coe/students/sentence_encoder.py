"""A small pretrained sentence encoder in ONNX Runtime with a trained head, for very expensive references."""

from __future__ import annotations

import shutil
from pathlib import Path

from coe.errors import Unavailable
from coe.students.gated_head import train_kernel_head
from coe.students.linear_head import EncoderRecipe
from coe.students.recipe import TrainingSet
from coe.types import Member, Pool

MODEL = "Xenova/all-MiniLM-L6-v2"
"""all-MiniLM-L6-v2 of sentence-transformers (Apache 2.0) as an ONNX graph in int8, 23 MB. It is trained on English."""
REVISION = "751bff37182d3f1213fa05d7196b954e230abad9"
MAX_TOKENS = 256


class SentenceEncoder(EncoderRecipe):
    """MiniLM's embeddings of any text."""

    name = "minilm"
    learns_labels = True
    packages = ("onnxruntime", "tokenizers")

    def applies(self, reference: Member, pool: Pool) -> bool:
        return pool.is_text and (reference.runner in ("openai", "endpoint") or "hypothesis" in reference.options)

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:  # noqa: ARG002
        from huggingface_hub import hf_hub_download
        from tokenizers import Tokenizer

        from coe.members.runners.encoder_runner import GRAPH, save_tokenizer

        try:
            graph = hf_hub_download(MODEL, "onnx/model_quantized.onnx", revision=REVISION)
            tokenizer = hf_hub_download(MODEL, "tokenizer.json", revision=REVISION)
        except Exception as error:  # the hub's errors have no common base class
            raise Unavailable(f"{MODEL} cannot be downloaded ({type(error).__name__})") from error
        shutil.copyfile(graph, folder / GRAPH)
        save_tokenizer(Tokenizer.from_file(tokenizer), MAX_TOKENS, folder)


class KernelHead(SentenceEncoder):
    """A kernel regression on MiniLM's embeddings of the texts and the class names, with a learned deferral score."""

    name = "kernel"
    generation = 2
    learns_labels = False

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        train_kernel_head(data, folder)
