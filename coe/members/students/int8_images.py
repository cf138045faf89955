"""An image network in static int8, whose ranges are calibrated on a few training images."""

from __future__ import annotations

import logging
import shutil
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from numpy.typing import NDArray

from coe.members.base import make_runner
from coe.members.hub.source import Source
from coe.members.remote import resolved
from coe.members.students.recipe import Recipe, TrainingSet, UnsuitableModel
from coe.types import Member, Pool

CALIBRATION_IMAGES = 32
GRAPH = "model.onnx"


@contextmanager
def suppress_warnings() -> Iterator[None]:
    """Silence the advice that exporters and quantizers print."""
    before = logging.root.manager.disable
    logging.disable(logging.WARNING)
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        logging.disable(before)


def export_onnx(network: Any, inputs: Mapping[str, NDArray[Any]], graph: Path) -> None:
    """Write a network as an ONNX graph. Raises `UnsuitableModel` if it cannot be traced."""
    from coe.members.engines.exported import export

    try:
        export(network, inputs, graph)
    except (RuntimeError, TypeError, ValueError) as error:
        raise UnsuitableModel(f"it cannot be exported to ONNX: {str(error).splitlines()[0][:200]}") from error


class Int8Images(Recipe):
    """The reference in ONNX Runtime, with weights and activations in int8."""

    name = "int8"
    packages = ("onnx", "onnxruntime")

    def applies(self, reference: Member, pool: Pool) -> bool:
        if reference.traits.loads_hub_model:
            return pool.is_picture and not reference.logged
        if reference.preprocess is not None or pool.is_integer:  # the graph would lack these steps
            return False
        return reference.traits.is_network and (pool.is_picture or len(pool.input_shape) > 1)

    def train(self, data: TrainingSet, folder: Path) -> None:
        import onnxruntime  # type: ignore[import-untyped,unused-ignore]
        from onnxruntime.quantization import quantize_static  # type: ignore[import-untyped,unused-ignore]

        with TemporaryDirectory() as scratch, suppress_warnings():
            float_graph, batches = self._write_float_graph(data, Path(scratch) / GRAPH, folder)
            declared = onnxruntime.InferenceSession(float_graph, providers=["CPUExecutionProvider"]).get_inputs()
            calibration = _CalibrationReader({declared[0].name: batch} for batch in batches)
            quantize_static(float_graph, folder / GRAPH, calibration, per_channel=True, reduce_range=True)

    def _write_float_graph(self, data: TrainingSet, graph: Path, folder: Path) -> tuple[Path, list[NDArray[Any]]]:
        """Write the reference as a float32 graph and its other files into `folder`; return the graph and inputs."""
        reference = data.reference
        items = data.x[:CALIBRATION_IMAGES]

        if reference.traits.loads_onnx_graph:
            shutil.copyfile(resolved(reference.weights or "", data.folder), graph)  # the quantizer writes beside it
            return graph, _graph_inputs(data, items)

        from coe.members.engines.base import Network

        if reference.traits.loads_torch_module:
            from coe.members.runners.torch_calls import logits_of
            from coe.members.runners.torch_runner import TorchRunner

            runner = make_runner(reference, data.pool, data.folder).inner
            assert isinstance(runner, TorchRunner)
            network = Network(runner.module(), lambda module, inputs: logits_of(module, inputs["input"]))
            batches = list(items[:, None])
            if data.pool.is_picture:
                batches = [runner.input_tensor(batch).float().cpu().numpy() for batch in batches]
            export_onnx(network, {"input": batches[0]}, graph)
            return graph, batches

        model, batches = _load_hub_model(data, items[:, 0].tolist(), folder)
        export_onnx(Network(model, lambda model, inputs: model(**inputs).logits), {"pixel_values": batches[0]}, graph)
        return graph, batches

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        inherited = {"threshold": reference.threshold, "preprocessing": reference.preprocessing}
        if reference.traits.loads_hub_model:
            options = {key: value for key, value in reference.options.items() if key in ("classes", "top_label")}
            return {"runner": "transformers", "weights": folder, "options": options, **inherited}

        options = reference.options if reference.traits.loads_onnx_graph else reference.image or {}
        return {"runner": "onnx", "weights": f"{folder}/{GRAPH}", "options": options, **inherited}


def _graph_inputs(data: TrainingSet, items: NDArray[Any]) -> list[NDArray[Any]]:
    """Return each item in the layout and scale of the reference graph's only input."""
    from coe.members.runners.onnx_runner import OnnxRunner

    with closing(OnnxRunner(data.reference, data.pool, data.folder)) as runner:
        runner.load()
        return [array for batch in items[:, None] for array in runner.input_arrays(batch).values()]


def fetch_checkpoint(data: TrainingSet) -> Source:
    """Fetch the reference model's torch weights. Raises `UnsuitableModel` for an ONNX graph or an adapter."""
    source = Source(data.reference, data.folder)
    if source.graph is not None or source.base is not None:
        raise UnsuitableModel("the model is an ONNX graph or an adapter")

    source.fetch_weights()
    return source


def _load_hub_model(data: TrainingSet, files: Sequence[bytes], folder: Path) -> tuple[Any, list[NDArray[Any]]]:
    """Return a transformers model and its inputs for these images, and write its config and processor to `folder`."""
    import torch
    import transformers

    from coe.io.data.images import decoded
    from coe.members.hub import checkpoint
    from coe.members.hub.image_processor import ImageProcessor

    source = fetch_checkpoint(data)
    with checkpoint.reading(source):
        model = transformers.AutoModelForImageClassification.from_pretrained(
            source.folder, dtype=torch.float32, use_safetensors=True, **checkpoint.LOCAL
        )
        processor = checkpoint.read_processor(source, model.config)
        model.config.save_pretrained(folder)
        processor.save_pretrained(folder)

    bounded = ImageProcessor(processor)
    return model, [bounded.pixel_values(decoded(file)) for file in files]


class _CalibrationReader:
    """Inputs one at a time, as ONNX Runtime's quantizer reads them."""

    def __init__(self, inputs: Iterator[dict[str, NDArray[Any]]]) -> None:
        self._inputs = inputs

    def get_next(self) -> dict[str, NDArray[Any]] | None:
        return next(self._inputs, None)
