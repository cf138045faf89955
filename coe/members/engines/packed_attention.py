"""Attention over texts that are joined into one sequence, in which a token sees only its own text.

The queries are divided into *tiles* of at most `TILE_TOKENS` within one text, and each tile reads all keys of that
text. So the kernel's grid does not depend on the longest text, and one CUDA graph serves all passes of a size.

On a GPU, the kernel is torch's memory-efficient attention. Unlike FlashAttention, it runs on a T4 and in float32.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

import torch
from torch.nn import functional

from coe.types.shapes import TILE_TOKENS

HEAD_ALIGNMENT = 8
"""The GPU's kernel needs a head's width to be a multiple of this."""


class Layout:
    """The places of the texts in a joined sequence.

    Args:
        n_tokens: The length of the sequence.
        starts: The first token of each text. Unused entries are at the end of the last text.
        tiles: For each tile: its first token, and the first token and the length of its text. Unused entries begin at
            `n_tokens`, and the last entry is unused.
    """

    def __init__(self, n_tokens: int, starts: Any, tiles: Any) -> None:
        self._n_tokens = n_tokens
        self._starts = starts
        self._tiles = tiles.T.contiguous().unbind()
        self._band_masks: dict[int, Any] = {}

    def first_tokens(self, hidden: Any) -> Any:
        """Return each text's first state, of shape (texts, 1, width), from states of shape (1, tokens, width)."""
        return hidden[0].index_select(0, self._first_positions)[:, None]

    def means(self, hidden: Any) -> Any:
        """Like `first_tokens`, for the mean of each text's states."""
        positions = torch.arange(self._n_tokens, device=hidden.device)
        return functional.embedding_bag(positions, hidden[0], self._starts, mode="mean")[:, None]

    def spread(self, states: Any) -> Any:
        """Give every token the state of its text. This reverses the shapes of `first_tokens`."""
        return states[:, 0].index_select(0, self._text_of_token)[None]

    def attend(self, query: Any, key: Any, value: Any, scale: float | None, reach: int | None = None) -> Any:
        """Return the attention's output. All tensors have the shape (1, tokens, heads, width).

        With a `reach`, a token sees only those that are at most so far from it.
        """
        if reach is None:
            return torch.ops.coe.tiled_attention(query, key, value, *self._tiles, scale)

        # The tiled kernel has no such window. Blocks of queries read their neighborhoods instead, under a mask.
        queries, keys, values = (
            _in_blocks(tensor[0], margin).transpose(2, 3).contiguous()
            for tensor, margin in ((query, 0), (key, reach), (value, reach))
        )
        output = functional.scaled_dot_product_attention(queries, keys, values, self._band_mask(reach), scale=scale)
        return output.transpose(1, 2).flatten(0, 1)[None, : self._n_tokens]

    @cached_property
    def _first_positions(self) -> Any:
        return self._starts.clamp(max=self._n_tokens - 1)

    @cached_property
    def _text_of_token(self) -> Any:
        positions = torch.arange(self._n_tokens, device=self._starts.device)
        return torch.searchsorted(self._starts, positions, right=True) - 1

    def _band_mask(self, reach: int) -> Any:
        if reach not in self._band_masks:
            texts = self._text_of_token + 1  # the padding of the blocks is 0
            is_same_text = _in_blocks(texts, 0)[:, :, None] == _in_blocks(texts, reach)[:, None, :]
            is_near = is_same_text.new_ones(is_same_text.shape[1:]).triu().tril(2 * reach)
            self._band_masks[reach] = (is_same_text & is_near)[:, None]
        return self._band_masks[reach]


def _in_blocks(tensor: Any, margin: int) -> Any:
    """Divide the first axis into blocks with a margin on both sides. A block's tokens become the last axis."""
    padding = (0, 0) * (tensor.ndim - 1) + (margin, margin + -len(tensor) % TILE_TOKENS)
    return functional.pad(tensor, padding).unfold(0, TILE_TOKENS + 2 * margin, TILE_TOKENS)


def _attend_on_cpu(
    query: Any, key: Any, value: Any, tile_starts: Any, text_starts: Any, text_lengths: Any, scale: float | None
) -> Any:
    output = query.new_empty(query.shape)
    queries, keys, values = (tensor.transpose(1, 2).float() for tensor in (query, key, value))

    bounds = tile_starts.tolist()
    for start, end, first, length in zip(bounds, bounds[1:], text_starts.tolist(), text_lengths.tolist(), strict=False):
        if end > start:
            text_keys, text_values = (tensor.narrow(2, first, length) for tensor in (keys, values))
            tile_queries = queries[:, :, start:end]
            tile = functional.scaled_dot_product_attention(tile_queries, text_keys, text_values, scale=scale)
            output[:, start:end] = tile.transpose(1, 2)
    return output


def _attend_on_gpu(
    query: Any, key: Any, value: Any, tile_starts: Any, text_starts: Any, text_lengths: Any, scale: float | None
) -> Any:
    output, *_ = torch.ops.aten._efficient_attention_forward(
        query,
        key,
        value,
        bias=None,
        cu_seqlens_q=tile_starts,
        cu_seqlens_k=text_starts,
        max_seqlen_q=TILE_TOKENS,
        max_seqlen_k=key.shape[1],
        dropout_p=0.0,
        custom_mask_type=0,
        scale=scale,
        seqlen_k=text_lengths,
    )
    return output


# As one operator, it is the same step on both devices for whatever records or counts a pass.
torch.library.define(
    "coe::tiled_attention",
    "(Tensor query, Tensor key, Tensor value, Tensor tile_starts, Tensor text_starts, Tensor text_lengths, "
    "float? scale) -> Tensor",
)
torch.library.impl("coe::tiled_attention", "cpu", _attend_on_cpu)
torch.library.impl("coe::tiled_attention", "cuda", _attend_on_gpu)
