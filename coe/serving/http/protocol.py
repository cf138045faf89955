"""The common part of all protocols: the service behind them, reading and checking a request, and the parts of a response.

Each rule for requests is defined here once: the check that refuses an invalid request, and beside it the JSON schema for the
OpenAPI document.
"""

from __future__ import annotations

import asyncio
import json
import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from typing import Any

import numpy as np
import orjson
from fastapi import Request
from pydantic import BaseModel, ConfigDict, Field
from starlette.requests import ClientDisconnect
from starlette.responses import Response
from starlette.types import Receive

from coe.cost.window_limits import served_token_limits
from coe.errors import InvalidInput, Problem
from coe.io.data.images import MAX_FILE_BYTES
from coe.io.data.integers import as_integers, integer_rule
from coe.io.data.records import RecordReader
from coe.io.web.request_context import TEST_HEADER, RequestContext
from coe.io.web.web_server import BODY_IS_WHOLE, BODY_S
from coe.members.token_limits import LengthGuard
from coe.router.queries import Answers, LoadTestItems, Overloaded, QueryCost, TooMuchWork, Unanswered
from coe.serving.http import number_arrays
from coe.serving.http.byte_budget import ByteBudget, Claim, body_growth, budget_bytes
from coe.serving.http.large_bodies import BodyParser
from coe.serving.live_totals import LiveTotals
from coe.types import Access, Plan, Pool
from coe.types.causes import Cause
from coe.types.clients import ClientSettings
from coe.types.label_sets import label_sets
from coe.types.pool import Column
from coe.types.records import Answer

JsonSchema = dict[str, Any]

ROUTER_QUEUE = 2000
"""The most requests that Ray Serve gives a router at once."""

Ask = Callable[[Mapping[str, np.ndarray], float], Awaitable[list[Answer | Unanswered]]]
Handler = Callable[[Request], Awaitable[Response]]
FastRoutes = Callable[[str], Handler | None]
"""A function from the path of a POST request to its handler; None where the framework handles it."""


@dataclass
class Service:
    """The state that all protocols share. Plan and totals change when the plan changes live."""

    plan: Plan
    access: Access
    ask: Ask
    """A function from items by id and a timeout in seconds to their answers in order; raises `Overloaded`."""
    is_alive: Callable[[], bool]
    missing: Callable[[], list[str]]
    """A function that returns the reasons why the router is not ready; empty if it is."""
    totals: LiveTotals | None = None
    """The live totals, for pages and metrics."""
    calls: Callable[[], Mapping[str, int]] = dict
    """A function that gives the number of member calls so far by transport."""
    unavailable_tiers: Callable[[], list[str]] = list
    """A function that describes the tiers that cannot answer, even if the router is ready."""
    clients: ClientSettings = field(default_factory=ClientSettings)
    parser: BodyParser = field(default_factory=BodyParser)
    record_rejection: Callable[[Overloaded], None] = lambda _error: None
    """Writes a request to the ledger that was rejected before its items were known."""
    _limit: tuple[Plan | None, int] = (None, 0)
    _records: tuple[Plan | None, RecordReader | None] = (None, None)
    _length_guard: tuple[Plan | None, LengthGuard | None] = (None, None)

    def __post_init__(self) -> None:
        _ = self.length_guard  # a missing tokenizer must stop the start, not the first request
        growth = body_growth(self.plan.pool)
        self.budget = ByteBudget(lambda: budget_bytes(self.plan, self.access), self.record_rejection, growth)

    @property
    def max_body_bytes(self) -> int:
        """The largest body of a request: the limit in the access settings, or less if that is enough for its items."""
        if self._limit[0] is not self.plan:
            items = most_bytes(self.plan.pool, self.access.max_items)
            self._limit = self.plan, min(self.access.max_body_bytes, items)
        return self._limit[1]

    @property
    def records(self) -> RecordReader | None:
        """The reader of items that are rows of a table; None where they are not."""
        if self._records[0] is not self.plan:
            pool = self.plan.pool
            self._records = self.plan, RecordReader(pool.columns, pool.ignored_columns) if pool.columns else None
        return self._records[1]

    @property
    def length_guard(self) -> LengthGuard | None:
        """The check for texts that `long_texts` rejects; None if it rejects none."""
        if self._length_guard[0] is not self.plan:
            limits = served_token_limits(self.plan)
            self._length_guard = self.plan, LengthGuard(limits) if limits else None
        return self._length_guard[1]


