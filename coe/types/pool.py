"""Members and pools: the models that can answer."""

from __future__ import annotations

import math
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import BeforeValidator, Field, field_validator, model_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import ExtendedModel, FrozenModel, Name, PositiveCount, refuse_repeats
from coe.types.runner_traits import TRAITS, DeclaredTraits, RunnerTraits, traits_of
from coe.types.secrets import secret_in
from coe.types.token_limits import TokenLimit
from coe.types.variants import GRAPHS_BY_DEFAULT, HalfPrecision, Precision, Variant, WrittenEngine

STUDENT = "student-"
"""The beginning of the name of a model that `coe` has trained."""
QUANTIZED_STUDENT = f"{STUDENT}int8"
"""The name of the student that is the reference model in a lower precision."""
QUANTIZED_STUDENTS = (QUANTIZED_STUDENT, f"{STUDENT}exits")
"""The students that owe some of their speed to that precision."""
FROM_LABELS = "-labels"
"""The suffix of a student that has learned the true labels instead of the reference model's answers."""
STUDENTS = "coe-students"
"""The folder of these models in a project."""
DRAFT_STUDENTS = f"{STUDENTS}/.draft"
"""The students of a round that is not committed. The folder is hidden, so it is never uploaded."""
GATES = f"{STUDENTS}/gates"

ITEM_PLACEHOLDER = "{item}"
"""The place of the text in a language model's prompt."""


IntegerDtype = Literal["int64", "int32", "int16", "int8", "uint8"]
ArrayDtype = Literal["float32", IntegerDtype]
Preprocessing = Literal["standard", "fast"]
Tokenization = Literal["inline", "pipelined"]

ScoreScale = Literal["raw", "sigmoid"]

RUNNERS_ALSO_CALLED = {
    "sklearn": ("scikit-learn", "scikit_learn", "scikit", "skops"),
    "lightgbm": ("lgbm", "lgb"),
    "xgboost": ("xgb",),
    "catboost": (),
    "onnx": ("onnxruntime", "onnx-runtime", "ort"),
    "torch": ("pytorch",),
    "callable": ("function", "python"),
    "transformers": ("hf", "huggingface", "hugging-face", "hugging_face"),
    "endpoint": ("triton", "kserve", "v2", "oip", "open-inference", "open-inference-protocol", "mlserver", "seldon"),
    "openai": ("openai-chat", "openai-compatible"),
    "deployment": (),
    "table": ("recorded", "predictions"),
}
"""Name of a runner -> other names for it."""


def runner_called(name: str, file: str | None = None) -> str:
    """Our name for a runner; names that we do not know, and dotted paths, are returned unchanged.

    file: that of the model. One of skops is read with scikit-learn, whichever library its estimator is from.
    """
    spelled = name.lower()
    found = next((r for r, others in RUNNERS_ALSO_CALLED.items() if spelled == r or spelled in others), name)
    is_estimator = found in ("lightgbm", "xgboost", "catboost") and str(file).lower().endswith(".skops")
    return "sklearn" if is_estimator else found


def _is_outside_unit_interval(threshold: object) -> bool:
    values = threshold.values() if isinstance(threshold, dict) else [threshold]
    return any(isinstance(value, int | float) and not 0 < value < 1 for value in values)


def _list_as_tuple(value: object) -> object:
    return tuple(value) if isinstance(value, list) else value


_Names = Annotated[tuple[str, ...], BeforeValidator(_list_as_tuple)]
"""Names inside a `Member`. Its validators turn JSON arrays into lists, which strict validation would reject."""


class LabelOutputs(FrozenModel):
    """The outputs of a multi-label model, and how they become a set of labels.

    Attributes:
        names: The label of each output, in the model's order.
        thresholds: For each label of the pool, the score from which it is part of the answer.
        answers_any_set: Whether the model also answers with large sets, on which the other models abstain.
        is_regressor: Whether it is a regressor of logits, as students are.
    """

    names: _Names
    thresholds: dict[str, Annotated[float, Field(gt=0, lt=1)]]
    answers_any_set: bool = False
    is_regressor: bool = False


