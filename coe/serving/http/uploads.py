"""Files in a `multipart/form-data` body (RFC 7578), as `curl -F` and `requests.post(files=...)` send them."""

from __future__ import annotations

import re

from python_multipart.multipart import parse_options_header

from coe.io.web.cross_origin import MULTIPART
from coe.serving.http.protocol import JsonSchema, check_count, refused

SCHEMA: JsonSchema = {
    "type": "object",
    "properties": {"file": {"type": "array", "items": {"type": "string", "format": "binary"}, "minItems": 1}},
    "required": ["file"],
}
_RULE = f"must be {MULTIPART} with one or more files"
_LINE_END = b"\r\n"
_MAX_BOUNDARY_BYTES = 256
"""RFC 2046 allows 70."""


def form_boundary(content_type: str) -> bytes | None:
    """Return the boundary of a multipart form, which is empty if the header lacks it; None for other content types."""
    if not content_type.lower().startswith(MULTIPART):
        return None

    _, options = parse_options_header(content_type)
    return options.get(b"boundary", b"")


def form_files(body: bytes, boundary: bytes, max_files: int) -> list[bytes]:
    """Return the contents of a form's parts, in order. Their names are ignored.

    Raises:
        InvalidInput: The form is malformed, truncated or empty, or has more than `max_files` parts.
    """
    if not boundary:
        raise refused("Content-Type", "must include the form's boundary; let the HTTP client set this header")
    if len(boundary) > _MAX_BOUNDARY_BYTES:
        raise refused("Content-Type", f"must have a boundary of at most {_MAX_BOUNDARY_BYTES} bytes")

    # Only searches look at the body. A parser that visits each byte in Python would hold up other requests.
    delimiter = b"--" + boundary
    if body.startswith(delimiter):
        position = len(delimiter)
    elif (preamble_end := body.find(b"\n" + delimiter)) >= 0:
        position = preamble_end + 1 + len(delimiter)
    else:
        raise refused("body", _RULE, "a form without its boundary")

    next_delimiter = re.compile(re.escape(_LINE_END + delimiter) + rb"(?=--|\r\n)")
    parts: list[bytes] = []
    while not body.startswith(b"--", position):
        check_count("body", len(parts) + 1, max_files)

        end = next_delimiter.search(body, position)
        if end is None:
            raise refused("body", _RULE, "a form without its closing boundary")
        headers_end = body.find(2 * _LINE_END, position, end.start() + len(_LINE_END))
        if headers_end < 0 or not body.startswith(_LINE_END, position):
            raise refused("body", _RULE, "a part without a blank line after its headers")

        parts.append(body[headers_end + 2 * len(_LINE_END) : end.start()])
        position = end.end()

    if not parts:
        raise refused("body", _RULE, "an empty form")
    return parts
