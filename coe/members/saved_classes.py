"""The attributes that a pickle holds of a class whose code it includes.

A dataclass is saved without its generated methods, which have no source code, and gets them again when it is loaded. A
Lightning module is saved without its constructor and training methods, which often read the training data.
"""

from __future__ import annotations

import dataclasses
import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator, Mapping
from types import CodeType, FunctionType
from typing import Any

from coe.members.code_reads import attribute_names, computes_attribute_names

_DATACLASS_OPTIONS = ("init", "repr", "eq", "order", "unsafe_hash", "frozen")
_FIELD_OPTIONS = ("default", "default_factory", "init", "repr", "hash", "compare", "kw_only")
_IS_INIT_VAR = "is_init_var"
_DATACLASS_ATTRIBUTES = ("__dataclass_fields__", "__dataclass_params__", "__replace__")
_LAZY_ANNOTATIONS = ("__annotations_cache__", "__classdictcell__")
_TRAINING_PREFIXES = ("on_", "configure_")
_TRAINING_SUFFIXES = ("_step", "_dataloader")
_TRAINING_METHODS = ("__init__", "prepare_data", "setup", "teardown")


def with_saved_attributes(cls: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return cloudpickle's reduction of a class with only the attributes that must be saved."""
    build, arguments, (attributes, slots), _, _, fill = reduced

    unused = {*_unused_training_methods(cls), *_LAZY_ANNOTATIONS}
    attributes = {name: value for name, value in attributes.items() if name not in unused}
    if annotations := get_annotations(cls, format=Format.FORWARDREF):
        attributes["__annotations__"] = annotations

    if not _is_plain_dataclass(cls):
        return build, arguments, (attributes, slots), None, None, fill

    written = {
        name: value
        for name, value in attributes.items()
        if name not in _DATACLASS_ATTRIBUTES and not _is_generated(value)
    }
    options = {name: getattr(vars(cls)["__dataclass_params__"], name) for name in _DATACLASS_OPTIONS}
    state = fill, (written, slots), options, dict(_own_fields(cls))
    return build, arguments, state, None, None, fill_dataclass


# --- Dataclasses ------------------------------------------------------------------------------------------------------


def _is_plain_dataclass(cls: type) -> bool:
    """Return whether the standard library has made this class itself a dataclass."""
    return "__dataclass_fields__" in vars(cls) and "__pydantic_fields__" not in vars(cls)


def _is_generated(attribute: Any) -> bool:
    if not isinstance(attribute, FunctionType):
        return False
    return "__create_fn__" in inspect.unwrap(attribute).__code__.co_qualname


def _own_fields(cls: type) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the arguments of `dataclasses.field` for the fields and each `InitVar` that a class does not inherit."""
    annotations = get_annotations(cls, format=Format.FORWARDREF)
    for field in vars(cls)["__dataclass_fields__"].values():
        kind = field._field_type.name  # only this tells the kinds apart if annotations are texts
        if field.name in annotations and kind != "_FIELD_CLASSVAR":
            options = {name: getattr(field, name) for name in _FIELD_OPTIONS} | {"metadata": dict(field.metadata)}
            if kind == "_FIELD_INITVAR":
                options[_IS_INIT_VAR] = True
            yield field.name, {name: value for name, value in options.items() if value is not dataclasses.MISSING}


def fill_dataclass(
    cls: type, state: tuple[Callable[[type, Any], Any], Any, Mapping[str, bool], Mapping[str, Mapping[str, Any]]]
) -> None:
    """Add the attributes of a loaded class, and generate its methods. Users' files name this, so it must stay."""
    fill, attributes, options, fields = state
    fill(cls, attributes)

    # `dataclass` would look up an annotation that is a text in the class's module, which does not exist here.
    annotations = get_annotations(cls)
    cls.__annotations__ = {name: dataclasses.InitVar if _IS_INIT_VAR in fields[name] else object for name in fields}
    for name, arguments in fields.items():
        setattr(cls, name, dataclasses.field(**{key: arguments[key] for key in arguments.keys() - {_IS_INIT_VAR}}))

    dataclasses.dataclass(cls, **options)
    cls.__annotations__ = annotations
    for field in dataclasses.fields(cls):
        field.type = annotations.get(field.name, field.type)


# --- Lightning --------------------------------------------------------------------------------------------------------


def _unused_training_methods(cls: type) -> set[str]:
    """Return the methods of a class that only build or train a Lightning module."""
    lightning = next((base for base in cls.__mro__ if base.__name__ == "LightningModule"), None)
    if lightning is None:
        return set()

    unused = {
        name
        for name in dir(lightning)
        if name.startswith(_TRAINING_PREFIXES) or name.endswith(_TRAINING_SUFFIXES) or name in _TRAINING_METHODS
    }
    methods = list(_related_methods(cls, lightning))
    if any(cls.__name__ in code.co_names for name, code in methods if name not in unused):
        unused.remove("__init__")

    # A method that stays may call one of them, as a `forward` that returns `self.predict_step(x)` does.
    while True:
        kept = [code for name, code in methods if name not in unused]
        called = {name for code in kept for name in _names_read(code)}
        if unused.isdisjoint(called):
            return unused
        unused -= called


def _related_methods(cls: type, lightning: type) -> Iterator[tuple[str, CodeType]]:
    """Yield the methods and properties of a class, its subclasses and their bases, except those of Lightning."""
    for base in cls.__mro__:
        for name, attribute in vars(base).items() if base not in lightning.__mro__ else ():
            function = attribute.fget if isinstance(attribute, property) else getattr(attribute, "__func__", attribute)
            if isinstance(function, FunctionType):
                yield name, inspect.unwrap(function).__code__

    subclasses: list[type] = cls.__subclasses__()
    for subclass in subclasses:
        yield from _related_methods(subclass, lightning)


def _names_read(code: CodeType) -> set[str]:
    """Return the attributes that code reads, including those whose names it passes to `getattr`."""
    texts = {constant for constant in code.co_consts if isinstance(constant, str)}
    return attribute_names(code) | (texts if computes_attribute_names(code) else set())
