"""Calls through a Ray Serve handle: `/predict` for other deployments, with Python values in place of JSON.

The items go through the same validation, access policy and queues as those of an HTTP request. Independent of Ray.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import date
from decimal import Decimal
from functools import partial
from numbers import Real
from typing import Any

import numpy as np

from coe.errors import InvalidInput, NotAnswered, Problem
from coe.io.data.images import as_png
from coe.io.data.input_tensors import split_into_items
from coe.io.data.records import RecordReader
from coe.io.web.access import AccessPolicy
from coe.io.web.access_log import log_line
from coe.io.web.request_context import TEST_HEADER, RequestContext, UniqueIds
from coe.router.queries import Answers, Overloaded, Unanswered
from coe.serving.http import predict_api
from coe.serving.http.byte_budget import Claim
from coe.serving.http.image_items import PictureReader
from coe.serving.http.parsed_items import ParsedItems
from coe.serving.http.protocol import Service, check_count, parsed_json, refused, status_of
from coe.serving.http.top_classes import validate_top_k
from coe.serving.http.truncation import ask_within_limits
from coe.types import Pool

ANONYMOUS_CLIENT = "cluster"
"""The client that all handle calls count as if the service has no tokens."""
MAX_NUMBERS_IN_EVENT_LOOP = 2**16
"""Calls with more numbers than this are validated in a thread, so that they do not delay other requests."""


class HandleApi:
    """The handler of calls through a Serve handle.

    Args:
        service: The service that answers.
        policy: Authentication and rate limits, shared with the other protocols.
        access_log: Receives one line per call; None for no access log.
        clock: Returns the time in seconds.
    """

    def __init__(
        self, service: Service, policy: AccessPolicy, access_log: logging.Logger | None, clock: Callable[[], float]
    ) -> None:
        self._service = service
        self._policy = policy
        self._log = access_log
        self._clock = clock
        self._fresh_ids = UniqueIds()

    async def predict(
        self,
        items: Any,
        *,
        token: str | None = None,
        timeout_s: float | None = None,
        details: bool = False,
        probabilities: bool = False,
        top_k: int | None = None,
        partial: bool = False,
        test: bool = False,
    ) -> dict[str, Any]:
        """Classify items and return the body that `/predict` would. See `Router.predict` for the arguments."""
        headers = {TEST_HEADER: "1"} if test else {}
        context = RequestContext(next(self._fresh_ids), ANONYMOUS_CLIENT, started_s=self._clock(), headers=headers)
        pool = self._service.plan.pool
        claim = Claim(self._service.budget)
        status = 500

        try:
            self._admit(token, context)
            limit_s = _validate_timeout(timeout_s)
            top_k = validate_top_k("top_k", top_k)
            queries = await self._parse(items, is_partial=partial)

            answers = context.answers = await ask_within_limits(self._service, claim, queries, limit_s, context.headers)
            body = predict_api.response_body(
                queries, answers, pool, details=details, probabilities=probabilities, top_k=top_k
            )
            _raise_if_unanswered(answers, body)
            status = 200
            return body
        except InvalidInput as error:
            status = 401 if isinstance(error, InvalidToken) else status_of(error, 422)
            raise
        except Overloaded as error:
            status = 503
            raise NotAnswered(str(error), status, error.retry_after_s) from None
        except NotAnswered as error:
            status = error.status
            raise
        except asyncio.CancelledError:
            status = 0  # as for an HTTP client that disconnects
            raise
        finally:
            claim.release()
            self._policy.release(context)
            if self._log is not None:
                self._log.info(log_line("HANDLE", "predict", context, status, self._clock() - context.started_s))

    def _admit(self, token: str | None, context: RequestContext) -> None:
        """Apply the service's authentication and rate limits to a call."""
        authorization = None if token is None else f"Bearer {token}"
        rejection = self._policy.admit("/predict", authorization, context)
        if rejection is None:
            return

        if rejection.status == 401:
            remedy = "pass one from `coe token new`: predict.remote(items, token=TOKEN)"
            raise InvalidToken(Problem("token", "must be a valid token of this service", remedy=remedy))
        raise NotAnswered(rejection.message, rejection.status, float(rejection.headers["Retry-After"]))

    async def _parse(self, items: Any, *, is_partial: bool) -> ParsedItems:
        """Validate the items of a call and return their arrays by id."""
        pool = self._service.plan.pool
        items = split_into_items(items, pool.tensors) if pool.tensors else items
        entries = list_entries(items)
        check_count("items", len(entries), self._service.access.max_items)

        parse = partial(
            parse_entries,
            entries,
            pool,
            self._fresh_ids,
            self._service.records,
            is_body=isinstance(items, Mapping),
            max_items=self._service.access.max_items,
            is_partial=is_partial,
        )

        is_large = pool.is_picture or len(entries) * math.prod(pool.input_shape) > MAX_NUMBERS_IN_EVENT_LOOP
        return await asyncio.to_thread(parse) if is_large else parse()


class InvalidToken(InvalidInput):
    """The token of a call is missing, unknown or revoked."""


def _validate_timeout(timeout_s: Any) -> float:
    """Return the timeout of a call in seconds; infinity if it has none."""
    if timeout_s is None:
        return math.inf
    if isinstance(timeout_s, bool) or not isinstance(timeout_s, Real) or not float(timeout_s) > 0:
        raise refused("timeout_s", "must be a positive number of seconds", repr(timeout_s))
    return float(timeout_s)


