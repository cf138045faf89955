"""Tasks: the way from items to a network's inputs and from its outputs to probabilities, and the pipeline that must agree."""

from __future__ import annotations

import copy
import io
import itertools
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

import numpy as np
import torch
import transformers
from numpy.typing import NDArray

from coe.cost.gpu_time import Work
from coe.data import images
from coe.data.labels import listed, softmax, spelled
from coe.members.code import fingerprint
from coe.members.devices import torch_work
from coe.members.hub import adapters, checkpoint, engines
from coe.members.hub.classes import ClassMap
from coe.members.hub.engines import Engine, Inputs, Network
from coe.members.hub.image_processor import ImageProcessor, is_oversized
from coe.members.hub.lengths import groups
from coe.members.hub.source import Source
from coe.members.images.steps import ImagePipeline
from coe.members.preprocessing import Step
from coe.members.scores import score_cut
from coe.types import IntArray, Pool, Probabilities

Tokens = Mapping[str, list[list[int]]]

CALL_TOKENS = {"cpu": 8, "cuda": 512}
"""The fixed cost of a call, in tokens: measured with DistilBERT on a CPU, and assumed for GPUs."""
MAX_TOKENS = {"cpu": 1024, "cuda": 32_768}
MAX_PICTURES = {"cpu": 1, "cuda": 64}
"""Pictures of one call; a CPU gains little by more."""
SENTENCE = "the film was not very good and my card has still not come after a week of waiting"


class Task(ABC):
    """A model with the steps around its network. Making one checks all that needs no weights; `load` reads these."""

    kind: str
    """The end of the name of transformers' class, ``AutoModelFor…``."""
    engine: Engine
    classes: ClassMap
    reference = "its pipeline"
    """The source of `expected`, in words."""

    def __init__(self, source: Source, pool: Pool, device: str) -> None:
        self.source, self.pool, self.device = source, pool, device
        base = source.base
        self.config = checkpoint.read_config(source) if base is None else adapters.adapted_config(source, base)
        self.config.use_cache = False
        self.dtype = getattr(torch, source.variant.precision)
        self.size_bytes = 0
        self.network_s = 0.0
        """Processor seconds in the network so far."""
        if source.graph is not None:
            self.reference = "its unbatched graph"
        self.cut = score_cut(source.member, pool)
        self._inspect()

    def _inspect(self) -> None:
        checkpoint.check_classifier(self.source, self.config, self.kind)
        if self.cut is None:
            self.classes = ClassMap.of(self._labels, self.pool, self.source.where, self.source.options.classes)
        else:
            self.classes = ClassMap(np.arange(2), self.pool.classes, is_confirmed=True)

    def _from_logits(self, logits: NDArray[np.float32]) -> Probabilities:
        return softmax(logits) if self.cut is None else self.cut.probabilities(logits)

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
            self.engine = engines.in_onnxruntime(
                source.folder / source.graph, source.member.name, tensorrt=source.options.engine == "tensorrt"
            )
            self.size_bytes = sum(path.stat().st_size for path in source.folder.glob(f"{source.graph}*"))
            self._fit(None)
            return
        network = self._network().to("cpu" if source.variant.engine in engines.IN_ONNXRUNTIME else self.device)
        self.engine, self.size_bytes = engines.in_torch(network), engines.size_bytes(network)
        self._fit(network.model)
        wanted, code = source.options.engine, fingerprint(source.member, source.base_dir)
        try:
            self.engine = engines.chosen(network, wanted, code, self._trials(), source.member.name)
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
            from coe.members.devices.onnx_session import counted

            return counted(source.folder / source.graph, lambda session: run(engines.in_session(session)), len(items))
        network = self._network()  # the served engine may be another one than torch
        self._fit(network.model)
        return torch_work.counted(network, lambda: run(engines.in_torch(network)), len(items))

    def _network(self) -> Network:
        model = self._model(self.dtype)
        model = model if self.source.base is None else model.merge_and_unload()
        return Network(model, lambda model, inputs: model(**inputs, return_dict=True).logits)

    def _model(self, dtype: Any) -> Any:
        """The model with all its weights; an adapter is not merged."""
        auto, config = getattr(transformers, f"AutoModelFor{self.kind}"), copy.deepcopy(self.config)
        if self.source.base is not None:
            return adapters.adapted_model(self.source, self.source.base, auto, config, dtype)
        model, lacking, unused = checkpoint.read_weights(self.source, auto, config, dtype)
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
        function = "softmax" if self.cut is None else "none"
        said = (pipeline([item], top_k=self.config.num_labels, function_to_apply=function, **asked) for item in items)
        rows = np.array([[one["score"] for one in sorted(row, key=lambda one: int(one["label"]))] for (row,) in said])
        return rows if self.cut is None else self.cut.probabilities(rows)

    def _run(self, inputs: Inputs) -> NDArray[np.float32]:
        started = time.process_time()
        outputs = self.engine.run(inputs)
        self.network_s += time.process_time() - started
        return outputs

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Return this task's probabilities and those of `reference`, which must be equal."""
        return self.scores(items), self.expected(items)

    def _fit(self, model: Any) -> None:  # noqa: B027
        """Find out which inputs the loaded network takes. model: None for a graph."""

    @abstractmethod
    def _trials(self) -> list[Inputs]:
        """Inputs for `engines.chosen`."""

    @abstractmethod
    def made_up(self) -> list[Any]:
        """A few items of several sizes."""

    @abstractmethod
    def scores(self, items: Sequence[Any]) -> Probabilities:
        """(items, outputs): the probabilities that are served."""

    @abstractmethod
    def expected(self, items: Sequence[Any]) -> Probabilities:
        """The same from `reference`."""


