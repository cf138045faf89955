"""API keys and bearer tokens that `coe` sends: how they are read, and how they are kept out of messages."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping

from coe.errors import InvalidInput, Problem

HIDDEN = "***"
MIN_HIDDEN_CHARACTERS = 8
"""A shorter key is a placeholder, and would match parts of words."""
_KEY_HEADERS = ("authorization", "x-api-key", "api-key")
_KEY_FORMS = (
    r"sk-(?:proj|ant|or|svcacct|admin)-[\w-]{16}",
    r"(?:sk-|sk_live_|gsk_|xai-)[A-Za-z0-9]{20}",
    r"(?:hf_|gh[opsu]_)[A-Za-z0-9]{30}",
    r"(?:github_pat_|glpat-|xox[abp]-\d)[\w-]{20}",
    r"AKIA[A-Z0-9]{16}(?![A-Za-z0-9+/])",
    r"AIza[\w-]{35}(?![\w+/-])",
    r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----(?:\s|\\n)+[\w+/]{16}",
)
_KEY = re.compile("|".join(_KEY_FORMS), re.ASCII)
_KEY_START = re.compile(r"(?<![A-Za-z0-9])|(?<=[\x8c\x12].)")
"""The start of a word, or of a string after its length in a pickle or in ONNX metadata."""


def holds_key(text: str) -> bool:
    """Return whether a text has a key in the form of a known provider. Words of code or a vocabulary do not match."""
    return any(_KEY_START.match(text, key.start()) for key in _KEY.finditer(text))


def key_in_variable(variable: str, where: str) -> str:
    """Return `clean_key` for an environment variable. Raises `InvalidInput` if its name is itself a key."""
    if holds_key(variable):
        raise InvalidInput(Problem(where, "must be the name of an environment variable, never the key itself"))
    return clean_key(os.environ.get(variable), where, variable)


def clean_key(text: str | None, where: str, source: str) -> str:
    """Return a key without the whitespace around it, or an empty string if there is none.

    Secrets that are made from files usually end in a newline. An HTTP client would quote such a header in its error.

    Args:
        text: The value of a variable or an option, or the line of a file.
        where: The location for an error.
        source: The name of that variable, option or file.

    Raises:
        InvalidInput: The key cannot be sent in a header. The message does not quote it.
    """
    key = (text or "").strip()
    if not key.isascii() or not key.isprintable():
        rule = f"{source} must be one line of ASCII text"
        raise InvalidInput(Problem(where, rule, remedy="copy the key again, without line breaks or curly quotes"))
    return key


def quoted_reply(text: str, sent_headers: Mapping[str, str], max_characters: int) -> str:
    """Return the start of a server's reply in one line, without the request's key, which servers may repeat."""
    for name in _KEY_HEADERS:
        key = sent_headers.get(name, "").removeprefix("Bearer ")
        if len(key) >= MIN_HIDDEN_CHARACTERS:
            text = text.replace(key, HIDDEN)
    return " ".join(text.split())[:max_characters]