# --- The body ---------------------------------------------------------------------------------------------------------


def context_of(request: Request) -> RequestContext:
    """The id, client and headers of a request, as recorded by the access middleware."""
    context: RequestContext = request.scope["state"]["context"]
    return context


CLAIM = "claim"
"""The key of a POST request's `Claim` in its `state`."""


def claim_of(request: Request) -> Claim:
    """Return a request's part of the router's budget."""
    claim: Claim = request.scope["state"][CLAIM]
    return claim


async def body_of(request: Request, service: Service) -> bytes:
    """The body within its limit, unchanged; `Compressed` for a compressed one, and `Overloaded` beyond the budget."""
    headers = context_of(request).headers
    encoding = headers.get("content-encoding", "identity")
    if encoding.lower() != "identity":
        rule = "must be absent or 'identity': bodies are not decompressed"
        raise Compressed(refused("Content-Encoding", rule, encoding).problems)

    is_whole = BODY_IS_WHOLE in request.scope["state"]
    announced = headers.get("content-length")
    reserve = claim_of(request).reserve
    return await body_within(request.receive, announced, service.max_body_bytes, reserve, is_whole=is_whole)


def status_of(error: InvalidInput, otherwise: int) -> int:
    """The status for a body that cannot be read, else the protocol's own status for mistakes."""
    return next((status for kind, status in UNREADABLE.items() if isinstance(error, kind)), otherwise)


class Compressed(InvalidInput):
    """The body of a request is compressed."""


class TooSlow(InvalidInput):
    """The body of a request did not arrive completely in time."""


async def body_within(
    receive: Receive,
    announced: str | None,
    max_bytes: int,
    reserve: Callable[[int], None] = lambda _size: None,
    *,
    is_whole: bool = False,
) -> bytes:
    """A request's body; `TooLarge` as soon as its announced or its real size is above `max_bytes`.

    reserve: gets the size so far. If it raises `Overloaded`, the body is discarded as it arrives, since a client that
    is still sending would miss the response.   is_whole: all of it has arrived, and waits to be read.

    Raises `TooSlow` after `BODY_S`, and starlette's `ClientDisconnect` where the client has disconnected.
    """
    announced_bytes = int(announced[:20]) if announced and announced.isascii() and announced.isdigit() else 0
    check_bytes(announced_bytes, max_bytes)

    parts: list[bytes] = []
    size, is_read = 0, False

    async def next_part() -> bytes:
        nonlocal size, is_read
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ClientDisconnect

        part: bytes = message.get("body", b"")
        size += len(part)
        if size > max_bytes:
            raise body_too_large(max_bytes, f"at least {size}")
        is_read = not message.get("more_body", False)
        return part

    try:
        async with nullcontext() if is_whole else asyncio.timeout(BODY_S):
            try:
                reserve(announced_bytes)
                while not is_read:
                    parts.append(await next_part())
                    reserve(size)
            except Overloaded:
                parts.clear()
                while not is_read:
                    await next_part()
                raise
    except TimeoutError:
        raise TooSlow(Problem("body", f"must arrive within {BODY_S:g} s", f"{size} bytes")) from None
    return b"".join(parts)


class TooLarge(InvalidInput):
    """A request is larger than this service accepts."""


UNREADABLE = {TooLarge: 413, TooMuchWork: 413, TooSlow: 408, Compressed: 415}
"""Error -> its HTTP status in every protocol."""


def check_bytes(size: int, max_bytes: int) -> None:
    """Raise `TooLarge` for a body with more bytes than the limit."""
    if size > max_bytes:
        raise body_too_large(max_bytes, str(size))