class Member(ExtendedModel):
    """A model in a pool: its runner, code and weights.

    Attributes:
        name: The model's name, unique within the pool.
        runner: A key of `coe.members.base.RUNNERS`, or a dotted path ``package.module:Class``.
        model: The import path of the factory or function, ``package.module:callable``. For transformers, the name on
            the Hugging Face Hub.
        weights: The file or folder of the trained model, relative to the pool file.
        options: Keyword arguments for the factory.
        description: A free-text description.
        sha256: The fingerprint (`coe.members.code.fingerprint`) that the loaded model must have. Plans record the
            certified one.
        threshold: A decision threshold, as a class and the probability at which it is predicted. A plain number applies
            to the positive class (1, true or yes) of a binary classifier. For a model with one output, it is the score
            from which that class is predicted.
        score: For a model with one output, what `threshold` is compared with: the `raw` output, or its `sigmoid`. A
            threshold outside 0..1 implies `raw`. In `coe.yaml`, it is inferred for regressors and transformers.
        columns: The table columns that the model reads, in order. Defaults to those named in its file, or all.
        precision: The floating-point type of a torch or transformers model, on every device and for certification.
            Without it, the model computes in float32, or in `gpu_precision`.
        gpu_precision: The type in which a model without `precision` runs on the GPUs that support it. A plan sets it
            if its certificate covers that rounding. It is no part of the fingerprint.
        engine: The inference engine of a torch module or ONNX graph. Defaults to eager torch or ONNX Runtime.
        image: How image files are preprocessed for a torch module: `resize`, `crop`, `interpolation`, `white`,
            `channels`, `mean` and `std`. An ONNX graph has these keys in `options`.
        preprocess: For a torch module, a function that turns a batch into the module's input on a CPU, as
            ``package.module:function``. Beside a pickled module, it may be a ``.pkl`` file.
        preprocessing: `fast` decodes large images at a reduced scale, and resizes them with faster kernels.
        tokenization: `pipelined` lets a transformer's texts be tokenized while its GPU runs the previous batch, and once
            for the models of a tier that have equal tokenizers. It changes no answer.
        label_outputs: The labels and thresholds of a multi-label model. A project derives them from `multi_label`.
        logged: What a log holds of the model's outputs, if it replaces running the model for the certificate. With
            `answers`, the served model gives no probabilities either. A project derives it from `data.answers`.
        runner_traits: What a custom runner can do, as in ``{device: gpu}``.

    >>> coe.Member(name="trees", runner="onnx", weights="trees.onnx").weights
    'trees.onnx'
    """

    name: Name
    runner: str = "torch"
    model: str = ""
    weights: str | None = None
    options: dict[str, Any] = Field(default_factory=dict)
    description: str = ""
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")] | None = None
    threshold: float | Annotated[dict[str, float], Field(min_length=1)] | None = None
    score: ScoreScale | None = None
    columns: _Names = ()
    precision: Precision | None = None
    gpu_precision: HalfPrecision | None = None
    engine: WrittenEngine | None = None
    image: dict[str, Any] | None = None
    preprocess: str | None = None
    preprocessing: Preprocessing = "standard"
    tokenization: Tokenization = "inline"
    label_outputs: LabelOutputs | None = None
    logged: Literal["answers", "scores"] | None = None
    runner_traits: DeclaredTraits | None = None

    added: ClassVar[tuple[str, ...]] = (
        "threshold",
        "score",
        "columns",
        "precision",
        "gpu_precision",
        "engine",
        "image",
        "preprocess",
        "preprocessing",
        "tokenization",
        "label_outputs",
        "logged",
        "runner_traits",
    )

    @property
    def traits(self) -> RunnerTraits:
        """The capabilities of the member's runner."""
        return traits_of(self.runner, self.runner_traits)

    @property
    def is_prompted(self) -> bool:
        """Whether it is a language model that the runner `transformers` prompts for a class."""
        has_placeholder = ITEM_PLACEHOLDER in str(self.options.get("prompt"))
        return self.traits.loads_hub_model and has_placeholder and not self.options.get("head")

    @property
    def computes_in(self) -> Precision:
        """The effective precision: `precision`, or the one that `options` implies."""
        return self.precision or ("float16" if self.traits.loads_hub_model and self.options.get("half") else "float32")

    @property
    def may_use_cuda_graphs(self) -> bool:
        """Whether a GPU replays the model from CUDA graphs, if it runs in torch and can be captured."""
        return GRAPHS_BY_DEFAULT or self._written_engine == "cuda_graphs"

    @property
    def may_be_compiled(self) -> bool:
        """Whether a plan may choose `torch.compile` for it on a GPU, because its entry names no engine."""
        is_network = self.traits.has_precision and not self.is_prompted
        return is_network and self._written_engine in (None, "fastest")

    @property
    def _written_engine(self) -> object:
        return self.options.get("engine") if self.traits.loads_hub_model else self.engine

    def runs_in_torch(self, variant: Variant) -> bool:
        """Return whether `coe` itself launches the model's kernels through torch, if it runs in this variant.

        Args:
            variant: The precision and engine of its loaded runner.
        """
        return self.traits.has_precision and variant.engine in ("torch", "compile")

    @model_validator(mode="after")
    def _runs_as_asked(self) -> Self:
        if self.runner_traits is not None and not self.traits.is_custom:
            raise ValueError(f"runner_traits: applies only to custom runners, not to {self.runner}; remove this key")
        if self.precision is not None and not self.traits.has_precision:
            raise ValueError(
                f"precision: applies to torch and transformers, not {self.runner}; save the model in that precision instead"
            )
        engines = self.traits.engines
        if self.engine is not None and self.engine not in engines:
            raise ValueError(f"engine: must be {' or '.join(engines) or 'omitted'} for runner {self.runner}")
        if self.precision == "bfloat16" and (self.engine or self.options.get("engine")) in ("onnxruntime", "tensorrt"):
            raise ValueError("precision: ONNX Runtime does not accept bfloat16 inputs; use float16")
        if self.image is not None and not self.traits.loads_torch_module:
            raise ValueError("image: applies only to torch; an ONNX graph has these keys in `options`")
        if self.preprocess is not None and (not self.traits.loads_torch_module or self.image is not None):
            raise ValueError("preprocess: applies only to torch modules without image keys such as `resize` and `mean`")
        return self

    @model_validator(mode="after")
    def _check_score(self) -> Self:
        if self.score is not None and self.threshold is None:
            raise ValueError("score: says what `threshold` is compared with; add a threshold, or remove this key")
        if self.score != "raw" and _is_outside_unit_interval(self.threshold):
            raise ValueError("threshold: must be a probability above 0 and below 1")
        if self.score is not None and not self.traits.can_score:
            runners = ", ".join(name for name, traits in TRAITS.items() if traits.can_score)
            raise ValueError(f"score: applies to {runners}; call this model from a function")
        return self

    @model_validator(mode="before")
    @classmethod
    def _imply_raw_score(cls, given: Any) -> Any:
        if not isinstance(given, dict) or given.get("score") or not _is_outside_unit_interval(given.get("threshold")):
            return given
        can_score = traits_of(runner_called(str(given.get("runner", "torch")))).can_score
        return given | {"score": "raw"} if can_score else given

    @field_validator("options")
    @classmethod
    def _holds_no_secrets(cls, options: dict[str, Any]) -> dict[str, Any]:
        """Refuse secrets: pools and plans are copied to every node, into repositories and into reports."""
        if (where := secret_in(options)) is not None:
            raise ValueError(
                f"{where} contains a secret, which must not be stored in a file: read it from an environment variable"
            )
        return options

    @model_validator(mode="before")
    @classmethod
    def _by_our_name(cls, given: Any) -> Any:
        if isinstance(given, dict) and isinstance(given.get("runner"), str):
            return given | {"runner": runner_called(given["runner"], given.get("weights"))}
        return given


