"""Estimates the size of a project's queries from its data."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from statistics import fmean

import numpy as np
import orjson

from coe.io.data.dataset import DataSet
from coe.members.token_limits import count_tokens, tokenized_chars
from coe.types.token_limits import TokenLimit
from coe.types.workloads import Payload, RequestFormat

SMALL_BYTES = 4096
"""Up to this size, a request's bytes are negligible beside the router's fixed time for it."""
SMALL_TOKENIZED_CHARS = 20
"""The same for the characters that the router tokenizes."""
_SAMPLED_ARRAYS = 16
_SAMPLED_TEXTS = 5000


def payload_of(
    data: DataSet, request_format: RequestFormat | None, token_limits: Sequence[TokenLimit] = (), folder: Path = Path()
) -> Payload | None:
    """Return the mean size of a query with its tokens, or None if queries are small."""
    payload = query_size(data, request_format)
    if token_limits:
        payload = payload.model_copy(update=_token_sizes(data, token_limits, folder))

    is_small = payload.request_bytes <= SMALL_BYTES and payload.tokenized_chars <= SMALL_TOKENIZED_CHARS
    return None if is_small and not payload.mean_tokens else payload


def query_size(data: DataSet, request_format: RequestFormat | None) -> Payload:
    """Return the mean bytes of a query.

    By default, images are assumed to arrive in binary form, and everything else as JSON. If the models take pixels,
    that form is a tensor, because the sizes of the files are no longer known.
    """
    if request_format is None:
        has_images = data.is_picture or (data.found is not None and data.found.has_images)
        request_format = "binary" if has_images else "json"

    if data.is_picture:
        return _file_payload(data, request_format)
    if data.is_text or data.columns:
        return _text_payload(data)
    return _array_payload(data, request_format)


def _token_sizes(data: DataSet, limits: Sequence[TokenLimit], folder: Path) -> dict[str, int]:
    """Return the fields of a payload that `long_texts` needs. The limits' tokenizers are in `folder`."""
    sizes = {"tokenized_chars": round(fmean(tokenized_chars(item, limits) for item in data.x))}

    windows = next((limit for limit in limits if limit.window_tokens), None)
    if windows is not None:
        sample = data.x[:: math.ceil(len(data) / _SAMPLED_TEXTS)]
        tokens = count_tokens(list(sample), windows, folder)
        sizes |= {"mean_tokens": math.ceil(fmean(tokens)), "p99_tokens": math.ceil(np.quantile(tokens, 0.99))}
    return sizes


def _file_payload(data: DataSet, request_format: RequestFormat) -> Payload:
    file_bytes = round(fmean(map(len, data.x.flat)))
    if request_format == "json":
        return Payload(encoding="base64", request_bytes=4 * math.ceil(file_bytes / 3), item_bytes=file_bytes)
    return Payload(encoding="binary", request_bytes=file_bytes, item_bytes=file_bytes)


def _text_payload(data: DataSet) -> Payload:
    """Return the payload of texts or records. A record is already JSON, and a text travels to replicas as UTF-32."""
    length = round(fmean(map(len, data.x.flat)))
    if data.columns:
        return Payload(encoding="json", request_bytes=length, item_bytes=length)

    utf8_bytes = round(fmean(len(text.encode(errors="replace")) for text in data.x.flat))
    return Payload(encoding="json", request_bytes=utf8_bytes, item_bytes=4 * length)


def _array_payload(data: DataSet, request_format: RequestFormat) -> Payload:
    tensor_bytes = data.x[0].size * (data.x.itemsize if data.x.dtype.kind in "iu" else np.dtype(np.float32).itemsize)
    if request_format == "binary":
        return Payload(encoding="binary", request_bytes=tensor_bytes, item_bytes=tensor_bytes)

    sample = data.x[:: math.ceil(len(data) / _SAMPLED_ARRAYS)]
    json_bytes = round(fmean(len(orjson.dumps(array.tolist())) for array in sample))
    return Payload(encoding="json", request_bytes=json_bytes, item_bytes=tensor_bytes)
