"""A member behind an endpoint that speaks OpenAI's protocol: a hosted language model, or a server of one's own.

    runner: openai
    options:
      base_url: https://api.example.com/v1
      model: some-model-1              # also its name in the price list
      api_key_env: EXAMPLE_API_KEY     # the environment variable that holds the key; keys never stand in files
      prompt: "{item}\\n\\nChoose one:\\n{choices}\\nEnd with: the answer is (letter)."
      extract: letter
      letters: true

Every item is one request to ``/chat/completions``; those of a batch are in flight at the same time. An answer is a certainty for
one class. A reply in which no class can be read is a row of zeros: the model abstains, and is billed. A request that failed,
retries included, is a row of NaN: a missing vote. It cost nothing where the endpoint refused it; one that timed out may have been
billed, so it is counted as unpriced.

A request of which the model refuses a part is sent again as the model takes it, and so are all later ones: see `dialect`. A model
is thus asked in one way for its certificate and in service.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Any, Literal

import httpx
import numpy as np
from pydantic import ValidationError

from coe.cost.tokens import TIME_OUTS, TokenUsage
from coe.errors import InvalidInput, Problem, Unavailable, model_location
from coe.io.data.labels import in_yaml, listed
from coe.io.llm.answers import without_late_answers
from coe.io.llm.base_url import CHAT, OpenAIAddress
from coe.io.llm.dialect import Dialect
from coe.io.llm.reply_classes import Classes, class_reader
from coe.io.llm.retry_after import retry_after_s
from coe.io.llm.thinking import strip_thinking
from coe.io.web.api_keys import key_in_variable, quoted_reply
from coe.io.web.httpx_transport import OutgoingTransport
from coe.members.base import Batch, BatchReply, Runner, row_numbers
from coe.members.hub.classes import class_words
from coe.members.remote import resolved
from coe.members.shorthand import OpenAIOptions
from coe.types import Member, Pool, Probabilities
from coe.utils.backoff import Backoff

WORTH_ANOTHER_TRY = TIME_OUTS | {409, 429, 500, 502, 503, 529}
"""Statuses of requests that may succeed on another try."""
CLOSED = frozenset({401, 402, 403, 404, 405})
"""Statuses that every request to this endpoint would get."""
ADJUSTED = ("temperature", "max_tokens")
"""Fields that are left out or renamed where the model refuses them, even where `extra` sets them. Its others stay as they are."""
NOTHING_BILLED = TokenUsage()
NEVER_SENT = (httpx.ConnectError, httpx.ProxyError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.UnsupportedProtocol)
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.25, 8.0
MAX_KEPT_CHARACTERS = 100


@dataclass(frozen=True)
class ParsedReply:
    """The result of one request: the class that was read, None for none; or the reason why it failed."""

    answer: int | None = None
    usage: TokenUsage = NOTHING_BILLED
    unpriced: int = 0
    """Attempts that may have been billed, without a token count."""
    failure: str = ""
    blame: Literal["", "item", "endpoint"] = ""
    """The cause of a failure that another try would not fix: `endpoint` for no listener, a wrong key or an unknown model; `item`
    for the request itself."""
    text: str = ""
    """The start of a reply in which no class was found."""

    @property
    def cost_nothing(self) -> bool:
        """True where no attempt was billed, or may have been."""
        return not self.unpriced and self.usage == NOTHING_BILLED


class OpenAIRunner(Runner):
    """A client that asks the endpoint about every item of a batch."""

    only_answers = True

    def __init__(
        self,
        member: Member,
        pool: Pool,
        base_dir: Path,
        *,
        transport: httpx.BaseTransport | None = None,
        sleep: Callable[[float], object] = time.sleep,
        clock_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._where = model_location(member.name)
        if member.weights is not None or member.model:
            rule = "runner 'openai' takes no weights or code; name the model in its options"
            raise InvalidInput(Problem(self._where, rule, member.weights or member.model))
        self._options = _options(member)
        self._words = self._class_words(pool)
        self.classes_in = self._reader(member, pool)
        """Returns the classes that a reply states. A log of the model is read with it, too."""
        self._base_dir = base_dir
        self._pool = pool
        self._texts: list[str] | None = None
        o = self._options
        by_hand = {key: value for key, value in o.extra.items() if key not in ADJUSTED}
        self._dialect = Dialect(self._where, drop=o.drop, set_to=by_hand | o.set, is_translated=False)
        self.address = OpenAIAddress(o.base_url)
        self._transport, self._sleep, self._clock_s = transport, sleep, clock_s
        self._client: httpx.Client | None = None
        self._threads: ThreadPoolExecutor | None = None

    def _class_words(self, pool: Pool) -> list[str]:
        words = class_words(self._options.classes, pool.classes)
        if words is None:
            rule = f"must give different words to classes of the data: {listed(pool.classes)}"
            remedy = f"write one for each of {in_yaml(list(pool.classes))}, or remove this key"
            raise InvalidInput(Problem(f"{self._where}: classes", rule, str(self._options.classes)[:200], remedy))
        return words

    def _reader(self, member: Member, pool: Pool) -> Callable[[str], Classes]:
        o = self._options
        if o.pattern is not None and o.extract != "choice":
            raise InvalidInput(Problem(f"{self._where}: options", "give extract or pattern, not both"))

        has_own_rule = not o.model_fields_set.isdisjoint({"extract", "pattern", "normalise", "letters"})
        reads_labels = not has_own_rule and (o.classes or member.logged or member.traits.is_server)
        extract = "label" if reads_labels else o.extract

        try:
            return class_reader(
                pool.classes, self._words, extract=extract, pattern=o.pattern, normalise=o.normalise, letters=o.letters
            )
        except InvalidInput as error:
            found = [Problem(f"{self._where}: options: {p.where}", p.rule, p.found, p.remedy) for p in error.problems]
            raise InvalidInput(found) from None

    def load(self) -> None:
        """Open connections, without sending a request. `InvalidInput` where the key's variable is not set."""
        options, headers = self._options, dict[str, str]()
        if options.api_key_env is not None:
            where = f"{self._where}: options: api_key_env"
            key = key_in_variable(options.api_key_env, where)
            if not key:
                remedy = "export it: on this machine for `coe check` and `coe score`, and on the router's node before Ray starts"
                raise InvalidInput(Problem(where, f"{options.api_key_env} is not set", remedy=remedy))
            headers.update([self.address.key_header(key)])
        if options.items_file is not None:
            self._texts = self._read_texts(resolved(options.items_file, self._base_dir))
        most = options.max_concurrency
        limits = httpx.Limits(max_connections=most, max_keepalive_connections=most)
        transport = self._transport or OutgoingTransport(limits=limits)
        self._client = httpx.Client(headers=headers, timeout=options.timeout_s, transport=transport)
        self._threads = ThreadPoolExecutor(most, thread_name_prefix="openai")

    def _read_texts(self, path: Path) -> list[str]:
        """The texts that row numbers stand for."""
        where = f"{self._where}: options: items_file"
        if self._pool.is_text:
            raise InvalidInput(Problem(where, "requires items that are row numbers, but the data has texts"))
        try:
            texts = json.loads(path.read_text(encoding="utf-8"))
        except (OSError, ValueError) as error:
            raise InvalidInput(Problem(where, f"{path} cannot be read as JSON", str(error))) from None
        if not isinstance(texts, list) or not texts or not all(isinstance(text, str) for text in texts):
            raise InvalidInput(Problem(where, f"{path} must contain an array of strings"))
        return texts

    def predict(self, batch: Batch) -> Probabilities:
        """Certainties (n, classes); rows of zeros where the model abstains, of NaN where the request failed."""
        return self.classify(batch).probs

    def classify(self, batch: Batch) -> BatchReply:
        """As `predict`, with the tokens that the endpoint billed.

        Raises `Unavailable` where it refused every request permanently, and billed none.
        """
        replies = self.replies(batch)
        blamed = {reply.blame if reply.cost_nothing else "" for reply in replies}
        if blamed == {"endpoint"} or (len(replies) > 1 and blamed and "" not in blamed):
            raise Unavailable(f"{self._where}: {self._options.base_url} rejected every request: {replies[0].failure}")
        probs = np.zeros((len(replies), len(self._pool.classes)), dtype=np.float32)
        for row, reply in enumerate(replies):
            if reply.failure:
                probs[row] = np.nan
            elif reply.answer is not None:
                probs[row, reply.answer] = 1.0
        tokens = np.array([astuple(reply.usage)[:5] for reply in replies], dtype=np.int32)
        unpriced = np.array([reply.unpriced for reply in replies], dtype=np.int64)
        return BatchReply(probs, tokens if self._options.count_tokens else None, unpriced)

    def replies(self, batch: Batch) -> list[ParsedReply]:
        """The result of each item's request, with its retries."""
        assert self._threads is not None, "load() comes first"
        return list(self._threads.map(self._replied, self.item_texts(batch)))

    def bodies(self, batch: Batch) -> list[Mapping[str, Any]]:
        """The body of each item's request, as it would be sent now."""
        return [self._dialect.adapt(self._body(item)) for item in self.item_texts(batch)]

    @property
    def client(self) -> httpx.Client:
        """The HTTP client, which sends the API key."""
        assert self._client is not None, "load() comes first"
        return self._client

    def request_bytes(self, batch: Batch) -> list[int]:
        """The bytes of text in each item's request, for an estimate of its tokens; sends nothing."""
        items = self.item_texts(batch)
        return [sum(len(m["content"].encode(errors="replace")) for m in self._body(item)["messages"]) for item in items]

    def item_texts(self, batch: Batch) -> list[str]:
        """One text per item; numbers as Python writes them."""
        rows = np.asarray(batch).reshape(len(batch), -1)
        if self._texts is not None:
            return [self._texts[row] for row in row_numbers(rows, len(self._texts), self._where)]
        if rows.dtype.kind == "U":
            return ["\n".join(row) for row in rows.tolist()]
        return [" ".join(np.format_float_positional(value, trim="-") for value in row) for row in rows]

    def _replied(self, item: str) -> ParsedReply:
        """Ask about one item, with retries where these may help, until the time is up."""
        deadline_s = self._clock_s() + self._options.timeout_s
        body, unpriced, backoff = self._body(item), 0, Backoff(FIRST_PAUSE_S, LONGEST_PAUSE_S)
        for attempt in range(1 + self._options.retries):
            reply, pause_s = self._tried(body, deadline_s)
            unpriced += reply.unpriced
            reply = replace(reply, unpriced=unpriced)
            if not reply.failure or pause_s is None:
                return reply
            pause_s = max(pause_s, backoff.failed() * random.uniform(0.5, 1.0))
            if attempt == self._options.retries or self._clock_s() + pause_s >= deadline_s:
                return reply
            self._sleep(pause_s)
        raise AssertionError("the last attempt returns")

    def _tried(self, body: dict[str, Any], deadline_s: float) -> tuple[ParsedReply, float | None]:
        """One attempt, and the least pause before another one; None where another is pointless."""
        sent = self._dialect.adapt(body)
        try:
            response = self.client.post(self.address.url(CHAT), json=sent, timeout=deadline_s - self._clock_s())
        except (httpx.ConnectError, httpx.ProxyError, httpx.UnsupportedProtocol) as error:
            return ParsedReply(failure=_line(error), blame="endpoint"), 0.0
        except httpx.HTTPError as error:
            return ParsedReply(failure=_line(error), unpriced=int(not isinstance(error, NEVER_SENT))), 0.0
        except UnicodeEncodeError as error:  # half a surrogate pair cannot be encoded
            return ParsedReply(failure=_line(error), blame="item"), None
        if response.status_code in WORTH_ANOTHER_TRY:
            unpriced = int(response.status_code in TIME_OUTS)
            return ParsedReply(failure=_refusal(response), unpriced=unpriced), retry_after_s(response.headers)
        if self._dialect.learn_from_rejection(body, sent, response.status_code, response.content) is not None:
            return self._tried(body, deadline_s)
        if response.status_code != httpx.codes.OK:
            return ParsedReply(
                failure=_refusal(response), blame="endpoint" if response.status_code in CLOSED else "item"
            ), None
        data = None
        try:
            data = response.json()
            return self.understood(data), None
        except (ValueError, KeyError, TypeError, IndexError) as error:
            shown = quoted_reply(response.text, response.request.headers, 200)
            failure = f"the response is not a chat completion ({_line(error)}): {shown}"
            has_usage = isinstance(data, dict) and bool(data.get("usage"))
            usage, unpriced = self._billed(data) if has_usage else (NOTHING_BILLED, 0)
            return ParsedReply(None, usage, unpriced, failure, "endpoint"), None

    def _body(self, item: str) -> dict[str, Any]:
        o, classes = self._options, self._words
        choices = "\n".join(f"{chr(ord('A') + i)}) {name}" for i, name in enumerate(classes[:26]))
        # the item last: it may contain such a placeholder itself
        prompt = o.prompt.replace("{classes}", ", ".join(classes)).replace("{choices}", choices)
        messages = [{"role": "user", "content": prompt.replace("{item}", item)}]
        if o.system is not None:
            messages.insert(0, {"role": "system", "content": o.system})
        body: dict[str, Any] = {"model": o.model, "messages": messages}
        if o.max_tokens is not None:
            body["max_tokens"] = o.max_tokens
        if o.temperature is not None:
            body["temperature"] = o.temperature
        if o.chat_template_kwargs is not None:
            body["chat_template_kwargs"] = o.chat_template_kwargs
        return {**body, **o.extra}

    def understood(self, data: Any) -> ParsedReply:
        """Answer and tokens of a chat completion; KeyError, TypeError, ... for any other data."""
        choice = data["choices"][0]
        content = strip_thinking(choice["message"].get("content"))
        if content is not None and not isinstance(content, str):
            raise TypeError(f"content of type {type(content).__name__}")

        reply = content or ""
        has_own_rule = self._options.pattern is not None or self._options.extract not in ("choice", "label")
        if choice.get("finish_reason") == "length" and not has_own_rule:
            reply = without_late_answers(reply)

        stated = self.classes_in(reply)
        answer = min(stated) if len(stated) == 1 else None
        text = (content or "")[:MAX_KEPT_CHARACTERS] if answer is None else ""
        return ParsedReply(answer, *self._billed(data), text=text)

    def _billed(self, data: Any) -> tuple[TokenUsage, int]:
        """The tokens of a completion, and 1 where it does not report them."""
        if not self._options.count_tokens:
            return NOTHING_BILLED, 0
        try:
            return TokenUsage.from_openai(data["usage"]), 0
        except KeyError, TypeError, AttributeError, ValueError:
            return NOTHING_BILLED, 1

    def close(self) -> None:
        """Close connections."""
        if self._threads is not None:
            self._threads.shutdown()
        if self._client is not None:
            self._client.close()
        self._threads = self._client = None

    def memory_gib(self) -> float:
        """0: the model is elsewhere."""
        return 0.0


def _options(member: Member) -> OpenAIOptions:
    """The member's options; `InvalidInput` names each mistake."""
    where = f"model '{member.name}': options"
    try:
        return OpenAIOptions.model_validate(member.options)
    except ValidationError as error:
        known = ", ".join(OpenAIOptions.model_fields)
        raise InvalidInput(
            Problem(
                f"{where}: {'.'.join(str(part) for part in e['loc'])}",
                e["msg"][:1].lower() + e["msg"][1:],
                "" if e["type"] == "missing" or "key" in str(e["loc"]) else repr(e["input"])[:60],
                f"known: {known}" if e["type"] == "extra_forbidden" else "",
            )
            for e in error.errors()
        ) from None


def _refusal(response: httpx.Response) -> str:
    return f"{response.status_code} {quoted_reply(response.text, response.request.headers, 200)}"


def _line(error: Exception) -> str:
    text = " ".join(str(error).split())[:200]
    return f"{type(error).__name__}: {text}" if text else type(error).__name__