class Column(ExtendedModel):
    """A column of the table that models read, as the labelled data have it."""

    name: str
    type: Annotated[str, Field(pattern=r"^(int64|float64|bool|str|date|datetime64\[(s|ms|us|ns)(, UTC)?\])$")]
    """pandas' name for its values; `date` for texts that hold dates or times, as in CSV files."""
    has_gaps: bool = False
    gaps: tuple[str, ...] = ()
    """Texts that stand for a gap, as the file writes them."""
    digits: int = 0
    """The width to which the file fills its whole numbers with zeros, as in 01234; 0 where it does not."""
    example: bool | int | float | str | None = None
    """A value of it, for documents and for the first call of a model."""
    time_zone: str = ""
    """The zone in which models get its times, ``America/New_York`` or ``+01:00``; empty for UTC, and for times without one."""

    added: ClassVar[tuple[str, ...]] = ("time_zone",)


class InputTensor(FrozenModel):
    """One of several tensors that make up an item."""

    name: str = ""
    """Its key in requests, and the models' parameter. Tensors without names are passed by position."""
    shape: Annotated[tuple[PositiveCount, ...], BeforeValidator(_list_as_tuple)] = ()
    """Its shape in one item; empty for a single number."""
    dtype: Literal[ArrayDtype, "bool"] = "float32"
    """The type in which models receive it."""

    @property
    def size(self) -> int:
        """The number of its values in one item."""
        return math.prod(self.shape)


