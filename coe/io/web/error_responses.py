"""The bodies of error responses, in our format and in OpenAI's."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from starlette.responses import JSONResponse

OPENAI_PREFIX = "/v1/"
_OPENAI_ERROR_TYPES = {401: "authentication_error", 429: "rate_limit_error"}


@dataclass(frozen=True)
class Rejection:
    """The HTTP status, message and headers with which a request is rejected."""

    status: int
    message: str
    headers: dict[str, str]


def error_response(path: str, message: str, status: int, headers: Mapping[str, str] | None = None) -> JSONResponse:
    """Return an error response with OpenAI's error object under `/v1`, and a plain message elsewhere."""
    body = openai_error(message, status) if path.startswith(OPENAI_PREFIX) else {"error": message}
    return JSONResponse(body, status_code=status, headers=headers)


def openai_error(message: str, status: int, param: str | None = None, code: str | None = None) -> dict[str, Any]:
    """Return OpenAI's error object, in which `param` names the invalid field."""
    default_type = "server_error" if status >= 500 else "invalid_request_error"
    error_type = _OPENAI_ERROR_TYPES.get(status, default_type)
    return {"error": {"message": message, "type": error_type, "param": param, "code": code}}