class Pictures(Task):
    """A classifier of pictures. Items are files, or arrays (height, width, 3) of bytes."""

    kind = "ImageClassification"

    def __init__(self, source: Source, pool: Pool, device: str) -> None:
        super().__init__(source, pool, device)
        self._processor = ImageProcessor(checkpoint.read_processor(source, self.config))
        self.is_fast = pool.is_picture and source.member.preprocessing == "fast"

    def load(self) -> None:
        super().load()
        for_arrays = (Step("process an array", lambda row: self._pixel_values(row[0])),)
        self._images = ImagePipeline(self.steps or for_arrays)

    @cached_property
    def steps(self) -> tuple[Step, ...]:
        """The preprocessing of image files, which needs no weights. Arrays have no steps."""
        return self._processor.steps(is_fast=self.is_fast) if self.pool.is_picture else ()

    def made_up(self) -> list[Any]:
        return [images.made_up(number) for number in range(2)]

    def _trials(self) -> list[Inputs]:
        return [{"pixel_values": self._pixel_values(item)} for item in self.made_up()]

    def _pixel_values(self, item: Any) -> NDArray[Any]:
        """Return the output of the model's own processor, of shape (1, 3, height, width)."""
        return self._processor.pixel_values(images.decoded(item) if isinstance(item, bytes) else _opened(item))

    def scores(self, items: Sequence[Any]) -> Probabilities:
        return self.scores_preprocessed(self._images.preprocess([item] for item in items))

    def scores_preprocessed(self, inputs: Sequence[NDArray[Any]]) -> Probabilities:
        """Return the probabilities for outputs of the processor, or for uint8 crops."""
        logits = []
        for shape, alike in itertools.groupby(inputs, key=np.shape):
            while part := list(itertools.islice(alike, MAX_PICTURES[self.device])):
                pixel_values = self._normalize(part) if len(shape) == 3 else np.concatenate(part)
                logits.append(self._run({"pixel_values": pixel_values}))
        return self._from_logits(np.concatenate(logits))

    def _normalize(self, crops: Sequence[NDArray[np.uint8]]) -> Any:
        """Return the network's input: a tensor on its device, or an array for an engine that runs a graph."""
        assert self._processor.transform is not None
        normalization = self._processor.transform.normalization
        if self.engine.name in engines.OF_GRAPHS:
            return normalization.apply(crops).numpy()
        return normalization.apply(crops, self.device)

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Compare with the model's own processor on both sides. `ImageProcessor` verifies the fast equivalent."""
        # The pipeline does not bound its memory, so a synthetic image stands in for an oversized one.
        items = [
            images.made_up(0) if isinstance(item, bytes) and is_oversized(images.image_size(item)) else item
            for item in items
        ]
        return self.scores_preprocessed([self._pixel_values(item) for item in items]), self.expected(items)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        if self.source.graph is not None:
            return np.concatenate([self.scores_preprocessed([self._pixel_values(item)]) for item in items])
        pipeline = self._pipeline("image-classification", image_processor=self._processor.inner)
        return self._in_columns(pipeline, map(_opened, items))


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