class Pool(ExtendedModel):
    """The candidate models for a cascade. All take the same input and predict the same classes.

    Attributes:
        name: The pool's name.
        classes: The class names, in the order of the models' outputs.
        input_shape: The shape of one item, without the batch axis; ``[1]`` unless items are arrays.
        input_dtype: The item type: ``float32`` or an integer type such as ``int64`` (an array), ``text``, ``record`` (a
            table row) or ``picture`` (an image file).
        columns: The columns of a record.
        is_pixels: Whether the arrays are images of shape (3, height, width) with values in 0..1, so that requests may
            contain image files of that size.
        members: The models.
        ignored_columns: Other columns of the labeled table. Requests may include them, but no model receives them.
        labels: The labels of multi-label models. The classes are then sets of them, named by their JSON lists.
        token_limits: The lengths above which a text is rejected. A project derives them from `long_texts`.
        tensors: The tensors that an item's flat array consists of, if the models take several.

    >>> members = [coe.Member(name="first", runner="callable", model="models:first")]
    >>> pool = coe.Pool(classes=["inside", "outside"], input_shape=[8], members=members)
    >>> coe.predict(pool, ".", coe.read_data("points.csv")).members
    ('first',)
    """

    kind: Literal["pool"] = "pool"
    version: Literal[1] = 1
    name: Name = "pool"
    classes: Annotated[tuple[str, ...], Field(min_length=2)]
    input_shape: Annotated[tuple[PositiveCount, ...], Field(min_length=1)]
    input_dtype: Literal[ArrayDtype, "text", "record", "picture"] = "float32"
    columns: tuple[Column, ...] = ()
    is_pixels: bool = False
    members: Annotated[tuple[Member, ...], Field(min_length=1)]
    ignored_columns: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()
    token_limits: tuple[TokenLimit, ...] = ()
    tensors: tuple[InputTensor, ...] = ()

    added: ClassVar[tuple[str, ...]] = ("columns", "is_pixels", "ignored_columns", "labels", "token_limits", "tensors")

    @model_validator(mode="after")
    def _names_are_unique(self) -> Self:
        refuse_repeats([m.name for m in self.members], "members", "each model needs a unique name")
        refuse_repeats(list(self.classes), "classes", "each class needs a unique name")
        refuse_repeats([c.name for c in self.columns], "columns", "each column needs a unique name")
        if not self.is_array and self.input_shape != (1,):
            what = "a text item" if self.is_text else f"a {self.input_dtype}"
            raise ValueError(f"input_shape: {what} has the shape [1], got {list(self.input_shape)}")
        if self.is_pixels and (len(self.input_shape) != 3 or self.input_shape[0] != 3):
            raise ValueError(f"input_shape: pixels have the shape [3, height, width], got {list(self.input_shape)}")
        if self.tensors and (not self.is_array or self.input_shape != (sum(t.size for t in self.tensors),)):
            raise ValueError(f"tensors: their sizes must add up to the input_shape {list(self.input_shape)}")
        if self.is_record != bool(self.columns):
            raise ValueError("columns: must be set if and only if input_dtype is record")
        return self

    @property
    def is_array(self) -> bool:
        """Whether items are arrays of numbers, whose type is `input_dtype`."""
        return self.input_dtype not in ("text", "record", "picture")

    @property
    def is_integer(self) -> bool:
        """Whether items are arrays of integers."""
        return self.is_array and self.input_dtype != "float32"

    @property
    def is_text(self) -> bool:
        """Whether items are texts. Batches are then (n, 1) arrays of str."""
        return self.input_dtype == "text"

    @property
    def is_record(self) -> bool:
        """Whether items are table rows. Batches are then (n, 1) arrays of bytes, each a JSON object."""
        return self.input_dtype == "record"

    @property
    def is_picture(self) -> bool:
        """Whether items are image files of any size. Batches are then (n, 1) arrays of bytes."""
        return self.input_dtype == "picture"

    def member(self, name: str) -> Member:
        """Return a model by name.

        Args:
            name: The model's name.

        Raises:
            InvalidInput: The pool has no such model.
        """
        for member in self.members:
            if member.name == name:
                return member
        known = ", ".join(m.name for m in self.members)
        raise InvalidInput(Problem("pool", f"no model is named '{name}'", remedy=f"the pool has: {known}"))
