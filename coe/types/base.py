"""The common ground of all nouns: constrained numbers and names, arrays, and the frozen base class."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import re
from typing import Annotated, Any, ClassVar

import numpy as np
from numpy.typing import NDArray
from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    GetJsonSchemaHandler,
    SerializerFunctionWrapHandler,
    model_serializer,
)

MISSING_VOTE = -1
"""The answer of a member that did not answer (dead, late, or never asked)."""
ABSTAINED = -2
"""The answer of a member that was asked and billed, and whose output holds no answer: it agrees with nobody."""

NAME = r"^[A-Za-z0-9][A-Za-z0-9_.+\-]*(/\.*[A-Za-z0-9_+\-][A-Za-z0-9_.+\-]*)*$"
"""Names become paths, so no part between slashes is empty or has only dots."""
Name = Annotated[str, Field(pattern=NAME, max_length=100)]
Fraction = Annotated[float, Field(ge=0, le=1)]
OpenFraction = Annotated[float, Field(gt=0, lt=1)]
LossLimit = Annotated[float, Field(gt=-1, lt=1)]
"""The largest allowed loss of accuracy. A negative one is the smallest allowed gain."""
Positive = Annotated[float, Field(gt=0)]
NotNegative = Annotated[float, Field(ge=0)]
Count = Annotated[int, Field(ge=0, le=2**53)]
"""At most 2**53: above it floats are no longer exact, and solvers overflow."""
PositiveCount = Annotated[int, Field(ge=1, le=2**53)]
Day = Annotated[str, Field(pattern=r"^\d{4}-\d{2}-\d{2}$")]

IntArray = NDArray[np.int64]
FloatArray = NDArray[np.float64]
BoolArray = NDArray[np.bool_]
Probabilities = NDArray[np.float32]
Classes = NDArray[np.int32]
Tokens = NDArray[np.int32]


def _from_percent(value: object) -> object:
    match = re.fullmatch(r"\s*(\d*\.?\d+)\s*%\s*", value) if isinstance(value, str) else None
    return float(f"{match[1]}e-2") if match else value


AcceptsPercent = BeforeValidator(_from_percent)
"""Lets a fraction be written as ``50%``. The field's own limits still apply."""


class FrozenModel(BaseModel):
    """An immutable, validated value that can be stored in a file. Unknown keys, NaN and infinities are errors."""

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)

    def fingerprint(self) -> str:
        """Return the SHA-256 of the canonical JSON, which files use to identify their inputs."""
        text = json.dumps(self.model_dump(mode="json", by_alias=True), sort_keys=True, separators=(",", ":"))
        return hashlib.sha256(text.encode()).hexdigest()

    def __setstate__(self, state: dict[Any, Any]) -> None:
        """Unpickle a value. Fields that the pickle lacks get their defaults, and those that the class lacks are dropped."""
        stored = state["__dict__"]
        values = {}
        for name, field in type(self).model_fields.items():
            if name in stored:
                values[name] = stored[name]
            elif not field.is_required():
                values[name] = field.get_default(call_default_factory=True, validated_data=values)

        private = {name: attribute.get_default() for name, attribute in self.__private_attributes__.items()}
        private |= state.get("__pydantic_private__") or {}

        # The order of the fields is that of the JSON. Cached properties are computed again.
        given = state["__pydantic_fields_set__"] & values.keys()
        super().__setstate__(
            {**state, "__dict__": values, "__pydantic_fields_set__": given, "__pydantic_private__": private or None}
        )


class ExtendedModel(FrozenModel):
    """A model with fields that stored files may lack.

    Those fields are omitted from the output when they have their default value, so that such files keep the
    fingerprints that their ledgers refer to.
    """

    added: ClassVar[tuple[str, ...]] = ()
    """The keys that were added."""

    @model_serializer(mode="wrap")
    def _without_defaults(self, dump: SerializerFunctionWrapHandler) -> dict[str, Any]:
        data: dict[str, Any] = dump(self)
        for key in self.added:
            if getattr(self, key) == type(self).model_fields[key].default:
                data.pop(key, None)
        return data

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: Any, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        """The schema of its fields. That of its serializer is any object, of which generated clients would know nothing."""

        def plain(part: Any) -> Any:
            if part["type"] == "model":
                return {key: value for key, value in part.items() if key != "serialization"}
            return {**part, "schema": plain(part["schema"])} if "schema" in part else part

        return handler(plain(schema))


class ExtendedDataclass:
    """The base of a public dataclass that has gained a field with a `default_factory`, which pickles may lack.

    A plain default needs no help, because it is an attribute of the class.
    """

    __dataclass_fields__: ClassVar[dict[str, dataclasses.Field[Any]]]

    def __setstate__(self, state: dict[str, Any]) -> None:
        for field in dataclasses.fields(self):
            if field.name not in state and field.default_factory is not dataclasses.MISSING:
                vars(self)[field.name] = field.default_factory()
        vars(self).update(state)


def significant(value: float, digits: int = 3) -> str:
    """A number with so many significant digits, and never in powers of ten: ``62.5``, ``2,000``."""
    text = f"{float(f'{value:.{digits}g}'):,.12f}"
    return text.rstrip("0").rstrip(".")


def refuse_repeats(names: list[str], key: str, why: str) -> None:
    """ValueError naming the first name that occurs twice."""
    seen: set[str] = set()
    for name in names:
        if name in seen:
            raise ValueError(f"{key}: '{name}' appears twice; {why}")
        seen.add(name)