class Texts(Task):
    """A classifier of texts: an encoder, or a decoder with a head. Long texts are cut off. An item may be a pair of texts."""

    kind = "SequenceClassification"

    def __init__(self, source: Source, pool: Pool, device: str) -> None:
        super().__init__(source, pool, device)
        self._tokenizer = checkpoint.read_tokenizer(source, self.config)
        inner = self.config.get_text_config()
        if source.base is not None and getattr(inner, "pad_token_id", None) is None:
            inner.pad_token_id = self._tokenizer.pad_token_id  # as its training must have set it
        self._pad_id: int | None = getattr(inner, "pad_token_id", None)
        self._longest = checkpoint.NO_LIMIT
        self._may_pad = self._may_group = True

        stated_limit = checkpoint.most_tokens(self.config, self._tokenizer, None)
        self._counted_limit = min(stated_limit, source.options.max_length or stated_limit)

    def token_counts(self, texts: Sequence[Any]) -> IntArray:
        """Return the tokens of each text alone, up to the model's stated limit. This needs no weights."""
        token_ids = self._tokenizer(list(texts), truncation=True, max_length=self._counted_limit)["input_ids"]
        return np.array([len(ids) for ids in token_ids], dtype=np.int64)

    def made_up(self) -> list[Any]:
        words = SENTENCE.split()
        return [" ".join(words[start:end]) for start, end in ((0, 18), (0, 6), (7, 9))]

    def _fit(self, model: Any) -> None:
        """Texts are padded, or run together at all, only where that leaves their outputs the same.

        It does not for a decoder without a padding token, FNet, or a graph that is quantized by the range of each batch.
        """
        most = self.engine.width or checkpoint.most_tokens(self.config, self._tokenizer, model)
        self._longest = min(most, self.source.options.max_length or most)
        if model is not None and self._pad_id is None and hasattr(model, "score"):
            model.config.get_text_config().pad_token_id = -1  # else a decoder refuses even texts of equal length
        tokens = self._tokens(self.made_up()[1:])
        tokens = {name: [rows[0], rows[-1]] for name, rows in tokens.items()}
        shortest = min(map(len, tokens["input_ids"]))
        self._may_pad = self._is_same_together(tokens)
        self._may_group = self._may_pad or self._is_same_together(
            {name: [row[-shortest:] for row in rows] for name, rows in tokens.items()}
        )

    def _is_same_together(self, tokens: Tokens) -> bool:
        alone = np.concatenate([self._run(self._padded(tokens, [row])) for row in (0, 1)])
        with suppress(Exception):  # such as that of a graph for one text
            together = self._run(self._padded(tokens, [0, 1]))
            return engines.are_equal(together, alone, engines.tolerance(self.dtype))
        return False

    def _trials(self) -> list[Inputs]:
        few, long = self._tokens(self.made_up()), self._tokens([" ".join([SENTENCE] * 16)])
        return [self._padded(few, [0, 1, -1]), self._padded(few, [0]), self._padded(long, [0])]

    def _tokens(self, texts: Sequence[str]) -> Tokens:
        return dict(self._tokenizer(list(texts), truncation=True, max_length=self._longest))

    def _padded(self, tokens: Tokens, rows: Sequence[int]) -> Inputs:
        """Arrays (rows, tokens), padded on the right whatever the tokenizer prefers: on the left, positions would move."""
        width = self.engine.width or max(len(tokens["input_ids"][row]) for row in rows)
        inputs = {name: np.zeros((len(rows), width), dtype=np.int64) for name in tokens}
        inputs["input_ids"][:] = max(0, self._pad_id or 0)
        for name, array in inputs.items():
            for place, row in enumerate(rows):
                array[place, : len(tokens[name][row])] = tokens[name][row]
        checkpoint.check_token(self.source, self.config, self._tokenizer, int(inputs["input_ids"].max()))
        return inputs

    def _outputs(self, texts: Sequence[str], *, alone: bool = False) -> NDArray[np.float32]:
        """The network's outputs in the order of the texts."""
        tokens = self._tokens(texts)
        most = MAX_TOKENS[self.device] if self._may_group and not alone else 1
        if (
            self.config.is_encoder_decoder
            and len({ids.count(self.config.eos_token_id) for ids in tokens["input_ids"]}) > 1
        ):
            most = 1  # BART and T5 refuse a batch in which one text holds "</s>"
        calls = groups([len(ids) for ids in tokens["input_ids"]], CALL_TOKENS[self.device], most, may_pad=self._may_pad)
        outputs = np.concatenate([self._run(self._padded(tokens, rows.tolist())) for rows in calls])
        return outputs[np.argsort(np.concatenate(calls))]

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        if outputs.shape[1:] != (self.config.num_labels,):
            rule = f"{self.source.name} must return one logit for each of the {self.config.num_labels} labels in its config"
            raise self.source.invalid(rule, f"the shape {outputs.shape}", "export it with --task text-classification")
        return self._from_logits(outputs)

    def scores(self, items: Sequence[Any]) -> Probabilities:
        return self._probabilities(self._outputs(items))

    def expected(self, items: Sequence[Any]) -> Probabilities:
        if self.source.graph is not None:
            return self._probabilities(self._outputs(items, alone=True))
        tokenizer = checkpoint.read_tokenizer(self.source, self.config)
        tokenizer.model_max_length = self._longest
        return self._of_pipeline(items, tokenizer)

    def _of_pipeline(self, texts: Sequence[Any], tokenizer: Any) -> Probabilities:
        items = [{"text": one[0], "text_pair": one[1]} if isinstance(one, tuple) else one for one in texts]
        return self._in_columns(self._pipeline("text-classification", tokenizer=tokenizer), items, truncation=True)


