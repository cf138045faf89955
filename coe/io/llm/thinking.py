"""Separates the text of a language model's reply from its thinking."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

THINKING_START = "<think>"
THINKING_END = "</think>"
MISTRAL_START = "[THINK]"
MISTRAL_END = "[/THINK]"


def strip_thinking(content: object) -> object:
    """Return a message's content without the model's thinking. Content that is not text is returned unchanged.

    Mistral sends a list of thinking and text parts. Servers that do not know a model's tags leave them in the text,
    where the opening tag is missing if it was part of the prompt. A tag that the text merely mentions is kept.
    """
    text = join_text_parts(content) if isinstance(content, list) else content
    if isinstance(text, str) and text.lstrip().startswith(MISTRAL_START) and MISTRAL_END in text:
        return text.partition(MISTRAL_END)[2].lstrip()
    if not isinstance(text, str) or THINKING_END not in text:
        return text

    thinking, _, reply = text.partition(THINKING_END)
    starts_with_tag = thinking.lstrip().startswith(THINKING_START)
    mentions_tag = thinking.endswith((" ", "`", '"', "'")) or THINKING_START in thinking
    if mentions_tag and not starts_with_tag:
        return text
    return reply.lstrip()


def join_text_parts(parts: Sequence[object]) -> str:
    """Concatenate the text parts of a message's content, and skip the others, such as thinking."""
    return "".join(str(part["text"]) for part in parts if isinstance(part, Mapping) and part.get("type") == "text")
