"""The student of a cross-encoder with one output: the same network in int8, with the same threshold."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from coe.members.base import seen_by
from coe.members.students.recipe import Recipe, TrainingSet
from coe.types import Member, Pool

GRAPH = "model.onnx"


def is_cross_encoder(member: Member, pool: Pool) -> bool:
    """Return whether a model is a transformer that scores pairs of texts. Such rows are not features of a table."""
    is_scorer = member.traits.loads_hub_model and member.score is not None
    return is_scorer and pool.is_record and seen_by(member, pool).is_record


class Int8Pairs(Recipe):
    """The reference with its matrix products in int8. Nothing is trained, so its scores keep their scale."""

    name = "int8"
    learns_from_rows = False
    packages = ("onnx", "onnxruntime")

    def applies(self, reference: Member, pool: Pool) -> bool:
        """Whether the reference is a transformer that scores pairs of texts."""
        return is_cross_encoder(reference, pool) and not reference.logged

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Write the quantized graph, with the reference's config and tokenizer."""
        import torch
        import transformers
        from onnxruntime.quantization import quantize_dynamic  # type: ignore[import-untyped,unused-ignore]

        from coe.members.engines.base import Network
        from coe.members.hub import checkpoint
        from coe.members.students.int8_images import export_onnx, fetch_checkpoint, suppress_warnings

        source = fetch_checkpoint(data)
        with checkpoint.reading(source):
            model = transformers.AutoModelForSequenceClassification.from_pretrained(
                source.folder, dtype=torch.float32, use_safetensors=True, **checkpoint.LOCAL
            )
            tokenizer = checkpoint.read_tokenizer(source, model.config)
        tokenizer.model_max_length = checkpoint.most_tokens(model.config, tokenizer, model)
        tokenizer.save_pretrained(folder)
        model.config.save_pretrained(folder)

        network = Network(model, lambda model, inputs: model(**inputs, return_dict=True).logits)
        example = tokenizer([("a query", "a longer passage"), ("a", "b")], padding=True, return_tensors="np")
        with TemporaryDirectory() as scratch, suppress_warnings():
            float_graph = Path(scratch) / GRAPH
            export_onnx(network, dict(example), float_graph)
            quantize_dynamic(float_graph, folder / GRAPH, ["MatMul"], per_channel=True, reduce_range=True)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the reference's entry with the student's files."""
        del pool
        fields = reference.model_dump(include={"runner", "threshold", "score", "columns"})
        options = {key: value for key, value in reference.options.items() if key in ("max_length", "tokenizer")}
        return fields | {"weights": folder, "options": options}
