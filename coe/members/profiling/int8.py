"""Recognizes models that compute in int8, whose speed depends on the CPU's instruction set."""

from __future__ import annotations

import mmap
from functools import cache
from pathlib import Path

from coe.members.devices import local_hardware
from coe.members.remote import resolved
from coe.types import Member
from coe.types.pool import FROM_LABELS, QUANTIZED_STUDENTS, STUDENT

_INT8_STUDENTS = (*QUANTIZED_STUDENTS, f"{STUDENT}minilm", f"{STUDENT}kernel", f"{STUDENT}e5", f"{STUDENT}t5")
_INT8_OPERATORS = (b"QuantizeLinear", b"DynamicQuantizeMatMul")
"""A quantized ONNX graph converts its activations with one of these, or with DynamicQuantizeLinear."""


def uses_vnni(member: Member, folder: Path) -> bool | None:
    """Return whether an int8 model has fast int8 instructions on this machine; None for other models."""
    return local_hardware.has_fast_int8() if _computes_in_int8(member, folder) else None


def _computes_in_int8(member: Member, folder: Path) -> bool:
    """Return whether a model is a quantized student or ONNX file. The user's own code is not inspected."""
    if member.name.removesuffix(FROM_LABELS) in _INT8_STUDENTS:
        return True
    if not member.traits.loads_onnx_graph or not member.weights:
        return False

    path = resolved(member.weights, folder)
    return _is_quantized_graph(path, path.stat().st_mtime_ns)


@cache
def _is_quantized_graph(path: Path, modified_ns: int) -> bool:
    del modified_ns  # only a part of the cache key
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return any(content.find(operator) >= 0 for operator in _INT8_OPERATORS)
