"""Tells a failure of the machine from a mistake in a model or its data."""

from __future__ import annotations

import errno
import os
import re
import traceback

_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EROFS, errno.EIO, errno.ENOMEM, errno.EMFILE, errno.ENFILE)

# Compiled libraries, such as torch, ONNX Runtime and safetensors, give the cause only as text.
_SYMPTOMS = re.compile(
    "|".join(
        (
            *(re.escape(os.strerror(number)) for number in _ERRNOS),
            r"MemoryError|out of memory|bad_alloc|(can't|failed to|unable to) allocate",
            r"\d+ requested and \d+ written|file write failed|unexpected pos \d+ vs \d+",
        )
    ),
    re.IGNORECASE,
)


def is_machine_failure(error: BaseException) -> bool:
    """Return whether an error, or one that caused it, is a lack of memory, disk space or a similar resource."""
    return any(map(_SYMPTOMS.search, traceback.format_exception(error, limit=0)))
