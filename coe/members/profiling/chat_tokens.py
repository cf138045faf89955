"""The tokens of a classifier's chat requests, counted without its server or its weights."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

import numpy as np

from coe.io.web.hub_files import limit_hub_timeout
from coe.types import FloatArray

BYTES_PER_TOKEN = 4
TEMPLATE_TOKENS = 10
"""The tokens that a plain chat template adds around a message."""


@dataclass(frozen=True)
class ChatTokens:
    """The lengths of some requests.

    Attributes:
        prompt: The tokens of each prompt, with its chat template.
        reply: The tokens of each reply, with its end token.
        prefix: The number of tokens with which all prompts begin.
        is_counted: Whether they come from the model's tokenizer, and not from the texts' sizes.
    """

    prompt: FloatArray
    reply: FloatArray
    prefix: int
    is_counted: bool


def chat_tokens(
    bodies: Sequence[Mapping[str, Any]], replies: Sequence[str], model: str | None, revision: str | None = None
) -> ChatTokens:
    """Count the tokens of requests and their replies, or estimate them if the model's tokenizer cannot be used.

    Args:
        bodies: The requests' bodies.
        replies: The text of each reply.
        model: The model's folder or its name on the Hugging Face Hub, if it is known.
        revision: Its revision on the Hub.
    """
    if model is not None:
        with suppress(Exception):  # transformers, the Hub and a template's own code all have errors of their own
            return _counted(bodies, replies, model, revision)

    prompts = [
        "\n".join(message["content"] for message in body["messages"]).encode(errors="replace") for body in bodies
    ]
    return ChatTokens(
        prompt=np.array([TEMPLATE_TOKENS + len(prompt) / BYTES_PER_TOKEN for prompt in prompts]),
        reply=np.array([1 + np.ceil(len(reply.encode(errors="replace")) / BYTES_PER_TOKEN) for reply in replies]),
        prefix=_common_prefix(prompts) // BYTES_PER_TOKEN,
        is_counted=False,
    )


def _common_prefix(sequences: Sequence[Sequence[int]]) -> int:
    """Return the length of the beginning that all sequences share."""
    columns = zip(*sequences, strict=False)
    return sum(1 for _ in takewhile(lambda column: len(set(column)) == 1, columns))


def _counted(
    bodies: Sequence[Mapping[str, Any]], replies: Sequence[str], model: str, revision: str | None
) -> ChatTokens:
    from transformers import AutoTokenizer

    limit_hub_timeout()
    tokenizer: Any = AutoTokenizer.from_pretrained(model, revision=revision, trust_remote_code=False)

    def encode(text: str) -> list[int]:
        return list(tokenizer.encode(text, add_special_tokens=False))

    def prompts_with(content_of: Callable[[str], object]) -> list[list[int]]:
        prompts = []
        for body in bodies:
            messages = [message | {"content": content_of(message["content"])} for message in body["messages"]]
            variables = body.get("chat_template_kwargs") or {}
            text = tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True, **variables)
            if body["messages"][-1]["content"].strip() not in text:
                raise ValueError("the chat template leaves out the message")
            prompts.append(encode(text))
        return prompts

    try:
        prompts = prompts_with(str)
    except Exception:  # some templates take only a list of parts, which vLLM then gives them
        prompts = prompts_with(lambda text: [{"type": "text", "text": text}])

    return ChatTokens(
        prompt=np.array([len(prompt) for prompt in prompts], dtype=np.float64),
        reply=np.array([1 + len(encode(reply)) for reply in replies], dtype=np.float64),
        prefix=_common_prefix(prompts),
        is_counted=True,
    )
