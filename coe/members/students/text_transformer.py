"""Students that are made from the parts of a text transformer: its token table, and its layers in int8."""

from __future__ import annotations

import logging
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from coe.members.students.gated_head import train_joint_head
from coe.members.students.linear_head import EncoderRecipe
from coe.members.students.recipe import TrainingSet, UnsuitableModel
from coe.types import Member, Pool

log = logging.getLogger("coe.students")

MIN_HEAD_ROWS = 256
HEAD_ROWS_PER_CLASS = 20


class _TransformerRecipe(EncoderRecipe):
    packages: tuple[str, ...] = ("tokenizers",)

    def applies(self, reference: Member, pool: Pool) -> bool:
        has_head = "hypothesis" not in reference.options and not reference.is_prompted
        return pool.is_text and reference.traits.loads_hub_model and has_head and not reference.logged

    def _load_network(self, data: TrainingSet, folder: Path) -> tuple[Any, Any]:
        """The reference's network and tokenizer. The tokenizer is also written into the folder."""
        import torch
        import transformers

        from coe.members.engines.base import Network
        from coe.members.hub import checkpoint
        from coe.members.hub.source import Source
        from coe.members.hub.tokenizer_file import with_stated_tokens
        from coe.members.runners.encoder_runner import save_tokenizer

        source = Source(data.reference, data.folder)
        if source.graph is not None or source.base is not None:
            raise UnsuitableModel("the model is an ONNX graph or an adapter")
        source.fetch_weights()

        load_options = {"dtype": torch.float32, "use_safetensors": True}
        with checkpoint.reading(source):
            if source.options.head:
                from sentence_transformers import SentenceTransformer

                model = SentenceTransformer(
                    str(source.folder), device="cpu", model_kwargs=load_options, **checkpoint.LOCAL
                )
                network = Network(model, lambda model, inputs: model(dict(inputs))["sentence_embedding"])
                tokenizer = with_stated_tokens(model.tokenizer, source, source.folder)
                max_tokens = model.max_seq_length
            else:
                auto = transformers.AutoModelForSequenceClassification
                model = auto.from_pretrained(source.folder, **load_options, **checkpoint.LOCAL)
                network = Network(model, lambda model, inputs: model(**inputs, return_dict=True).logits)
                tokenizer = checkpoint.read_tokenizer(source, model.config)
                max_tokens = checkpoint.most_tokens(model.config, tokenizer, model)

        if not hasattr(tokenizer, "backend_tokenizer"):
            raise UnsuitableModel("its tokenizer is not a fast tokenizer (from the tokenizers library)")
        save_tokenizer(tokenizer.backend_tokenizer, min(max_tokens, source.options.max_length or max_tokens), folder)
        return network, tokenizer


class TokenTable(_TransformerRecipe):
    """The mean of the reference's own token embeddings, without any of its layers."""

    name = "tokens"
    learns_labels = True

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:
        import transformers

        from coe.members.runners.encoder_runner import TABLE

        network, tokenizer = self._load_network(data, folder)
        inner = next(module for module in network.modules() if isinstance(module, transformers.PreTrainedModel))
        table = inner.get_input_embeddings().weight.detach().numpy()

        used = np.concatenate(tokenizer(data.x[:, 0].tolist(), truncation=True)["input_ids"])
        center = np.bincount(used, minlength=len(table)) @ table / len(used)
        np.save(folder / TABLE, (table - center).astype(np.float16))


class JointLinear(TokenTable):
    """One linear model of n-grams and the reference's token embeddings, with a learned deferral score."""

    name = "joint"
    generation = 2
    learns_labels = False
    learns_true_labels = True

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        train_joint_head(data, folder)


class Int8Text(_TransformerRecipe):
    """The reference with its matrix products in int8. Models of the BERT family run in batches, others text by text."""

    name = "int8"
    packages = ("tokenizers", "onnx", "onnxruntime")
    normalizes_features = False
    learns_labels = True

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.students.int8_layers import write_int8_layers

        network, tokenizer = self._load_network(data, folder)
        try:
            write_int8_layers(network, tokenizer, data.texts, folder)
        except UnsuitableModel as reason:
            log.info("the int8 student of %s runs one text at a time: %s", data.reference.name, reason)
            self._write_traced_graph(network, tokenizer, data, folder)

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        if data.probs is not None and not data.reference.options.get("head"):
            # The encoder returns the reference's own logits. Few rows suffice to map them to the pool's classes.
            data = data.sample(max(MIN_HEAD_ROWS, HEAD_ROWS_PER_CLASS * len(data.pool.labels or data.pool.classes)))
        super().write_head(data, folder)

    def _write_traced_graph(self, network: Any, tokenizer: Any, data: TrainingSet, folder: Path) -> None:
        from onnxruntime.quantization import quantize_dynamic  # type: ignore[import-untyped,unused-ignore]

        from coe.members.runners.encoder_runner import GRAPH
        from coe.members.students.int8_images import export_onnx, suppress_warnings

        example = tokenizer(data.x[:1, 0].tolist(), truncation=True, return_tensors="np")
        with TemporaryDirectory() as scratch, suppress_warnings():
            export_onnx(network, dict(example), float_graph := Path(scratch) / GRAPH)
            quantize_dynamic(float_graph, folder / GRAPH, ["MatMul"], per_channel=True, reduce_range=True)


class EarlyExits(_TransformerRecipe):
    """The reference in int8, with exits after its layers for the texts that are already clear there."""

    name = "exits"
    packages = Int8Text.packages
    generation = 2

    def write_encoder(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.students.int8_layers import write_int8_layers

        network, tokenizer = self._load_network(data, folder)
        write_int8_layers(network, tokenizer, data.texts, folder)

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.students.early_exits import train_exits

        train_exits(data, folder)

    def is_default(self, reference: Member) -> bool:  # noqa: ARG002
        return False
