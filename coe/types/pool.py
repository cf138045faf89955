"""Members and pools: the models that can answer."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal, Self, get_args

from pydantic import Field, field_validator, model_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import ExtendedModel, Name, OpenFraction, PositiveCount, refuse_repeats
from coe.types.secrets import secret_in
from coe.types.variants import Engine, Precision

STUDENT = "student-"
"""The beginning of the name of a model that `coe` has trained."""
STUDENTS = "coe-students"
"""The folder of these models in a project."""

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


class Member(ExtendedModel):
    """One model of the pool: how to run it and where its code and weights are.

    >>> coe.Member(name="trees", runner="onnx", weights="trees.onnx").weights
    'trees.onnx'
    """

    name: Name
    runner: str = "torch"
    """A key of `coe.members.base.RUNNERS` or a dotted path ``package.module:Class``."""
    model: str = ""
    """Import path of the factory or function, ``package.module:callable``; for transformers the name on the hub."""
    weights: str | None = None
    """The file or folder of the trained model, relative to the pool file."""
    options: dict[str, Any] = Field(default_factory=dict)
    """Keyword arguments for the factory."""
    description: str = ""
    sha256: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")] | None = None
    """The fingerprint (`coe.members.code.fingerprint`) that the loaded member must have; plans carry the certified one."""
    threshold: OpenFraction | Annotated[dict[str, OpenFraction], Field(min_length=1, max_length=1)] | None = None
    """A class, and the probability from which it is the answer; a number alone is for the class 1, true or yes of two."""
    columns: tuple[str, ...] = ()
    """The columns of a table that the model reads, in its order; by default those that its file names, or all."""
    precision: Precision | None = None
    """The type that a torch or transformers model computes in, on every device and for its certificate; by default float32."""
    engine: Engine | None = None
    """The engine of a torch module or an ONNX graph; by default eager torch, or ONNX Runtime."""

    added: ClassVar[tuple[str, ...]] = ("threshold", "columns", "precision", "engine")

    @property
    def computes_in(self) -> Precision:
        """Its `precision`, or what its options imply."""
        return self.precision or (
            "float16" if self.runner == "transformers" and self.options.get("half") else "float32"
        )

    @model_validator(mode="after")
    def _runs_as_asked(self) -> Self:
        if self.precision is not None and self.runner not in ("torch", "transformers"):
            raise ValueError(
                f"precision: is for torch and transformers, not {self.runner}; save the model in that type"
            )
        engines = {"torch": get_args(Engine), "onnx": ("onnxruntime", "tensorrt")}.get(self.runner, ())
        if self.engine is not None and self.engine not in engines:
            raise ValueError(f"engine: must be {' or '.join(engines) or 'left out'} for runner {self.runner}")
        if self.precision == "bfloat16" and (self.engine or self.options.get("engine")) in ("onnxruntime", "tensorrt"):
            raise ValueError("precision: ONNX Runtime takes no inputs in bfloat16; write float16")
        return self

    @field_validator("options")
    @classmethod
    def _holds_no_secrets(cls, options: dict[str, Any]) -> dict[str, Any]:
        """Refuse secrets: pools and plans are copied to every node, into repositories and into reports."""
        if (where := secret_in(options)) is not None:
            raise ValueError(
                f"{where} holds a secret, which does not belong into a file: read it from an environment variable"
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


class Pool(ExtendedModel):
    """The models that a cascade may be built from; they answer the same questions with the same classes.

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
    """Shape of one item, without the batch axis; [1] for text."""
    input_dtype: Literal["float32", "text", "record", "picture"] = "float32"
    """The type of an item: numbers, one text, a row of a table with these `columns`, or the file of a picture."""
    columns: tuple[Column, ...] = ()
    is_pixels: bool = False
    """True where the numbers are pictures, (3, height, width) in 0..1, so that requests may hold files of that size."""
    members: Annotated[tuple[Member, ...], Field(min_length=1)]
    ignored_columns: tuple[str, ...] = ()
    """Other columns of the labelled table. A request may have them, and no model gets them."""

    added: ClassVar[tuple[str, ...]] = ("columns", "is_pixels", "ignored_columns")

    @model_validator(mode="after")
    def _names_are_unique(self) -> Self:
        refuse_repeats([m.name for m in self.members], "members", "every member needs its own name")
        refuse_repeats(list(self.classes), "classes", "every class needs its own name")
        refuse_repeats([c.name for c in self.columns], "columns", "every column needs its own name")
        if self.input_dtype != "float32" and self.input_shape != (1,):
            what = "an item of text" if self.is_text else f"a {self.input_dtype}"
            raise ValueError(f"input_shape: {what} has the shape [1], got {list(self.input_shape)}")
        if self.is_pixels and (len(self.input_shape) != 3 or self.input_shape[0] != 3):
            raise ValueError(f"input_shape: pixels have the shape [3, height, width], got {list(self.input_shape)}")
        if self.is_record != bool(self.columns):
            raise ValueError("columns: are those of records, which need them")
        return self

    @property
    def is_text(self) -> bool:
        """True where every item is one text: batches are arrays (n, 1) of str."""
        return self.input_dtype == "text"

    @property
    def is_record(self) -> bool:
        """True where every item is a row of a table: batches are arrays (n, 1) of bytes, each a JSON object."""
        return self.input_dtype == "record"

    @property
    def is_picture(self) -> bool:
        """True where every item is the file of a picture of any size: batches are arrays (n, 1) of bytes."""
        return self.input_dtype == "picture"

    def member(self, name: str) -> Member:
        """The member called `name`; `InvalidInput` if the pool has none."""
        for member in self.members:
            if member.name == name:
                return member
        known = ", ".join(m.name for m in self.members)
        raise InvalidInput(Problem("pool", f"no member is called '{name}'", remedy=f"the pool has: {known}"))
