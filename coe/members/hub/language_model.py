"""The task that uses a language model as a classifier, with a prompt and a word for each class."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.data.labels import listed, softmax
from coe.members.devices.float16_on_cpu import evaluation_mode
from coe.members.hub.classes import ClassMap, class_words
from coe.members.hub.engines import Inputs, Network
from coe.members.hub.label_likelihood import Tokens, label_likelihoods, unbatched_likelihood
from coe.members.hub.prompts import PromptEncoder, apply_chat_template, continuation_tokens
from coe.members.hub.source import Source
from coe.members.hub.texts import Texts
from coe.members.hub.tokenizing import TokenRow
from coe.types import IntArray, Pool, Probabilities
from coe.types.pool import ITEM_PLACEHOLDER

DEFAULT_MAX_TOKENS = 4096
"""Without `max_length`, one text of a model's whole context could exhaust a GPU."""
COMPARED_CLASSES = 3
"""The comparison takes a whole pass for each class, so it covers only the most probable ones."""


class LanguageModel(Texts):
    """A decoder or an encoder-decoder. Its scores are the likelihoods of the classes' words, normalized to sum to 1."""

    reference = "its unbatched loss"

    def __init__(self, source: Source, pool: Pool, device: str) -> None:
        super().__init__(source, pool, device)
        if not self._tokenizer.is_fast:
            raise source.invalid("needs a fast tokenizer for its prompt", remedy="save it with a tokenizer.json")

        chat = source.options.chat
        self._is_chat = bool(self._tokenizer.chat_template) if chat is None else chat
        self._template = self._build_template()
        self._label_tokens = self._tokenize_labels()

    def _inspect(self) -> None:
        source = self.source
        if not source.is_language_model:
            found = ", ".join(self.config.architectures or ())
            raise source.invalid(f"has a prompt, but {source.name} is not a language model", found, "remove `prompt`")
        if self.pool.labels or self.cut is not None or source.options.long_texts == "windows":
            rule = "is a prompted language model, which supports neither `multi_label`, `score` nor windows"
            raise source.invalid(rule, remedy="remove that key")
        if source.graph is not None or source.options.engine not in ("fastest", "torch"):
            raise source.invalid("is a language model, which runs only in torch", remedy="remove `engine`")

        self.kind = "Seq2SeqLM" if self.config.is_encoder_decoder else "CausalLM"
        self.wanted_engine = "torch"
        self.classes = ClassMap(np.arange(len(self.pool.classes)), self.pool.classes, is_confirmed=True)

        given = source.options.classes or ()
        if any(isinstance(word, bool) for word in (given.values() if isinstance(given, dict) else given)):
            raise source.invalid("has a word in `classes` that YAML reads as a boolean", remedy="quote it: 'Yes'")

        words = class_words(given, self.pool.classes)
        if words is None:
            rule = f"needs a distinct word for each class of the data: {listed(self.pool.classes)}"
            raise source.invalid(
                rule, str(source.options.classes), f"write `classes: {{{self.pool.classes[0]}: 'Yes', ...}}`"
            )
        self._words = words

    def _build_template(self) -> str:
        options = self.source.options
        prompt = str(options.prompt).replace("{classes}", ", ".join(map(str.strip, self._words)))
        if self._is_chat:
            prompt = apply_chat_template(self._tokenizer, prompt, options.system)
        elif options.system:
            raise self.source.invalid("has `system`, but uses no chat template", remedy="move that text into `prompt`")

        if (count := prompt.count(ITEM_PLACEHOLDER)) != 1:
            remedy = "if the chat template drops it, write the whole prompt and add `chat: false`"
            raise self.source.invalid(f"must have {ITEM_PLACEHOLDER} once in its prompt", f"{count} times", remedy)
        return prompt if self._is_chat else prompt.rstrip(" ")  # the space belongs to the label's first token

    def _tokenize_labels(self) -> list[Tokens]:
        context = "" if self.config.is_encoder_decoder else self._template
        needs_space = not self._is_chat and bool(context[-1:].strip())

        labels = []
        for word in self._words:
            spaced = f" {word}" if needs_space and not word[:1].isspace() else word
            tokens = tuple(continuation_tokens(self._tokenizer, context, spaced))
            if not tokens or self._tokenizer.unk_token_id in tokens or tokens in labels:
                rule = "needs a word for each class that its tokenizer knows and can distinguish"
                raise self.source.invalid(rule, repr(word), "choose another one in `classes`")
            labels.append(tokens)

        # A label that begins another one would always be more likely, so it must be followed by the reply's end.
        beginnings = {label[:length] for label in labels for length in range(len(label))}
        return [(*label, self._tokenizer.eos_token_id) if label in beginnings else label for label in labels]

    def _new_encoder(self, max_tokens: int) -> Any:
        if not self.config.is_encoder_decoder:
            max_tokens -= max(map(len, self._label_tokens))

        starts_itself = self._is_chat or self._template.startswith(self._tokenizer.bos_token or "\0")
        encoder = PromptEncoder(self._tokenizer, self._template, max_tokens, adds_special_tokens=not starts_itself)
        if encoder.room < 1:
            rule = f"has a prompt that leaves no room for a text within {max_tokens} tokens"
            raise self.source.invalid(rule, remedy="shorten `prompt`, or raise `max_length`")
        return encoder

    def _limited(self, model_limit: int) -> int:
        return min(model_limit, self.source.options.max_length or DEFAULT_MAX_TOKENS)

    def token_counts(self, texts: Sequence[Any]) -> IntArray:
        """Return the tokens of each text with its prompt."""
        return np.array([len(row["input_ids"]) for row in self._rows(texts)], dtype=np.int64)

    def _as_network(self, model: Any) -> Network:
        return Network(model, partial(label_likelihoods, labels=self._label_tokens))

    def _fit(self, model: Any) -> None:
        self._loaded_model = model
        super()._fit(model)

    def _padded(self, rows: Sequence[TokenRow]) -> Inputs:
        inputs = super()._padded(rows)
        if self.config.is_encoder_decoder:
            return inputs

        # A decoder continues from the last column.
        shifts = [-len(row["input_ids"]) for row in rows]
        return {name: np.stack(list(map(np.roll, array, shifts))) for name, array in inputs.items()}

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        return softmax(outputs)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        """Return the scores with those of the most probable classes recomputed. This loads no second model."""
        model = self._loaded_model
        probs = self.scores(items)

        with torch.inference_mode(), evaluation_mode(self.device, self.dtype, "torch")():
            for row, row_probs in zip(self._rows(items), probs, strict=True):
                top = np.argsort(-row_probs)[:COMPARED_CLASSES]
                likelihoods = [
                    unbatched_likelihood(model, row["input_ids"], self._label_tokens[index]) for index in top
                ]
                row_probs[top] = row_probs[top].sum() * softmax(np.array([likelihoods]))[0]
        return probs
