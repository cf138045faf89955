"""Runs a language model on prompts and on the replies that name a class, without sampling.

A decoder reads a text and all replies in one pass, after instructions that it has computed once. An encoder-decoder
encodes the whole prompt, and decodes all replies in one pass. Decoders whose attention cannot be replaced, such as
those with recurrent layers, read the whole prompt and then take a short pass for each branch of the replies.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from transformers.modeling_outputs import BaseModelOutput

from coe.members.engines.base import Network
from coe.members.hub.label_tree import LabelTree, Tokens
from coe.members.hub.shared_prefix import SharedPrefix, TreeReader


class ReplyNetwork(Network):
    """A language model as a module from prompts to `LabelTree.scores`. A decoder's prompts are padded on the left."""

    returns_log_probabilities = True

    def __init__(self, model: Any, tree: LabelTree) -> None:
        super().__init__(model, lambda _model, inputs: inputs)
        self.tree = tree
        self.prefix: SharedPrefix | None = None

    def forward(self, inputs: dict[str, Any]) -> Any:
        """Return the scores, on the CPU."""
        reader = self.reader(inputs, keeps=self.tree.may_read_twice)

        def read(rows: Sequence[int], nodes: Sequence[Sequence[Tokens]]) -> NDArray[np.float32]:
            log_probs = reader.read(rows, nodes).log_softmax(dim=-1, dtype=torch.float32)
            wanted = torch.cat([log_probs.amax(dim=-1, keepdim=True), log_probs[..., self.tree.tokens]], dim=-1)
            return np.asarray(wanted.cpu().numpy())

        return torch.from_numpy(self.tree.scores(read, len(inputs["input_ids"])))

    def reader(self, inputs: dict[str, Any], *, keeps: bool) -> TreeReader | _PathReader:
        """Return an object whose method `read` gives logits. `keeps` allows a second call of it."""
        if self.model.config.is_encoder_decoder:
            return _AfterEncoder(self.model, inputs)
        if self.prefix is None:
            return _AfterPrefill(self.model, inputs)

        ids = inputs["input_ids"].cpu().numpy()
        return TreeReader(self.model, self.prefix, ids, inputs["attention_mask"].cpu().numpy() > 0, keeps=keeps)

    def unbatched_likelihood(self, prompt: Sequence[int], reply: Tokens) -> float:
        """Return the log-likelihood of one reply from the library's own loss, without padding or a cache."""
        ignored = -100
        if self.model.config.is_encoder_decoder:
            rows = {"input_ids": [*prompt], "labels": [*reply]}
        else:
            rows = {"input_ids": [*prompt, *reply], "labels": [*[ignored] * len(prompt), *reply]}

        with self._as_in_library():
            loss = self.model(**{name: _tensor([row], self.model) for name, row in rows.items()}).loss
        return -float(loss) * len(reply)

    def generate(self, inputs: dict[str, Any], given: Tokens, ends: Collection[int], max_tokens: int) -> list[Tokens]:
        """Return the library's greedy replies after the given tokens, each with the token that ends it."""
        model = self.model
        inputs = dict(inputs)
        if model.config.is_encoder_decoder:
            start = _tensor([(model.config.decoder_start_token_id, *given)] * len(inputs["input_ids"]), model)
            inputs["decoder_input_ids"] = start
        else:
            added = _tensor([given] * len(inputs["input_ids"]), model)
            start = inputs["input_ids"] = torch.cat([inputs["input_ids"], added], dim=1)
            inputs["attention_mask"] = torch.cat([inputs["attention_mask"], torch.ones_like(added)], dim=1)

        greedy = {"do_sample": False, "num_beams": 1, "repetition_penalty": 1.0, "no_repeat_ngram_size": 0}
        stops = {"eos_token_id": sorted(ends) or None, "pad_token_id": min(ends, default=0)}
        with self._as_in_library():
            output = model.generate(**inputs, **greedy, **stops, max_new_tokens=max_tokens, use_cache=True)

        replies = output[:, start.shape[1] :].tolist()
        lengths = (next((at + 1 for at, token in enumerate(reply) if token in ends), None) for reply in replies)
        return [tuple(reply[:length]) for reply, length in zip(replies, lengths, strict=True)]

    def _as_in_library(self) -> AbstractContextManager[None]:
        return nullcontext() if self.prefix is None else self.prefix.detached()


