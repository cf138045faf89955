"""Tasks: the way from items to a network's inputs and from its outputs to probabilities, and the pipeline that must agree."""

from __future__ import annotations

import copy
import io
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property
from typing import Any

import numpy as np
import torch
import transformers
from numpy.typing import NDArray
from scipy.special import expit

from coe.cost.gpu_time import Work
from coe.io.data import images
from coe.io.data.labels import softmax
from coe.members.code import fingerprint
from coe.members.devices import torch_work
from coe.members.devices.assignment import spare_threads
from coe.members.engines.base import IN_ONNXRUNTIME, Engine, Inputs, Network, Outputs, size_bytes
from coe.members.engines.choice import chosen_engine
from coe.members.engines.exported import HostEngine, in_onnxruntime, in_session
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.in_torch import TorchEngine, in_torch
from coe.members.engines.rehearsal import capture_obstacle
from coe.members.engines.target import Target
from coe.members.hub import adapters, checkpoint
from coe.members.hub.classes import ClassMap
from coe.members.hub.image_processor import ImageProcessor, is_oversized
from coe.members.hub.quantization import saved_bytes
from coe.members.hub.source import CONFIG, Source
from coe.members.hub.weightless import SkippingProducts, build_without_weights, expert_weights, has_no_weights
from coe.members.images.steps import ImagePipeline
from coe.members.images.torch_images import Crops
from coe.members.interface import BatchReply
from coe.members.label_scores import sigmoid_scores
from coe.members.preprocessing import Step
from coe.members.scores import score_cut
from coe.members.threshold import threshold_of, with_own_sigmoid
from coe.types import BoolArray, Pool, Probabilities
from coe.types.shapes import Buckets, GraphUse, Shape

WEIGHTLESS = "without weights"
MAX_PICTURES = {"cpu": 1, "cuda": 64}
"""Pictures of one call; a CPU gains little by more."""
_EXPERT_COUNTS = ("num_local_experts", "num_experts", "n_routed_experts")


