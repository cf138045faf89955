"""A member that is an ONNX graph, run by ONNX Runtime: an input (n, *input_shape) or one for each column, an output (n, classes).

    runner: onnx
    weights: model.onnx                # relative to the pool file; external data lies beside it, as exporters write it
    options:
      output: probabilities      # of the graph: logits or probabilities; by default, its last operator decides
      output_name: scores        # which of several outputs it is
      classes: [bird, cat, dog]  # names of its columns and labels 0, 1, 2, where the pool has another order
      gaps: missing              # the text that stood for gaps in columns of categories
      leading_zeros: true        # categories such as 01234 had their zeros
      white: 255                 # the graph takes images in 0..255, not 0..1
      channels: bgr              # its channel order, if not rgb
      mean: [104, 117, 124]      # subtracted from the pixels, which are then divided by `std`
      resize: 256                # for image files, with `crop` and `interpolation`: see `coe.members.images.options`

For two classes one output is enough: the logit or the probability of the second.

Exports of scikit-learn, XGBoost and LightGBM need no options: they have two outputs, label and probabilities, the latter possibly
as maps by class. The label decides, and maps are read by name.

It runs on the device that it is placed on (`coe.members.devices.assignment`); on a CPU it has one thread. The
graph is checked against the pool when it is loaded, before the first item.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost.gpu_time import Work
from coe.errors import InvalidInput, Problem, Unavailable, model_location
from coe.io.data.labels import (
    Logits,
    Scores,
    both_classes,
    is_one_output,
    known_by_order,
    pool_classes,
    spread,
    with_names,
)
from coe.members.base import Batch, BatchReply, Runner
from coe.members.devices.assignment import CPU, placed_on, spare_threads
from coe.members.devices.fitness import GpuFitness, graph_fitness
from coe.members.devices.onnx_session import session_of
from coe.members.devices.onnx_work import counted
from coe.members.images.geometry import Geometry, Pixels, stack_channels_first
from coe.members.images.options import IMAGE_OPTIONS, cropped_pool, image_options, read_geometry, states_geometry
from coe.members.images.steps import ImagePipeline, crop_steps
from coe.members.label_scores import checked_scores, sigmoid_scores, single_label_error
from coe.members.parts import ModelParts
from coe.members.preprocessing import Step
from coe.members.remote import resolved
from coe.members.runners.one_answer import no_classifier
from coe.members.runners.onnx_activation import Activation, final_activation, read_nodes, to_probabilities
from coe.members.runners.onnx_inputs import GraphInputs
from coe.members.runners.onnx_layout import agrees, declared_image_size
from coe.members.scores import not_a_score, placeholder_pool, score_cut
from coe.members.threshold import threshold_of, with_own_sigmoid
from coe.types import IntArray, Member, Pool, Probabilities
from coe.types.variants import Variant

GIB = 2**30
OUTPUTS = ("logits", "probabilities")
OPTIONS = ("output", "output_name", "classes", "gaps", "leading_zeros", *IMAGE_OPTIONS)
LABELS = ("tensor(int64)", "tensor(string)")
REGRESSED = "variable"
"""The name that skl2onnx and onnxmltools give to the output of a regressor."""
ENOUGH_TO_TELL = 8
"""Number of items from which labels that mostly contradict the probabilities mean that the classes are in another order."""
MIN_THREADED_GIB = 0.004
"""A smaller graph gains little from spare threads."""


class OnnxRunner(Runner):
    """Loads the graph that `weights` names, and turns its output into probabilities."""

    def __init__(self, member: Member, pool: Pool, base_dir: Path) -> None:
        self._where = model_location(member.name)
        unknown = sorted(set(member.options) - set(OPTIONS))
        if unknown:
            raise self._invalid(f"runner 'onnx' takes the options {', '.join(OPTIONS)}", ", ".join(unknown))
        self._output = member.options.get("output", "logits")
        if self._output not in OUTPUTS:
            raise self._invalid("option output must be logits or probabilities", str(self._output))
        if member.weights is None or member.model:
            found = f"model '{member.model}'" if member.model else "no weights"
            raise self._invalid("runner 'onnx' loads its graph from `weights`, an .onnx file", found)
        self._output_name = member.options.get("output_name")
        self._label_name: str | None = None
        """The output with the answers, of an exported classifier."""
        self._columns: IntArray | None = None
        """The pool's classes of the output's columns; None where both have the same order."""
        self._new_names: dict[str, Any] = {}
        """The names that the option `classes` gives to the text labels of a ZipMap."""
        self.in_order: tuple[str, ...] = ()
        self._activation: Activation | None = None
        """The activation that makes the output probabilities, if the option `output` does not say what it is."""
        self._scores = Scores()
        self._logits = Logits()
        self._cut = score_cut(member, pool)
        self._pool = pool
        self._member = member
        self._base_dir = base_dir
        self._path = resolved(member.weights, base_dir)
        self._session: Any = None
        self._inputs: GraphInputs | None = None
        self._images: ImagePipeline | None = None
        self.geometry: Geometry | None = None
        """The resize and crop of the loaded graph, if its items are image files."""
        self.decodes_in_threads = pool.is_picture
        self.features: tuple[str, ...] = ()
        """Names of the inputs, of a graph with one for each column."""

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """The columns that a graph has an input for each of; empty for one that takes the whole batch."""
        runner = cls(member, placeholder_pool(member), base_dir)
        with placed_on(CPU):
            inputs = runner._opened().get_inputs()
        return tuple(found.name for found in inputs) if len(inputs) > 1 else ()

    @classmethod
    def own_classes(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        runner = cls(member, placeholder_pool(member), base_dir)
        with placed_on(CPU):
            outputs = runner._opened().get_outputs()
        shape = list(outputs[0].shape or ()) if len(outputs) == 1 else []
        return tuple(map(str, range(max(2, shape[1])))) if len(shape) == 2 and isinstance(shape[1], int) else ()

    def load(self) -> None:
        """Read the graph; `InvalidInput` where it and the pool do not fit together."""
        nodes = {} if "output" in self._member.options else read_nodes(self._path)  # first, to limit peak memory
        session = self._opened()
        if self._pool.is_text and any(one.name == "input_ids" for one in session.get_inputs()):
            remedy = (
                f'call save_pretrained("{self._path.parent}") on its tokenizer and on model.config, and write '
                f"{{onnx: {self._member.weights}}}"
            )
            raise self._invalid(f"{self._path} takes token ids, so it needs its tokenizer and config", remedy=remedy)
        if self._pool.is_picture or states_geometry(self._member):
            self._prepare_for_image_files(session.get_inputs())
        else:
            self._inputs = GraphInputs(session.get_inputs(), self._pool, self._where, self._member)
        self.features = self.graph_inputs.names
        self._columns, self.in_order = None, self._pool.classes
        if (named := self._member.options.get("classes")) is not None:
            self._columns = pool_classes(range(len(self._pool.classes)), self._pool, self._where, named)
            self.in_order = tuple(self._pool.classes[column] for column in self._columns)
        self._label_name, scores = self._exported(session.get_outputs())
        if self._pool.labels:
            self.in_order = ()
        if self._cut is not None:
            self.in_order = ()
            if self._label_name is not None:
                raise not_a_score(self._where, f"the label output '{self._label_name}'")
        self._output_name = scores or self._checked_output(session.get_outputs())
        if self._label_name is None:
            self._activation = final_activation(nodes, self._output_name)
        self._session = session
        is_half = any(one.type == "tensor(float16)" for one in session.get_inputs())
        self.variant = Variant(
            "float16" if is_half else "float32", "tensorrt" if self._member.engine == "tensorrt" else "onnxruntime"
        )

    def _prepare_for_image_files(self, declared: Sequence[Any]) -> None:
        """Set up the steps from a file to the graph's input."""
        if len(declared) != 1:
            names = ", ".join(graph_input.name for graph_input in declared)
            raise self._invalid("the graph must have exactly one input to take images", names)

        shape = list(declared[0].shape or ())[1:]
        self.geometry = read_geometry(self._member, self._pool, declared_image_size(shape))
        self._inputs = GraphInputs(declared, cropped_pool(self._pool, self.geometry), self._where, self._member)

        def normalize(crop: Pixels) -> dict[str, NDArray[Any]]:
            return self.graph_inputs.of(stack_channels_first([crop]) / np.float32(255))

        key = f"normalize for {declared[0].name} {declared[0].type} {shape}: {image_options(self._member)}"
        steps = crop_steps(self.geometry, "window" if self._member.preprocessing == "fast" else "pillow")
        self._images = ImagePipeline((*steps, Step(key, normalize)))

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the steps for image files. Other items have none."""
        return () if self._images is None else self._images.steps

    def time_shares(self) -> tuple[float, float]:
        """Return the shares of preprocessing and of the graph in the CPU time so far."""
        return super().time_shares() if self._images is None else self._images.time_shares()

    def input_arrays(self, batch: Batch) -> dict[str, NDArray[Any]]:
        """Return the loaded graph's inputs for a batch, by name."""
        return self.graph_inputs.of(batch) if self._images is None else _concatenate(self._images.preprocess(batch))

    @property
    def graph_inputs(self) -> GraphInputs:
        """The inputs of the loaded graph."""
        assert self._inputs is not None, "call load() first"
        return self._inputs

    def work(self, batch: Batch) -> Work:
        """The operations of the graph."""
        inputs = self.input_arrays(batch)
        return counted(self._path, lambda session: session.run(None, inputs), len(batch))

    def gpu_fitness(self, batch: Batch) -> GpuFitness:
        """Judge the graph's operators."""
        del batch
        return graph_fitness(node.op_type for node in read_nodes(self._path).values())

    def _opened(self) -> Any:
        """A session of ONNX Runtime with the graph."""
        if not self._path.is_file():
            raise self._invalid(
                f"the weights file {self._path} does not exist", remedy="export the model, or fix the path"
            )
        try:
            threads = spare_threads() if self.memory_gib() >= MIN_THREADED_GIB else 1
            return session_of(
                self._path, self._member.name, tensorrt=self._member.engine == "tensorrt", threads=threads
            )
        except Unavailable:
            raise
        except Exception as error:  # ONNX Runtime's exceptions have no other common base class
            raise self._invalid(f"{self._path} is not a graph that ONNX Runtime can run", _line(error)) from error

    def _exported(self, outputs: Sequence[Any]) -> tuple[str | None, str | None]:
        """The outputs for label and probabilities of an exported classifier; None for other graphs."""
        if len(outputs) != 2:
            return None, None
        label, scores = sorted(outputs, key=lambda output: output.type not in LABELS)
        is_scores = scores.type.startswith("seq(") or scores.type in ("tensor(float)", "tensor(double)")
        if label.type not in LABELS or not is_scores or self._output_name not in (None, scores.name):
            return None, None
        shape = list(label.shape or (0,))
        if self._pool.labels:
            if shape[1:] in ([], [1]):
                raise single_label_error(self._member, f"output '{label.name}' of shape {shape}")
        elif shape[1:] not in ([], [1]):
            if self._output_name:
                return None, None
            raise no_classifier(self._where, is_multi_label=True, found=f"output '{label.name}' of shape {shape}")
        return str(label.name), str(scores.name)

    def _checked_output(self, outputs: Sequence[Any]) -> str:
        """The name of the output to use; it must hold one number per class."""
        names = [o.name for o in outputs]
        wanted = self._output_name or (names[0] if len(names) == 1 else None)
        if wanted is None:
            rule = "the graph has several outputs: select one with the option output_name"
            raise self._invalid(rule, ", ".join(names))
        if wanted not in names:
            raise self._invalid(f"the graph has no output '{wanted}'", ", ".join(names))
        found = outputs[names.index(wanted)]
        if not found.type.startswith("tensor("):
            remedy = "from scikit-learn, export with options={'zipmap': False}"
            raise self._invalid(f"output '{wanted}' must be a tensor", found.type, remedy)
        if found.type not in ("tensor(float16)", "tensor(float)", "tensor(double)"):
            raise self._invalid(f"output '{wanted}' must have a floating point type", found.type)
        shape, classes = list(found.shape or ()), len(self._pool.classes)
        if self._cut is not None or self._pool.labels:
            return str(wanted)
        if wanted == REGRESSED and "output" not in self._member.options:
            raise no_classifier(self._where, is_multi_label=False, found=f"output '{wanted}' of shape {shape}")
        if shape and not is_one_output(shape, self._pool) and (len(shape) != 2 or not agrees(shape[1], classes)):
            raise self._invalid(
                f"output '{wanted}' must have the shape ['batch', {classes}], one column per class", str(shape)
            )
        return str(wanted)

    def predict(self, batch: Batch) -> Probabilities:
        """The graph's probabilities, or the softmax of its logits."""
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """The probabilities of a batch, with the graph's labels where it has them."""
        if self._images is not None:
            return self._images.classify(batch, self.classify_preprocessed)
        return self._run(lambda: self.graph_inputs.of(batch), len(batch))

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict images that have passed through `preprocessing`."""
        return self._run(lambda: _concatenate(inputs), len(inputs))

    def _run(self, make_inputs: Callable[[], dict[str, NDArray[Any]]], items: int) -> BatchReply:
        assert self._session is not None, "call load() first"
        assert self._inputs is not None
        names = [self._output_name, *([self._label_name] if self._label_name else [])]
        try:
            found, *labels = self._inputs.run(self._session, names, make_inputs())
        except InvalidInput:
            raise
        except Exception as error:
            raise self._invalid("the graph failed", _line(error)) from error
        if self._cut is not None:
            return BatchReply(self._cut.probabilities(found))
        if self._pool.labels:
            return BatchReply(self._label_scores(np.asarray(found)))
        if labels and np.size(labels[0]) > items:
            raise no_classifier(self._where, is_multi_label=True, found=f"labels of shape {np.shape(labels[0])}")
        if isinstance(found, list):  # a map from class to probability for each item
            self._match_keys(list(found[0]))
            found = [list(scores.values()) for scores in found]
        values = np.asarray(found, dtype=np.float32)
        if values.ndim != 2 and not is_one_output(values.shape, self._pool):
            raise self._invalid("the graph must return the shape (items, classes)", str(values.shape))
        probs = self._probabilities(values)
        if self._columns is not None:
            probs = spread(probs, self._columns, len(self._pool.classes))
        elif probs.shape[1] != len(self._pool.classes):
            return BatchReply(probs)  # refused for its shape
        return self._by_label(probs, np.asarray(labels[0])) if labels else BatchReply(probs)

    def _match_keys(self, keys: list[Any]) -> None:
        """Match the keys of a ZipMap output with the pool's classes, unless the option `classes` has done that."""
        if self._columns is None:
            self._columns = pool_classes(keys, self._pool, self._where)
        elif "classes" in self._member.options and not set(keys) <= set(self._pool.classes):
            names = zip(keys, self._member.options["classes"], strict=False)  # a wrong width is refused later
            self._new_names = {key: name for key, name in names if isinstance(key, str)}

    @property
    def has_labels(self) -> bool:
        """True where the loaded graph has an output with its answers."""
        return self._label_name is not None

    def library_answers(self, frame: Any) -> IntArray:
        """The pool's classes of the graph's labels for rows of the data as pandas reads them."""
        assert self._inputs is not None, "call load() first"
        return self._answers(
            np.asarray(self._inputs.run(self._session, [self._label_name], self._inputs.of_frame(frame))[0])
        )

    def _label_scores(self, values: NDArray[Any]) -> Probabilities:
        if self._activation in ("softmax", "quantized softmax"):
            raise single_label_error(self._member, "a final softmax")
        if self._activation == "log sigmoid":
            values = np.exp(values)

        is_exported = self._label_name is not None and "output" not in self._member.options
        are_scores = is_exported or self._activation is not None or self._output == "probabilities"
        return checked_scores(values, self._member) if are_scores else sigmoid_scores(values, self._member)

    def _probabilities(self, values: NDArray[np.float32]) -> Probabilities:
        is_multi_label = self._activation in ("sigmoid", "log sigmoid") and values.ndim == 2 and values.shape[1] > 1
        if is_multi_label and (threshold := threshold_of(self._member, self._pool)):
            sigmoids = values if self._activation == "sigmoid" else np.exp(values)
            classes = np.arange(values.shape[1]) if self._columns is None else self._columns
            return with_own_sigmoid(sigmoids, classes == threshold.positive)

        if self._activation is not None:
            values = to_probabilities(values, self._activation)
        are_probabilities = self._activation is not None or self._output == "probabilities"

        if self._label_name is None and is_one_output(values.shape, self._pool):
            if are_probabilities:
                return both_classes(values, self._where, "set the option output: logits")
            return self._logits.of_one_output(values, self._where, "set the option output: probabilities")
        if self._label_name is not None and "output" not in self._member.options:
            return self._scores.probabilities(values)
        if are_probabilities:
            return values
        return self._logits.probabilities(values, self._where, "set the option output: probabilities")

    def _answers(self, labels: NDArray[Any]) -> IntArray:
        """The pool's classes of the graph's labels."""
        labels = with_names(labels.reshape(-1), self._member.options.get("classes"), self._where)
        known, place = np.unique(labels, return_inverse=True)
        if "classes" not in self._member.options:
            self.in_order = known_by_order(known.tolist(), np.arange(len(self._pool.classes)), self._pool)

        # Without a ZipMap, nothing says which column a text label belongs to.
        names = [self._new_names.get(name, name) for name in known.tolist()]
        return pool_classes(names, self._pool, self._where, can_rename=labels.dtype.kind in "iu")[place.reshape(-1)]

    def _by_label(self, probs: Probabilities, labels: NDArray[Any]) -> BatchReply:
        """The probabilities with the graph's own labels as answers.

        `InvalidInput` where they contradict each other: then the columns are in another order than the pool's classes.
        """
        answers = self._answers(labels)
        if len(probs) >= ENOUGH_TO_TELL and _contradict(probs, answers):
            rule = (
                f"output '{self._output_name}' must have a column for each of the pool's classes, in the pool's order"
            )
            remedy = (
                "list the columns in the option classes, or export with skl2onnx's default ZipMap output, which "
                "includes the class names"
            )
            raise self._invalid(rule, f"answers that differ from output '{self._label_name}'", remedy)
        return BatchReply(
            np.where(probs.any(axis=1, keepdims=True), probs, np.float32(1 / probs.shape[1])), answers=answers
        )

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(self._where, rule, found, remedy))

    def close(self) -> None:
        """Release the session and its memory."""
        self._session = None

    def memory_gib(self) -> float:
        """Size of the graph's files: the weights, without activations."""
        return sum(path.stat().st_size for path in ModelParts(self._member, self._base_dir).weights) / GIB


def _concatenate(items: Sequence[dict[str, NDArray[Any]]]) -> dict[str, NDArray[Any]]:
    """Join the inputs for single items into those for a batch."""
    return {name: np.concatenate([item[name] for item in items]) for name in items[0]}


def _contradict(probs: Probabilities, answers: IntArray) -> bool:
    """True where most answers are not the most probable class, and no threshold between two classes explains that."""
    if (probs.argmax(axis=1) != answers).mean() <= 0.5:
        return False
    if probs.shape[1] > 2:
        return len(np.unique(answers)) > 1
    first, second = probs[answers == 0, 1], probs[answers == 1, 1]
    return bool(len(first) and len(second) and second.mean() < first.mean())


def _line(error: Exception) -> str:
    return " ".join(str(error).split())[:300]
