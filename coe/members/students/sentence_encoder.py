"""Pretrained sentence encoders with a trained head, for expensive references.

On CPUs they run in int8, in ONNX Runtime. Their float16 variants have the same head, and run in torch.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from coe.errors import Unavailable
from coe.io.web.hub_files import download_hub_file
from coe.members.students.gated_head import train_kernel_head
from coe.members.students.linear_head import EncoderRecipe
from coe.members.students.pretrained import E5, MAX_TOKENS, MINILM, T5
from coe.members.students.recipe import PretrainedRecipe, TrainingSet
from coe.types import Member, Pool

MODEL = "Xenova/all-MiniLM-L6-v2"
"""`MINILM` as an ONNX graph in int8, of 23 MB, which needs no torch."""
REVISION = "751bff37182d3f1213fa05d7196b954e230abad9"


class SentenceEncoder(EncoderRecipe, PretrainedRecipe):
    """MiniLM's embeddings of any text."""

    name = "minilm"
    encoder = MINILM
    learns_labels = True
    packages: tuple[str, ...] = ("onnxruntime", "tokenizers")

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        return pool.is_text

    def is_default(self, reference: Member) -> bool:
        is_remote = reference.traits.is_remote
        return is_remote or "hypothesis" in reference.options or reference.is_prompted

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:  # noqa: ARG002
        from tokenizers import Tokenizer

        from coe.members.runners.encoder_runner import GRAPH, save_tokenizer

        try:
            graph = download_hub_file(MODEL, "onnx/model_quantized.onnx", REVISION)
            tokenizer = download_hub_file(MODEL, "tokenizer.json", REVISION)
        except Exception as error:  # the hub's errors have no common base class
            raise Unavailable(f"{MODEL} cannot be downloaded ({type(error).__name__})") from error
        shutil.copyfile(graph, folder / GRAPH)
        save_tokenizer(Tokenizer.from_file(str(tokenizer)), MAX_TOKENS, folder)

    def write_float16(self, trained: Path, folder: Path) -> None:
        from coe.members.hub import checkpoint

        with checkpoint.reading(source := self.encoder.download()):
            model, tokenizer = _load(source.folder)
            self._prepare_float16(model)
            model.half().save_pretrained(folder)
            tokenizer.save_pretrained(folder)

        for head in trained.glob("*.npz"):
            shutil.copyfile(head, folder / head.name)

    def _prepare_float16(self, model: Any) -> None:
        """Change the weights so that the network's values fit float16. Those of most encoders do."""

    def float16_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        options = {"student_head": True, "prompt": self.encoder.prompt, "max_length": MAX_TOKENS}
        return {"runner": "transformers", "weights": folder, "options": options, "tokenization": "pipelined"}


class KernelHead(SentenceEncoder):
    """A kernel regression on MiniLM's embeddings of the texts and the class names, with a learned deferral score."""

    name = "kernel"
    generation = 2
    learns_labels = False
    learns_true_labels = True

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        train_kernel_head(data, folder)


class E5Encoder(SentenceEncoder):
    """The embeddings of e5-small. It has twice the layers of MiniLM, and is much stronger on sentiment."""

    name = "e5"
    encoder = E5
    generation = 3
    learns_true_labels = True
    packages = (*SentenceEncoder.packages, "torch", "transformers", "onnx")

    def is_default(self, reference: Member) -> bool:  # noqa: ARG002
        return False

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.hub import checkpoint
        from coe.members.runners.encoder_runner import save_tokenizer

        with checkpoint.reading(source := self.encoder.download()):
            model, tokenizer = _load(source.folder)

        self._write_layers(model, tokenizer, data.texts, folder)
        save_tokenizer(tokenizer.backend_tokenizer, MAX_TOKENS, folder, prompt=self.encoder.prompt)

    def _write_layers(self, model: Any, tokenizer: Any, texts: Sequence[str], folder: Path) -> None:
        from coe.members.hub.student_encoder import mean_pooled
        from coe.members.students.int8_layers import write_int8_layers

        write_int8_layers(mean_pooled(model), tokenizer, texts, folder)

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        """Regress on the reference's logits if it has any. Without them, a kernel head escalates fewer texts."""
        if data.probs is None:
            train_kernel_head(data, folder, is_centered=True)
        else:
            super().write_head(data, folder)


class T5Encoder(E5Encoder):
    """The embeddings of Sentence-T5-base. It takes four times the operations of e5-small, and escalates fewer texts."""

    name = "t5"
    encoder = T5
    is_large = True

    def _write_layers(self, model: Any, tokenizer: Any, texts: Sequence[str], folder: Path) -> None:  # noqa: ARG002
        from coe.members.runners.encoder_layers import layer_file
        from coe.members.students.t5_layers import t5_graphs

        for number, graph in enumerate(t5_graphs(model, MAX_TOKENS, is_int8=True)):
            (folder / layer_file(number)).write_bytes(graph)

    def _prepare_float16(self, model: Any) -> None:
        from coe.members.students.t5_layers import shrink_hidden_states

        shrink_hidden_states(model)


def _load(folder: Path) -> tuple[Any, Any]:
    """Return an encoder in float32, and its tokenizer."""
    import torch
    import transformers

    from coe.members.hub.checkpoint import LOCAL
    from coe.members.hub.student_encoder import encoder_class

    auto = encoder_class(transformers.AutoConfig.from_pretrained(folder, **LOCAL))
    model = auto.from_pretrained(folder, dtype=torch.float32, use_safetensors=True, **LOCAL)
    return model.eval(), transformers.AutoTokenizer.from_pretrained(folder, **LOCAL)
