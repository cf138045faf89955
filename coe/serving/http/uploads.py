"""Files in a `multipart/form-data` body (RFC 7578), as `curl -F` and `requests.post(files=...)` send them."""

from __future__ import annotations

from python_multipart.exceptions import FormParserError
from python_multipart.multipart import MultipartParser, parse_options_header

from coe.serving.http.protocol import JsonSchema, check_count, refused
from coe.web.cross_origin import MULTIPART

SCHEMA: JsonSchema = {
    "type": "object",
    "properties": {"file": {"type": "array", "items": {"type": "string", "format": "binary"}, "minItems": 1}},
    "required": ["file"],
}
_RULE = f"must be {MULTIPART} with one or more files"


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

    parts: list[list[bytes]] = []
    is_complete = False

    def begin_part() -> None:
        parts.append([])
        check_count("body", len(parts), max_files)

    def add_data(data: bytes, start: int, end: int) -> None:
        parts[-1].append(data[start:end])

    def end_form() -> None:
        nonlocal is_complete
        is_complete = True

    try:
        parser = MultipartParser(boundary, {"on_part_begin": begin_part, "on_part_data": add_data, "on_end": end_form})
        parser.write(body)
        parser.finalize()
    except FormParserError as error:
        raise refused("body", _RULE, str(error)) from None

    if not is_complete:
        raise refused("body", _RULE, "a form without its closing boundary")
    if not parts:
        raise refused("body", _RULE, "an empty form")
    return [b"".join(chunks) for chunks in parts]