class _PathReader:
    """Reads a tree as separate paths from its root."""

    def read(self, rows: Sequence[int], nodes: Sequence[Sequence[Tokens]]) -> Any:
        """Return the logits after the nodes of some prompts, of shape (rows, nodes, vocabulary)."""
        paths = list(map(_paths, nodes))
        tokens = np.zeros((len(rows), max(map(len, paths)), max(len(p) for own in paths for p in own)), dtype=np.int64)
        places = np.zeros((3, len(rows), max(map(len, nodes))), dtype=np.int64)

        for row, (own_paths, own_nodes) in enumerate(zip(paths, nodes, strict=True)):
            path_of: dict[Tokens, int] = {}
            for number, path in enumerate(own_paths):
                tokens[row, number, : len(path)] = path
                path_of |= {path[:length]: number for length in range(len(path) + 1)}
            places[:, row, : len(own_nodes)] = np.transpose([(row, path_of[node], len(node)) for node in own_nodes])

        return self._logits(list(rows), tokens)[tuple(places.tolist())]

    def _logits(self, rows: list[int], tokens: NDArray[np.int64]) -> Any:
        """Return the shape (rows, paths, 1 + tokens, vocabulary), for paths that are padded on the right."""
        raise NotImplementedError


def _paths(nodes: Sequence[Tokens]) -> list[Tokens]:
    """Return the nodes that begin no other one."""
    beginnings = {node[:length] for node in nodes for length in range(len(node))}
    return [node for node in nodes if node not in beginnings]


class _AfterEncoder(_PathReader):
    def __init__(self, model: Any, inputs: dict[str, Any]) -> None:
        self._model = model
        self._mask = inputs["attention_mask"]
        self._encoded = model.get_encoder()(**inputs)[0]

    def _logits(self, rows: list[int], tokens: NDArray[np.int64]) -> Any:
        n_paths = tokens.shape[1]
        repeated = np.repeat(rows, n_paths).tolist()
        replies = np.insert(tokens, 0, self._model.config.decoder_start_token_id, axis=2).reshape(len(repeated), -1)

        output = self._model(
            encoder_outputs=BaseModelOutput(last_hidden_state=self._encoded[repeated]),
            attention_mask=self._mask[repeated],
            decoder_input_ids=_tensor(replies.tolist(), self._model),
        )
        return output.logits.unflatten(0, (len(rows), n_paths))


class _AfterPrefill(_PathReader):
    def __init__(self, model: Any, inputs: dict[str, Any]) -> None:
        self._model = model
        self._ids = inputs["input_ids"]
        self._mask = inputs["attention_mask"]
        self._prefill: Any = None

    def _logits(self, rows: list[int], tokens: NDArray[np.int64]) -> Any:
        if self._prefill is None:
            self._prefill = self._run(self._ids, self._mask, last=1, use_cache=True)
        first = self._prefill.logits[:, -1:]
        if not tokens.size:
            return first[rows, None]

        # Not every kind of cache can drop rows, so the other prompts run too.
        all_tokens = np.zeros((len(self._ids), *tokens.shape[1:]), dtype=np.int64)
        all_tokens[rows] = tokens
        paths = [torch.cat([first, self._continue(path)], dim=1) for path in all_tokens.transpose(1, 0, 2).tolist()]
        return torch.stack(paths, dim=1)[rows]

    def _continue(self, tokens: list[list[int]]) -> Any:
        reply = _tensor(tokens, self._model)
        mask = torch.cat([self._mask, torch.ones_like(reply)], dim=1)

        name = next(name for name in ("cache", "past_key_values", "cache_params") if name in self._prefill)
        cache = copy.deepcopy(self._prefill[name])  # the pass extends it
        return self._run(reply, mask, last=reply.shape[1], use_cache=True, **{name: cache}).logits

    def _run(self, input_ids: Any, mask: Any, *, last: int, **options: Any) -> Any:
        """Call the decoder as `generate` does: positions skip the padding, and only the `last` tokens get logits."""
        positions = (mask.cumsum(dim=1) - 1).clamp(min=0)[:, -input_ids.shape[1] :]
        optional = {"position_ids": positions, "logits_to_keep": last}

        accepted = inspect.signature(self._model.forward).parameters
        options |= {name: value for name, value in optional.items() if name in accepted}
        return self._model(input_ids=input_ids, attention_mask=mask, **options)


def _tensor(rows: Sequence[Sequence[int]], model: Any) -> Any:
    return torch.tensor(rows, dtype=torch.long, device=model.device)