def _raise_if_unanswered(answers: Sequence[object], body: Mapping[str, Any]) -> None:
    """Raise `NotAnswered` if an item has no answer, as HTTP responds with 503."""
    unanswered = sum(isinstance(answer, Unanswered) for answer in answers)
    if unanswered:
        retry_after_s = answers.retry_after_s if isinstance(answers, Answers) else None
        message = f"no model answered {unanswered} of {len(answers)} items"
        raise NotAnswered(message, 503, retry_after_s, body["answers"])


# --- Python values as JSON values -------------------------------------------------------------------------------------


def parse_entries(
    entries: Sequence[Any],
    pool: Pool,
    fresh_ids: Iterator[str],
    records: RecordReader | None,
    *,
    is_body: bool,
    max_items: int,
    is_partial: bool = False,
) -> ParsedItems:
    """Validate the result of `list_entries` like the items of an HTTP request, and return their arrays by id."""
    return predict_api.validate_items(
        [*_normalize_entries(entries, pool, is_body=is_body)],
        pool.input_shape,
        fresh_ids,
        max_items,
        is_text=pool.is_text,
        records=records,
        pictures=PictureReader.of(pool),
        is_partial=is_partial,
        dtype=pool.input_dtype,
        tensors=pool.tensors,
    )


def list_entries(items: Any) -> Sequence[Any]:
    """Return one entry per item of a request body, list, array or DataFrame."""
    if isinstance(items, Mapping):
        items = predict_api.BODY.check("body", _with_text_keys(items))["items"]

    if isinstance(items, list | tuple):
        return items
    if hasattr(items, "to_dicts"):  # polars
        return list(items.to_dicts())
    if hasattr(items, "detach"):  # a torch tensor, on any device
        items = items.detach().cpu()
    if hasattr(items, "columns") and hasattr(items, "to_dict"):
        return list(items.to_dict("records"))
    if hasattr(items, "__array__") and (array := np.asarray(items)).ndim:
        return array  # type: ignore[return-value]  # a sequence of its rows
    raise refused("items", "must be a list, an array or a DataFrame with one entry per item", type(items).__name__)


def _normalize_entries(entries: Sequence[Any], pool: Pool, *, is_body: bool) -> Iterator[Any]:
    """Yield the entries in the form that the items of a request body have.

    Args:
        entries: Bare inputs, or objects with an `input` and an optional `id`.
        pool: The models, which determine the kind of input.
        is_body: Whether the entries come from a request body, which has no bare inputs.
    """
    names = (*(column.name for column in pool.columns), *(tensor.name for tensor in pool.tensors))
    has_input_column = "input" in (*names, *pool.ignored_columns)

    for number, entry in enumerate(entries):
        where = f"items[{number}]"
        has_input_key = isinstance(entry, Mapping) and "input" in entry

        if not is_body and (has_input_column or not has_input_key):
            yield {"input": _normalize_input(f"{where}.input", entry, pool)}
        elif has_input_key:
            other_keys = _to_json_value(where, {key: entry[key] for key in entry if key != "input"})
            yield {**other_keys, "input": _normalize_input(f"{where}.input", entry["input"], pool)}
        else:
            yield _to_json_value(where, entry)


def _normalize_input(where: str, value: Any, pool: Pool) -> Any:
    """Return an input as a JSON value. Numbers and image files, which can be large, are passed on as they are."""
    if isinstance(value, bytes) and PictureReader.of(pool) is not None:
        return value

    if hasattr(value, "getbands") and PictureReader.of(pool) is not None:  # a Pillow image
        return as_png(value)

    if pool.tensors and isinstance(value, Mapping | tuple):  # the tensors become arrays one by one
        return _with_text_keys(value) if isinstance(value, Mapping) else list(value)

    if pool.is_array:
        if isinstance(value, list):
            return value
        is_labeled = hasattr(value, "to_dict")
        if hasattr(value, "__array__") and not is_labeled and (array := np.asarray(value)).dtype.kind in "iuf":
            return array

    return _to_json_value(where, value)


def _to_json_value(where: str, value: Any) -> Any:
    """Return the value that the service would read if a client sent this one as JSON."""
    try:
        text = json.dumps(value, default=_to_builtin)
    except (TypeError, ValueError, RecursionError) as error:
        raise refused(where, "must consist of numbers, strings, dates, lists and dicts", str(error)) from None
    return parsed_json(text.encode())


def _to_builtin(value: Any) -> Any:
    """Convert a value of NumPy, pandas or the standard library to one that `json` can write."""
    if type(value).__name__ in ("NAType", "NaTType"):  # missing values of pandas, which is optional
        return None
    if isinstance(value, np.datetime64):
        return None if np.isnat(value) else str(value)
    if isinstance(value, np.floating):
        return float(value)
    if isinstance(value, np.ndarray | np.generic):
        return value.tolist()
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Decimal):
        return str(value)
    if isinstance(value, Mapping):
        return dict(value)
    if hasattr(value, "to_dict"):  # a row of a DataFrame
        return value.to_dict()
    raise TypeError(type(value).__name__)


def _with_text_keys(mapping: Mapping[Any, Any]) -> dict[str, Any]:
    return {str(key): value for key, value in mapping.items()}
