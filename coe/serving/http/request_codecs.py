"""The forms in which requests bring items and take answers, apart from the way by which they come."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import numpy as np
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from coe.errors import InvalidInput
from coe.router.queries import Answers, Overloaded, Unanswered
from coe.serving.http.large_bodies import LARGE_BYTES
from coe.serving.http.protocol import Service, answer_headers, body_of, claim_of, context_of, rejection_headers
from coe.serving.http.truncation import ask_within_limits
from coe.types.records import Answer

FAULT = "internal error; see the service log"
JSON = "content-type: application/json\r\n"

Reply = tuple[int, str, bytes]
"""Status, lines of headers, and body."""


class Form[Q](Protocol):
    """A protocol with the options in the head of a request. It serves any number of bodies."""

    @property
    def read(self) -> Callable[[bytes], Q]:
        """A function from a body to its question, which can be pickled. It raises `InvalidInput`."""

    def is_upload(self, body: bytes) -> bool:
        """Return whether a body consists of files, without any JSON to parse."""

    def has_many_images(self, body: bytes) -> bool:
        """Return whether checking or decoding a body's images would hold up other requests, however small it is."""

    def for_question(self, question: Q) -> Form[Any]:
        """Return the form that answers a question. A route may take the bodies of several protocols."""

    def asked(self, question: Q) -> tuple[Mapping[str, np.ndarray], float]:
        """The items by their ids, and the seconds that the client waits."""

    def reply(self, question: Q, answers: Sequence[Answer | Unanswered]) -> Reply:
        """The response with the answers."""

    @staticmethod
    def refusal(error: InvalidInput) -> Response:
        """The response to a mistake."""

    @staticmethod
    def overloaded(error: Overloaded) -> Response:
        """Return the response if the queues are full."""


Forms = Callable[[str, Request], Form[Any] | None]
"""A function from a path and the head of a request to its form; None for other paths. It raises `InvalidInput`."""


async def answered[Q](
    request: Request,
    service: Service,
    form_of: Callable[[Request], Form[Q]],
    refusal: Callable[[InvalidInput], Response],
) -> Response:
    """The response to a request that comes through the web application."""
    try:
        form = form_of(request)
        question = await _parse_body(form, await body_of(request, service), service)
    except InvalidInput as error:
        return refusal(error)
    except Overloaded as error:
        return form.overloaded(error)

    form = form.for_question(question)
    context = context_of(request)
    try:
        items, timeout_s = form.asked(question)
        claim = claim_of(request)
        answers = context.answers = await ask_within_limits(service, claim, items, timeout_s, context.headers)
    except InvalidInput as error:
        return form.refusal(error)
    except Overloaded as error:
        return form.overloaded(error)

    status, lines, body = form.reply(question, answers)
    return Response(body, status, dict(line.split(": ", 1) for line in lines.splitlines()))


async def _parse_body[Q](form: Form[Q], body: bytes, service: Service) -> Q:
    # Checking files does not hold the GIL for long, and costs far less than copying them to the parser's process.
    is_large_upload = len(body) > LARGE_BYTES and form.is_upload(body)
    if is_large_upload and service.plan.pool.is_pixels:
        return await service.parser.in_thread(form.read, body)
    if len(body) <= LARGE_BYTES and form.has_many_images(body):
        return await service.parser.in_thread(form.read, body)
    if is_large_upload:
        return await asyncio.to_thread(form.read, body)
    return await service.parser.parsed(form.read, body)


def overloaded(error: Overloaded) -> Response:
    """The response where the queues are full."""
    return JSONResponse({"error": str(error)}, status_code=503, headers=rejection_headers(error))


def answer_lines(answers: Sequence[Answer | Unanswered]) -> str:
    """`answer_headers` as lines; those of one ordinary answer in a fifth of the time."""
    if isinstance(answers, Answers) and len(answers.spent) == 1 and answers.version:
        answer, spent = answers[0], answers.spent[0]
        is_ordinary = not (spent.calls_in_flight or spent.unpriced or spent.is_truncated)
        is_plain = isinstance(answer, Answer) and not (
            answer.without or answer.cause or answer.borderline or answer.side
        )
        if isinstance(answer, Answer) and answer.voted and is_ordinary and is_plain:
            return (
                f"x-coe-degraded: {answer.degraded:d}\r\nx-coe-tier: {answer.tier + 1}\r\n"
                f"x-coe-votes: {answer.agreed}/{answer.voted}\r\nx-coe-cost-usd: {spent.usd:.12f}\r\n"
                f"x-coe-version: {answers.version}\r\n"
            )
    return "".join([f"{name.lower()}: {value}\r\n" for name, value in answer_headers(answers).items()])
