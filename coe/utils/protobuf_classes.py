"""Builds Protocol Buffers message classes from tables of fields.

Generated code would need a certain version of protobuf, and would register its package for the whole process, where it
can conflict with the same package from another library. These classes have a descriptor pool to themselves.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple

from google.protobuf import (  # type: ignore[import-untyped]
    descriptor_pb2,
    descriptor_pool,
    message_factory,
)

_Proto = descriptor_pb2.FieldDescriptorProto


class Field(NamedTuple):
    """A field of a message.

    Attributes:
        name: The name of the attribute in Python.
        number: The field number on the wire.
        type: A scalar type such as ``int64``, or the name of a message, which starts with a capital letter.
        kind: ``many`` is repeated, ``map`` has string keys, and ``choice`` is part of the message's only oneof.
    """

    name: str
    number: int
    type: str
    kind: Literal["one", "many", "map", "choice"] = "one"


def message_classes(package: str, messages: Mapping[str, Sequence[Field]]) -> dict[str, Any]:
    """Return the class of each message by its name. Parsers accept fields that are not listed."""
    file = descriptor_pb2.FileDescriptorProto(name=f"coe/{package}.proto", package=package, syntax="proto3")
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for field in fields:
            _add_field(message, field, package)

    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}")) for name in messages}


def _add_field(message: Any, field: Field, package: str) -> None:
    descriptor = message.field.add(name=field.name, number=field.number)
    descriptor.label = _Proto.LABEL_REPEATED if field.kind in ("many", "map") else _Proto.LABEL_OPTIONAL

    if field.kind == "choice":
        if not message.oneof_decl:
            message.oneof_decl.add(name="parameter_choice")
        descriptor.oneof_index = 0

    type_name = field.type
    if field.kind == "map":
        entry = message.nested_type.add(name=f"{field.name.title()}Entry")
        entry.options.map_entry = True
        _add_field(entry, Field("key", 1, "string"), package)
        _add_field(entry, Field("value", 2, field.type), package)
        type_name = f"{message.name}.{entry.name}"

    if type_name[0].isupper():
        descriptor.type = _Proto.TYPE_MESSAGE
        descriptor.type_name = f".{package}.{type_name}"
    else:
        descriptor.type = _Proto.Type.Value(f"TYPE_{type_name.upper()}")
