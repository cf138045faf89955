"""The length above which a service rejects a text. `coe.members.token_limits` applies it."""

from __future__ import annotations

from coe.types.base import Count, FrozenModel, PositiveCount


class TokenLimit(FrozenModel):
    """The longest text that a model with `long_texts: reject` or `long_texts: windows` reads in full.

    Attributes:
        model: The model's name.
        tokenizer: The path of a copy of its tokenizer, relative to the project's folder.
        max_tokens: The most tokens of a text, or of both texts of a pair, without special tokens.
        window_tokens: Those of one window, or 0 if the model has no windows.
        prompt: The text that the model puts before every item.
        columns: The columns that it reads, if items are rows of a table.
    """

    model: str
    tokenizer: str
    max_tokens: PositiveCount
    window_tokens: Count = 0
    prompt: str = ""
    columns: tuple[str, ...] = ()