def body_too_large(max_bytes: int, found: str) -> TooLarge:
    return TooLarge(Problem("body", f"must be at most {max_bytes} bytes", found))


def check_count(where: str, count: int, max_items: int) -> None:
    """Raise `TooLarge` for more items than the limit."""
    if count > max_items:
        raise TooLarge(Problem(where, f"must be at most {max_items} items", f"{count} items"))


_OBJECTS_PER_ITEM = 4
_STRING_OR_OBJECT = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|(\{)', re.DOTALL)


def check_objects(body: bytes, max_items: int) -> None:
    """Raise `TooLarge` for JSON with far more objects than its items can have. Parsed, each takes hundreds of bytes."""
    max_objects = _OBJECTS_PER_ITEM * (1 + max_items)
    if body.count(b"{") <= max_objects:
        return

    objects = (match for match in _STRING_OR_OBJECT.finditer(body) if match[1])
    if next(islice(objects, max_objects, None), None):
        raise TooLarge(Problem("items", f"must be at most {max_items} items", f"more than {max_objects} JSON objects"))


NUMBER_BYTES = 64
"""Bytes of a number in JSON with all its digits, and its share of whitespace."""
CHAR_BYTES = 12
"""Bytes of a character in JSON that is escaped as two halves."""
ITEM_BYTES = 4096
"""Bytes of an item without its input."""


def most_bytes(pool: Pool, max_items: int) -> int:
    """The largest size of a request's body: `max_items` items of numbers, or texts together as long as the longest may be."""
    others = ITEM_BYTES * (1 + max_items)
    if pool.is_picture:
        return others + max_items * 2 * MAX_FILE_BYTES
    if not pool.is_array:
        keys = (*(column.name for column in pool.columns), *pool.ignored_columns)
        names = sum(CHAR_BYTES * len(key) + NUMBER_BYTES for key in keys)
        return others + max_items * names + CHAR_BYTES * MAX_TEXT_CHARS
    return others + max_items * NUMBER_BYTES * math.prod(pool.input_shape)


def parsed_json(body: bytes, *, with_arrays: bool = False) -> Any:
    """The JSON value of a body; `InvalidInput` where it is none.   with_arrays: long lists of numbers may be arrays.

    Values that orjson refuses are tried with Python's own parser: it accepts NaN, which then gets a better error message.
    """
    try:
        return number_arrays.loads(body) if with_arrays else orjson.loads(body)
    except orjson.JSONDecodeError:
        pass
    try:
        return json.loads(body)
    except (ValueError, RecursionError) as error:  # also for numbers of thousands of digits and deeply nested lists
        raise refused("body", "must be JSON", str(error)) from None


# --- Rules for requests, each with its JSON schema --------------------------------------------------------------------


@dataclass(frozen=True)
class ObjectKeys:
    """The required and the allowed keys of a JSON object, for its check and for its schema. An allowed key may be null, which is
    as if it was absent: many clients write out what they do not set."""

    required: frozenset[str] = frozenset()
    optional: frozenset[str] = frozenset()

    @cached_property
    def known(self) -> frozenset[str]:
        """All allowed keys."""
        return self.required | self.optional

    def check(self, where: str, value: Any) -> dict[str, Any]:
        """The object without nulls; `InvalidInput` for anything else, for missing and for unknown keys."""
        if isinstance(value, dict) and self.required <= value.keys() <= self.known:
            return {key: part for key, part in value.items() if part is not None or key in self.required}
        if not isinstance(value, dict):
            raise refused(where, "must be an object", type(value).__name__)
        for key in sorted(self.required - value.keys()):
            raise refused(where, f"must have the key '{key}'", ", ".join(value))
        unknown = next(key for key in value if key not in self.known)
        raise refused(where, f"may only have the keys {', '.join(sorted(self.known))}", unknown)

    def schema(self, properties: JsonSchema) -> JsonSchema:
        """The object's JSON schema, from the schemas of all its keys. It describes what to send, so it leaves out the nulls."""
        assert properties.keys() == self.known
        schema = {"type": "object", "properties": properties, "additionalProperties": False}
        return {**schema, "required": sorted(self.required)} if self.required else schema


MAX_ID_CHARS = 200
ID: JsonSchema = {"type": "string", "minLength": 1, "maxLength": MAX_ID_CHARS}


def check_id(where: str, name: Any) -> None:
    """Raise `InvalidInput` unless `name` is a short string that can be written to the ledger."""
    if not isinstance(name, str) or not 1 <= len(name) <= MAX_ID_CHARS or not _is_whole(name):
        raise refused(where, f"must be a string of 1 to {MAX_ID_CHARS} characters", shown(name))


def check_switch(where: str, value: Any) -> bool | None:
    """Return an optional boolean, or raise `InvalidInput`."""
    if value is not None and not isinstance(value, bool):
        raise refused(where, "must be true or false", shown(value))
    return value


FLOAT32_MAX = float(np.finfo(np.float32).max)


def numbers_schema(shape: Sequence[int], dtype: str = "float32") -> JsonSchema:
    """Nested arrays of numbers of exactly this shape."""
    if not shape and dtype != "float32":
        return {"type": "integer", "minimum": np.iinfo(dtype).min, "maximum": np.iinfo(dtype).max}
    if not shape:
        return {"type": "number", "minimum": -FLOAT32_MAX, "maximum": FLOAT32_MAX}
    return {"type": "array", "items": numbers_schema(shape[1:], dtype), "minItems": shape[0], "maxItems": shape[0]}


def numbers(where: str, value: Any, dtype: str = "float32") -> np.ndarray:
    """Return nested lists of numbers as an array. In float32, null becomes NaN, and too large a number infinity."""
    rule = "must be nested lists of numbers with equal lengths"
    if isinstance(value, dict):
        rule = "must be a list of numbers in column order, without column names"
        raise refused(where, rule, ", ".join(value))
    try:
        array = np.asarray(value)
        if array.dtype.kind not in "iufO":  # texts that look like numbers are texts
            text = next((cell for cell in value if isinstance(cell, str)), None) if isinstance(value, list) else value
            raise refused(where, rule, "" if text is None else shown(text))
        if dtype == "float32":
            with np.errstate(over="ignore"):
                return (array if array.dtype.kind == "f" else array.astype(np.float64)).astype(np.float32)
    except ValueError, TypeError, OverflowError, RecursionError:
        raise refused(where, rule) from None

    if (integers := as_integers(array, dtype)) is None:
        raise refused(where, integer_rule(dtype))
    return integers


def check_finite(where: str, array: np.ndarray) -> None:
    """Raise `InvalidInput` for an array with NaN or infinities."""
    if not np.isfinite(array).all():
        raise refused(where, "must not contain NaN, infinity or null")


MAX_TEXT_CHARS = 1_000_000
TEXT: JsonSchema = {"type": "string", "minLength": 1, "maxLength": MAX_TEXT_CHARS, "pattern": "^[^\\u0000]*$"}


def text_item(where: str, value: Any) -> np.ndarray:
    """(1,) array of str: an item that is a text, or a list with one text, as in nested lists."""
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    return np.array([checked_text(where, value)])


def checked_text(where: str, text: Any) -> str:
    """`text` as an item. NUL, which ends a text in arrays, and halves of surrogate pairs are refused.

    Raises `TooLarge` above `MAX_TEXT_CHARS`: in the array of a batch every text takes the space of the longest.
    """
    if not isinstance(text, str) or not text:
        raise refused(where, "must be a non-empty string", shown(text))
    if len(text) > MAX_TEXT_CHARS:
        raise TooLarge(Problem(where, f"must be at most {MAX_TEXT_CHARS} characters", f"{len(text)} characters"))
    if "\0" in text or not _is_whole(text):
        raise refused(where, "must not contain NUL or unpaired surrogates")
    return text


def record_item(where: str, value: Any, records: RecordReader) -> np.ndarray:
    """(1,) array of bytes: a row of a table. Raises `TooLarge` above `MAX_TEXT_CHARS`, as for texts."""
    record = records.record(where, value)
    if len(record) > MAX_TEXT_CHARS:
        raise TooLarge(Problem(where, f"must be at most {MAX_TEXT_CHARS} bytes", f"{len(record)} bytes"))
    return np.array([record])


_JSON_TYPES: Mapping[str, JsonSchema] = {
    "int64": {"type": "integer", "minimum": -(2**63), "maximum": 2**63 - 1},
    "float64": {"type": "number"},
    "bool": {"type": "boolean"},
    "str": {"type": "string"},
    "date": {"type": "string", "format": "date"},
}


def record_schema(columns: Sequence[Column], ignored: Sequence[str] = ()) -> JsonSchema:
    """An object with a key for each column; those with gaps may be null or absent."""
    properties = {}
    for column in columns:
        schema = {**_JSON_TYPES.get(column.type, {"type": "string", "format": "date-time"})}
        if column.has_gaps:
            schema["type"] = [schema["type"], "null"]
        properties[column.name] = schema | {"examples": [column.example]}
    properties |= {name: {"description": "Ignored by all models."} for name in ignored}
    required = [column.name for column in columns if not column.has_gaps]
    schema = {"type": "object", "properties": properties, "additionalProperties": False}
    return {**schema, "required": required} if required else schema


def _is_whole(text: str) -> bool:
    """False for a text with half of a surrogate pair."""
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


TIMEOUT_MS: JsonSchema = {"type": "number", "minimum": 0.001, "description": "Client timeout in milliseconds."}


def asked_timeout_s(header: str | None) -> float:
    """Seconds that `X-Request-Timeout-Ms` allows; infinity without the header. `InvalidInput` for anything else."""
    if header is None:
        return math.inf
    try:
        timeout_s = float(header) / 1e3
    except ValueError:
        timeout_s = math.nan
    if not 0 < timeout_s < math.inf:
        raise refused("X-Request-Timeout-Ms", "must be a positive number of milliseconds", shown(header))
    return timeout_s


YES_NO = {"1": True, "true": True, "0": False, "false": False}
"""The accepted spellings of yes and no, in any case."""
DETAILS: JsonSchema = {"enum": [*YES_NO], "description": "1 or true: include the cost of each item."}


PROBABILITIES: JsonSchema = {
    "enum": [*YES_NO],
    "description": "1 or true: include calibrated probabilities for all classes.",
}


TEST: JsonSchema = {
    "enum": [*YES_NO],
    "description": "1 or true: test traffic, which is billed and timed, but not sampled, audited or planned for.",
}


def with_test_mark(items: Mapping[str, np.ndarray], headers: Mapping[str, str]) -> Mapping[str, np.ndarray]:
    """Return a request's items, as `LoadTestItems` if its headers say so. Raise `InvalidInput` for an invalid value."""
    value = headers.get(TEST_HEADER)
    return LoadTestItems(items) if value is not None and _is_yes(TEST_HEADER, value) else items


def _is_yes(where: str, value: str) -> bool:
    if value.lower() not in YES_NO:
        raise refused(where, f"must be one of {', '.join(YES_NO)}", repr(value)[:60])
    return YES_NO[value.lower()]


def wants_details(request: Request, what: str = "details") -> bool:
    """True where details, or `probabilities`, were asked for. Raises `InvalidInput` for other values than yes and no; the query
    string comes first."""
    for where, value in (
        (what, request.query_params.get(what) if request.scope["query_string"] else None),
        (f"x-coe-{what}", context_of(request).headers.get(f"x-coe-{what}")),
    ):
        if value is not None:
            return _is_yes(where, value)
    return False


# --- Refusals ---------------------------------------------------------------------------------------------------------

MAX_FOUND = 200
"""The most characters of a client's value that an error repeats."""


def refused(field: str, rule: str, found: str = "") -> InvalidInput:
    """The error for a client's mistake: field, rule, and value found."""
    return InvalidInput(Problem(field, rule, found[:MAX_FOUND].encode("utf-8", "backslashreplace").decode()))


def shown(value: Any) -> str:
    """A client's value, shortened for an error message."""
    try:
        return json.dumps(value, default=np.ndarray.tolist)[:MAX_FOUND]
    except RecursionError:  # a value that could just be parsed may be too deeply nested here
        return type(value).__name__


def error_body(error: InvalidInput) -> dict[str, Any]:
    """The JSON body of a refusal."""
    return {"errors": [{"field": p.where, "rule": p.rule, "found": p.found} for p in error.problems]}


def retry_after(seconds: float) -> dict[str, str]:
    """The header for a retry: whole seconds, as HTTP requires, at least one."""
    return {"Retry-After": str(max(1, math.ceil(seconds)))}


def rejection_headers(error: Overloaded) -> dict[str, str]:
    """Return the headers of a request that was shed."""
    return retry_after(error.retry_after_s) | ({"x-coe-cause": error.cause} if error.cause else {})


# --- Answers ----------------------------------------------------------------------------------------------------------


def class_name(answer: int, classes: Sequence[str]) -> str | None:
    """The class of an answer; None where all members that replied abstained."""
    return classes[answer] if answer >= 0 else None


def class_index(answer: int, classes: Sequence[str]) -> int:
    """Return the index that a reply gives for an answer. All label sets without a class of their own share one."""
    sets = label_sets(tuple(classes))
    return answer if sets is None else min(answer, sets.other)


WITHOUT_DESCRIPTION = "Present if these voters were down, and the cascade that is certified without them answered."
BORDERLINE_DESCRIPTION = "Present if the looser threshold of `at_peak` gave the answer. It is certified, not degraded."
SIDE_DESCRIPTION = "Whose answer this is. Present if only a share of the queries is in shadow mode."


def marks(answer: Answer) -> dict[str, Any]:
    """Return the fields that only some regular answers have: absent voters, the loose threshold, and the side."""
    fields: dict[str, Any] = {}
    if answer.without:
        fields["without"] = answer.without.split(",")
    if answer.borderline == "answered":
        fields["borderline"] = True
    if answer.side:
        fields["side"] = answer.side
    return fields


CAUSE_DESCRIPTION = "Why the item has no answer or a degraded one, such as `model_hung:large`."
DETAIL_DESCRIPTION = "The cause in words, with its remedy."


def cause_fields(code: str) -> dict[str, str]:
    """Return the fields that explain a lost or degraded answer."""
    return {"cause": code, "detail": str(Cause.parse(code))} if code else {}


def answer_headers(answers: Sequence[Answer | Unanswered]) -> dict[str, str]:
    """The highest tier that answered an item of a request, and the number of items that lacked a vote or an answer.

    Also the votes for the answer with the least agreement, out of those cast; and the cost of the items' parts of the calls that
    have ended, with the number of those that have not. Where items have no answer because all members are resting, also the time
    until the first of them is tried again.
    """
    answered = [a for a in answers if isinstance(a, Answer)]
    headers = {"x-coe-degraded": str(sum([a.degraded for a in answered]) + len(answers) - len(answered))}
    if answered:
        headers["x-coe-tier"] = str(1 + max([a.tier for a in answered]))
    if without := {name: None for a in answered if a.without for name in a.without.split(",")}:
        headers["x-coe-without"] = ",".join(without)
    if borderline := sum([a.borderline == "answered" for a in answered]):
        headers["x-coe-borderline"] = str(borderline)
    if sides := {a.side for a in answered if a.side}:
        headers["x-coe-side"] = ",".join(sorted(sides))
    if causes := {a.cause: None for a in answers if a.cause and (isinstance(a, Unanswered) or a.degraded)}:
        headers["x-coe-cause"] = ",".join(causes)
    if counted := [a for a in answered if a.voted]:
        least = counted[0] if len(counted) == 1 else min(counted, key=lambda a: a.agreed / a.voted)
        headers["x-coe-votes"] = f"{least.agreed}/{least.voted}"
    if spent := spent_of(answers):
        headers["x-coe-cost-usd"] = f"{sum([s.usd for s in spent]):.12f}"
        if under_way := sum([s.calls_in_flight for s in spent]):
            headers["x-coe-calls-under-way"] = str(under_way)
        if unpriced := sum([s.unpriced for s in spent]):
            headers["x-coe-unpriced-requests"] = str(unpriced)
        if truncated := sum([s.is_truncated for s in spent]):
            headers["x-coe-truncated"] = str(truncated)
    if isinstance(answers, Answers) and answers.version:
        headers["x-coe-version"] = answers.version
    if isinstance(answers, Answers) and answers.retry_after_s is not None:
        headers |= retry_after(answers.retry_after_s)
    return headers


def spent_of(answers: Sequence[Answer | Unanswered]) -> tuple[QueryCost, ...]:
    """The cost of each item's calls; empty where it is not tracked."""
    return answers.spent if isinstance(answers, Answers) else ()


def probabilities_of(answers: Sequence[Answer | Unanswered]) -> list[list[float] | None]:
    """The calibrated probabilities of the classes, of each item; None where there are none."""
    return answers.probabilities() if isinstance(answers, Answers) else [None] * len(answers)


def details(spent: QueryCost) -> dict[str, Any]:
    """Dollars of one item, the number of calls not included, and tokens where all of them are known."""
    unknown = {"unpriced_requests": spent.unpriced} if spent.unpriced else {}
    return {"usd": spent.usd, "calls_under_way": spent.calls_in_flight, **unknown, **(tokens(spent) or {})}


def tokens(spent: QueryCost) -> dict[str, int] | None:
    """Tokens of all hosted models that were asked about an item; None where there were none, or not all are known."""
    if spent.calls_without_tokens or not spent.calls_with_tokens:
        return None
    return {"prompt_tokens": spent.prompt_tokens, "completion_tokens": spent.completion_tokens}


# --- Common models for the OpenAPI document ---------------------------------------------------------------------------

Responses = dict[int | str, dict[str, Any]]
RETRY_AFTER: dict[str, Any] = {
    "Retry-After": {
        "description": "Seconds until the queues have room, or until the first open circuit breaker allows a retry. Absent if "
        "a model is still available, so that the next request may succeed.",
        "schema": {"type": "integer", "minimum": 1},
    }
}
"""The headers of a 503."""


class JsonObject(BaseModel):
    """An object with a description and without other fields."""

    model_config = ConfigDict(extra="forbid", populate_by_name=True)


class Cost(JsonObject):
    """The cost of one item, if requested."""

    usd: float | None = Field(None, ge=0, description="The item's share of the cost of completed model calls.")
    calls_under_way: int | None = Field(None, ge=0, description="Calls still in flight; not included in `usd`.")
    unpriced_requests: int | None = Field(
        None,
        ge=1,
        description="Requests to hosted models that may have been billed at an unknown price; not included in `usd`.",
    )
    prompt_tokens: int | None = Field(
        None, ge=0, description="Prompt tokens of hosted models, if all counts are known."
    )
    completion_tokens: int | None = Field(None, ge=0)


class FieldError(JsonObject):
    """One validation error."""

    field: str
    rule: str
    found: str


class Refusal(JsonObject):
    """All validation errors in the request."""

    errors: list[FieldError]


class Failure(JsonObject):
    """The reason why an item has no answer."""

    error: str


def json_body(schema: dict[str, Any]) -> dict[str, Any]:
    """A request body in JSON."""
    return {"required": True, "content": {"application/json": {"schema": schema}}}


def header(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    """An optional header of a request."""
    return {"name": name, "in": "header", "required": False, "schema": schema}


def in_query(name: str, schema: dict[str, Any]) -> dict[str, Any]:
    """An optional part of the query string."""
    return {"name": name, "in": "query", "required": False, "schema": schema}


def in_path(name: str) -> dict[str, Any]:
    """A part of the path."""
    return {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