class ZeroShot(Texts):
    """A model of entailment, which is asked about each class whether a text implies it: one pass for every class."""

    def _inspect(self) -> None:
        source, classes = self.source, self.pool.classes
        checkpoint.check_classifier(source, self.config, self.kind)
        entailing = [number for number, label in enumerate(self._labels) if label.lower().startswith("entail")]
        if not entailing:
            rule = f"{source.name} must have an 'entailment' label for zero-shot classification"
            raise source.invalid(rule, listed(self._labels), "use a model trained on NLI")
        if "{}" not in source.options.hypothesis:
            raise source.invalid(
                "option hypothesis must contain {} as a placeholder for the class", source.options.hypothesis
            )
        given = source.options.classes or {}
        if isinstance(given, list | tuple):
            given = {name: name for name in given}
        words = {spelled(name): str(text) for name, text in given.items()} if isinstance(given, dict) else {"": ""}
        said = [words.get(name, name) for name in classes]
        if words.keys() - set(classes) or len(set(said)) < len(said) or any(text.isdecimal() for text in said):
            rule = f"needs a distinct description for each class of the data: {listed(classes)}"
            raise source.invalid(rule, str(given or ""), f"write `classes: {{{classes[0]}: a complaint, ...}}`")
        self._entailment = entailing[0]
        self._hypotheses = [source.options.hypothesis.replace("{}", text) for text in said]
        self.classes = ClassMap(np.arange(len(classes)), classes, is_confirmed=True)

    def _tokens(self, texts: Sequence[str]) -> Tokens:
        premises, hypotheses = map(list, zip(*itertools.product(texts, self._hypotheses), strict=True))
        return dict(self._tokenizer(premises, hypotheses, truncation="only_first", max_length=self._longest))

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        return softmax(outputs[:, self._entailment].reshape(-1, len(self._hypotheses)))

    def _of_pipeline(self, texts: Sequence[str], tokenizer: Any) -> Probabilities:
        pipeline = self._pipeline("zero-shot-classification", tokenizer=tokenizer)
        pipeline.model.config.label2id = {label: number for number, label in enumerate(self._labels)}
        said = (pipeline(text, candidate_labels=self._hypotheses, hypothesis_template="{}") for text in texts)
        return np.array([[one["scores"][one["labels"].index(text)] for text in self._hypotheses] for one in said])