class Task(ABC):
    """A model with the steps around its network. Making one checks all that needs no weights; `load` reads these."""

    kind: str
    """The end of the name of transformers' class, ``AutoModelFor…``."""
    engine: Engine
    classes: ClassMap
    reference = "its pipeline"
    """The source of `expected`, in words."""
    is_built_from_config = True
    """Whether the configuration alone describes the whole network."""

    def __init__(self, source: Source, pool: Pool, target: Target) -> None:
        self.source = source
        self.pool = pool
        self.target = target
        self.device = target.device
        base = source.base
        self.config = checkpoint.read_config(source) if base is None else adapters.adapted_config(source, base)
        self.config.use_cache = False
        self.dtype = target.dtype
        self.size_bytes = 0
        self._loaded_network: Network | None = None
        engine = "compile" if target.variant.engine == "compile" else source.options.engine  # a plan may choose it
        self.wanted_engine: str = "torch" if engine == "cuda_graphs" else engine
        self._threads = spare_threads() if self.device == "cpu" and engine != "compile" else 1
        if source.graph is not None:
            self.reference = "its unbatched graph"
        self.cut = score_cut(source.member, pool)
        self._inspect()

    def _inspect(self) -> None:
        checkpoint.check_classifier(self.source, self.config, self.kind)
        if self.cut is None and not self.pool.labels:
            self.classes = ClassMap.of(self._labels, self.pool, self.source.where, self.source.options.classes)
        else:
            self.classes = ClassMap(np.arange(len(self.pool.classes)), self.pool.classes, is_confirmed=True)

    def _from_logits(self, logits: NDArray[np.float32]) -> Probabilities:
        if self.pool.labels:
            return sigmoid_scores(logits, self.source.member)
        if self.cut is not None:
            return self.cut.probabilities(logits)
        if self._thresholded_sigmoids is not None:
            return with_own_sigmoid(expit(logits), self._thresholded_sigmoids)
        return softmax(logits)

    @cached_property
    def thresholded_outputs(self) -> BoolArray | None:
        """Which outputs belong to the class of the model's threshold. None if it has no such threshold."""
        threshold = threshold_of(self.source.member, self.pool)
        return None if threshold is None else np.equal(self.classes.columns, threshold.positive)

    @property
    def _thresholded_sigmoids(self) -> BoolArray | None:
        """The `thresholded_outputs` of a multi-label head. None for other models."""
        return self.thresholded_outputs if self.config.problem_type == "multi_label_classification" else None

    def by_class(self, scores: Probabilities) -> Probabilities:
        """Arrange the result of `scores` by the pool's classes. Label scores stay in the order of the outputs."""
        return scores if self.pool.labels else self.classes.probabilities(scores)

    @property
    def _labels(self) -> list[str]:
        """The names of the outputs; some trainings set only `label2id`."""
        labels = [str(self.config.id2label[number]) for number in range(self.config.num_labels)]
        names = {str(number): name for name, number in (self.config.label2id or {}).items()}
        is_unnamed = set(labels) == {f"LABEL_{number}" for number in names} and self.source.member.sha256 is None
        return [names[label.removeprefix("LABEL_")] for label in labels] if is_unnamed else labels

    def load(self) -> None:
        """Read the weights, and choose the engine."""
        source = self.source
        if source.graph is not None:
            source.fetch_weights()
            self.engine = in_onnxruntime(
                source.folder / source.graph, source.member.name, tensorrt=source.options.engine == "tensorrt"
            )
            self.size_bytes = sum(path.stat().st_size for path in source.folder.glob(f"{source.graph}*"))
            self._fit(None)
            return
        device = self.target.module_device
        network = self._loaded_network = self._network(device).to(device)
        self.engine = in_torch(network)
        self._prepare(network)
        self.size_bytes = size_bytes(network)
        self._fit(network.model)
        self.engine = self._choose_engine(network)

    def _choose_engine(self, network: Network, packed: Callable[[], Engine] | None = None) -> Engine:
        source = self.source
        wanted, code = self.wanted_engine, fingerprint(source.member, source.base_dir)
        try:
            return chosen_engine(network, wanted, code, self._probes(), source.member.name, packed)
        except ValueError as error:
            raise source.invalid(f"cannot run with `engine: {wanted}`", str(error), "write `engine: torch`") from error

    def work(self, items: Sequence[Any]) -> Work:
        """The operations for these items, of a network that is loaded on a CPU."""
        served, source = self.engine, self.source

        def run(engine: Engine) -> None:
            self.engine = engine
            try:
                self.scores(items)
            finally:
                self.engine = served

        if source.graph is not None:
            from coe.members.devices.onnx_work import counted

            return counted(source.folder / source.graph, lambda session: run(in_session(session)), len(items))

        def count(network: Network) -> Work:
            with SkippingProducts():
                self._prepare(network)
                work = torch_work.counted(network, lambda: run(in_torch(network)), len(items))
            return self._with_all_experts(work, network)

        # The served engine may not be torch. The counts hold for every precision.
        if self.is_built_from_config:
            with suppress(Exception):  # such as for a layer that computes its shape from a buffer
                return count(self._weightless_network)
        if self.engine.name == WEIGHTLESS:
            raise source.invalid(f"the operations of {source.name} cannot be counted without its weights")
        return count(self._network().float())

    def graph_use(self, items: Sequence[Any], batch_sizes: Sequence[int]) -> GraphUse | None:
        """Rehearse a capture on the CPU, and describe the passes of typical batches. See `Runner.graph_use`."""
        if self._loaded_network is None or self.target.variant.engine in IN_ONNXRUNTIME:
            return None
        if self.engine.name == WEIGHTLESS:
            return GraphUse(obstacle="it was not loaded, so it could not be tested")

        buckets = self._buckets()
        obstacle = self._known_obstacle() or capture_obstacle(in_torch(self._loaded_network), buckets, self._example)
        return GraphUse(obstacle=obstacle) if obstacle else self._graph_passes(buckets, items, batch_sizes)

    def optimize(self, batch_size: int) -> str:
        """Capture the graphs for batches up to a size. See `Runner.optimize`."""
        if not isinstance(self.engine, TorchEngine) or self._known_obstacle():
            return ""
        return self.engine.optimize(self._buckets().up_to(rows=self._max_rows(batch_size)), self._example)

    def _with_all_experts(self, work: Work, network: Network) -> Work:
        """Add the experts that real tokens reach. Without products, a router picks the same few for every token."""
        config = self.config.get_text_config()
        n_experts = next(filter(None, (getattr(config, name, None) for name in _EXPERT_COUNTS)), None)
        n_active = getattr(config, "num_experts_per_tok", None)
        if not isinstance(n_experts, int) or not isinstance(n_active, int):
            return work

        if work.weights >= expert_weights(network) and not has_no_weights(network):  # a grouped product reads them all
            return work

        unread = expert_weights(network) * (1 - n_active / n_experts)
        return work.model_copy(update={"weights": work.weights + unread})

    def count_parameters(self) -> int:
        """Return the number of parameters that the configuration describes, or 0 if it does not describe them."""
        if self.source.graph is not None or not self.is_built_from_config:
            return 0
        return sum(weight.numel() for weight in self._weightless_network.parameters())

    def load_without_weights(self) -> None:
        """Like `load`, but for a network that computes nothing."""
        network = self._loaded_network = self._weightless_network
        unprepared_bytes = size_bytes(network)
        with SkippingProducts():
            self._prepare(network)
        plain = in_torch(network)

        def run(inputs: Inputs) -> NDArray[np.float32]:
            with SkippingProducts():
                return plain.run(inputs)

        self.engine = HostEngine(WEIGHTLESS, run)
        n_prepared = (size_bytes(network) - unprepared_bytes) // torch.float32.itemsize
        self.size_bytes = (self.count_parameters() + n_prepared) * self.dtype.itemsize
        self.size_bytes -= saved_bytes(self.source, network.model, self.dtype.itemsize)
        self._fit(network.model)

    @cached_property
    def _weightless_network(self) -> Network:
        auto = getattr(transformers, f"AutoModelFor{self.kind}")
        config = copy.deepcopy(self.config)
        config._experts_implementation = "eager"  # whose products are counted
        model = build_without_weights(lambda: auto.from_config(config, dtype=torch.float32))

        # T5 ignores this setting until it finds separate weights in the checkpoint.
        head = model.get_output_embeddings() if self.kind == "Seq2SeqLM" else None
        if head is not None and self.source.settings(CONFIG).get("tie_word_embeddings") is False:
            head.weight = torch.nn.Parameter(head.weight.data)
        return self._as_network(model)

    def _network(self, device: str = "cpu") -> Network:
        model = self._model(self.dtype, device)
        return self._as_network(model if self.source.base is None else model.merge_and_unload())

    def _as_network(self, model: Any) -> Network:
        return Network(model, lambda model, inputs: model(**inputs, return_dict=True).logits)

    def _model(self, dtype: Any, device: str = "cpu") -> Any:
        """The model with all its weights; an adapter is not merged."""
        auto, config = getattr(transformers, f"AutoModelFor{self.kind}"), copy.deepcopy(self.config)
        if self.source.base is not None:
            return adapters.adapted_model(self.source, self.source.base, auto, config, dtype, device)
        model, lacking, unused = checkpoint.read_weights(self.source, auto, config, dtype, device)
        remedy = "fine-tune it for your classes, and save the model itself: model.save_pretrained(folder)"
        checkpoint.refuse_lacking(self.source, model, lacking.values(), unused, remedy)
        return model

    def _pipeline(self, name: str, **parts: Any) -> Any:
        """A pipeline with a model of its own, whose labels are numbers. It is on the CPU: a GPU may have no room for two."""
        model = self._model(torch.float32)
        model.config.id2label, model.config.return_dict = {n: str(n) for n in range(self.config.num_labels)}, True
        return transformers.pipeline(name, model=model, device="cpu", **parts)

    def _in_columns(self, pipeline: Any, items: Any, **asked: Any) -> Probabilities:
        """(items, outputs): a pipeline's scores, for one item at a time."""
        needs_logits = bool(self.pool.labels) or self.cut is not None or self._thresholded_sigmoids is not None
        function = "none" if needs_logits else "softmax"
        said = (pipeline([item], top_k=self.config.num_labels, function_to_apply=function, **asked) for item in items)
        rows = np.array([[one["score"] for one in sorted(row, key=lambda one: int(one["label"]))] for (row,) in said])
        return self._from_logits(rows) if needs_logits else rows

    def _run_passes(self, passes: Iterable[Inputs], *, may_use_threads: bool = True) -> Outputs:
        """Return the joined outputs of several passes. All are launched before any is collected.

        On a CPU, they run on spare threads if there are any. Each has one thread, so no output changes.
        """
        map_passes = self._executor.map if may_use_threads and self._threads > 1 else map
        launched = list(map_passes(self.engine.launch, passes))
        results = [pending.result() for pending in launched]

        starts = itertools.accumulate((len(result.values) for result in results), initial=0)
        overflowed = [start + row for result, start in zip(results, starts, strict=False) for row in result.overflowed]
        return Outputs(np.concatenate([result.values for result in results]), overflowed)

    @cached_property
    def _executor(self) -> ThreadPoolExecutor:
        return ThreadPoolExecutor(self._threads, "network", initializer=torch.set_num_threads, initargs=(1,))

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Return this task's probabilities and those of `reference`, which must be equal."""
        return self.scores(items), self.expected(items)

    def scores(self, items: Sequence[Any]) -> Probabilities:
        """(items, outputs): the probabilities that are served."""
        return self.classify_preprocessed(self.encode(items)).probs

    def _known_obstacle(self) -> str:
        """Return the reason why this kind of model runs without CUDA graphs, or an empty string."""
        return ""

    def _prepare(self, network: Any) -> None:  # noqa: B027
        """Compute what a network needs for all items, once it is on its device."""

    def _fit(self, model: Any) -> None:  # noqa: B027
        """Find out which inputs the loaded network takes. model: None for a graph."""

    @abstractmethod
    def _probes(self) -> list[Inputs]:
        """Inputs for `chosen_engine`."""

    @abstractmethod
    def made_up(self) -> list[Any]:
        """A few items of several sizes."""

    @abstractmethod
    def encode(self, items: Sequence[Any]) -> Sequence[Any]:
        """Return the preprocessed items."""

    @abstractmethod
    def _buckets(self) -> Buckets:
        """Return the shapes that may have a CUDA graph."""

    @abstractmethod
    def _max_rows(self, batch_size: int) -> int:
        """Return the most rows that a batch gives the network."""

    @abstractmethod
    def _example(self, shape: Shape, seed: int) -> HostInputs:
        """Return synthetic inputs. See `coe.members.engines.rehearsal.Examples`."""

    @abstractmethod
    def _graph_passes(self, buckets: Buckets, items: Sequence[Any], batch_sizes: Sequence[int]) -> GraphUse:
        """Describe the padded passes of typical batches."""

    @property
    @abstractmethod
    def steps(self) -> tuple[Step, ...]:
        """The preprocessing of items, as steps that other models can share."""

    @abstractmethod
    def gpu_passes(self, items: Sequence[Any], batch_sizes: Sequence[int]) -> Mapping[int, tuple[float, ...]]:
        """The passes in which a GPU would run typical batches of these items. See `Runner.gpu_passes`."""

    @abstractmethod
    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Return the reply to preprocessed items, with the probabilities in the order of the outputs."""

    @abstractmethod
    def expected(self, items: Sequence[Any]) -> Probabilities:
        """The same as `scores`, from `reference`."""


class Pictures(Task):
    """A classifier of pictures. Items are files, or arrays (height, width, 3) of bytes."""

    kind = "ImageClassification"

    def __init__(self, source: Source, pool: Pool, target: Target) -> None:
        super().__init__(source, pool, target)
        self._processor = ImageProcessor(checkpoint.read_processor(source, self.config))
        self.is_fast = pool.is_picture and source.member.preprocessing == "fast"

    def _fit(self, model: Any) -> None:
        del model
        for_arrays = (Step("process an array", lambda row: self._pixel_values(row[0])),)
        self._images = ImagePipeline(self.steps or for_arrays)

    @cached_property
    def steps(self) -> tuple[Step, ...]:
        """The preprocessing of image files, which needs no weights. Arrays have no steps."""
        return self._processor.steps(is_fast=self.is_fast) if self.pool.is_picture else ()

    def made_up(self) -> list[Any]:
        return [images.made_up(number) for number in range(2)]

    def _probes(self) -> list[Inputs]:
        return [{"pixel_values": self._pixel_values(item)} for item in self.made_up()]

    def _pixel_values(self, item: Any) -> NDArray[Any]:
        """Return the output of the model's own processor, of shape (1, 3, height, width)."""
        return self._processor.pixel_values(images.decoded(item) if isinstance(item, bytes) else _opened(item))

    def encode(self, items: Sequence[Any]) -> Sequence[Any]:
        """Return the outputs of the processor, or uint8 crops."""
        return self._images.preprocess([item] for item in items)

    def classify_preprocessed(self, inputs: Sequence[NDArray[Any]]) -> BatchReply:
        """Return the reply to outputs of the processor, or to uint8 crops."""
        outputs = self._run_passes(self._passes(inputs))
        return BatchReply(self._from_logits(outputs.values), overflowed=outputs.overflowed)

    def _passes(self, inputs: Sequence[NDArray[Any]]) -> Iterator[Inputs]:
        for _, alike in itertools.groupby(inputs, key=np.shape):
            while part := list(itertools.islice(alike, MAX_PICTURES[self.device])):
                yield self._pass_inputs(part)

    def _pass_inputs(self, images: Sequence[NDArray[Any]]) -> Inputs:
        if images[0].ndim == 4:
            return {"pixel_values": np.concatenate(images)}

        assert self._processor.transform is not None
        return {"pixel_values": Crops(images, self._processor.transform.normalization)}

    def gpu_passes(self, items: Sequence[Any], batch_sizes: Sequence[int]) -> Mapping[int, tuple[float, ...]]:
        """Return passes of at most `MAX_PICTURES` images."""
        del items
        return {size: _picture_passes(size) for size in batch_sizes}

    def _buckets(self) -> Buckets:
        return Buckets().up_to(rows=MAX_PICTURES["cuda"])

    def _max_rows(self, batch_size: int) -> int:
        return batch_size

    def _known_obstacle(self) -> str:
        shapes = {np.shape(image) for image in self._encoded_examples}
        return "" if len(shapes) == 1 else "its processor gives images different shapes"

    @cached_property
    def _encoded_examples(self) -> Sequence[Any]:
        return self.encode(self.made_up())

    def _example(self, shape: Shape, seed: int) -> HostInputs:
        return HostInputs.of(self._pass_inputs([self._encoded_examples[0]] * shape.rows)).varied(seed)

    def _graph_passes(self, buckets: Buckets, items: Sequence[Any], batch_sizes: Sequence[int]) -> GraphUse:
        del items
        passes = {size: tuple(map(Shape, _picture_passes(size))) for size in batch_sizes}
        return GraphUse(buckets=buckets, passes=passes)

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Compare with the model's own processor on both sides. `ImageProcessor` verifies the fast equivalent."""
        # The pipeline does not bound its memory, so a synthetic image stands in for an oversized one.
        items = [
            images.made_up(0) if isinstance(item, bytes) and is_oversized(images.image_size(item)) else item
            for item in items
        ]
        return self.classify_preprocessed([self._pixel_values(item) for item in items]).probs, self.expected(items)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        if self.source.graph is not None:
            return np.concatenate([self.classify_preprocessed([self._pixel_values(item)]).probs for item in items])
        pipeline = self._pipeline("image-classification", image_processor=self._processor.inner)
        return self._in_columns(pipeline, map(_opened, items))


def _picture_passes(batch_size: int) -> tuple[int, ...]:
    limit = MAX_PICTURES["cuda"]
    return tuple(min(limit, batch_size - start) for start in range(0, batch_size, limit))


def _opened(item: Any) -> Any:
    """An item as Pillow opens it: not turned, and in its own colours."""
    from PIL import Image, ImageOps  # texts need none

    if not isinstance(item, bytes):
        return Image.fromarray(item)

    image = Image.open(io.BytesIO(images.with_end_marker(item)))
    try:
        ImageOps.exif_transpose(image)
    except images.METADATA_ERRORS:  # a pipeline would fail in the same way
        return Image.fromarray(np.asarray(images.decoded(item)))
    return image
