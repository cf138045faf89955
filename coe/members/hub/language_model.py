"""The task that uses a language model as a classifier, with a prompt and a word for each class."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from scipy.special import logsumexp
from transformers.models.auto import modeling_auto

from coe.io.data.labels import listed, softmax
from coe.members.code import fingerprint
from coe.members.devices.assignment import is_out_of_memory
from coe.members.devices.float16_on_cpu import evaluation_mode
from coe.members.engines.base import Inputs, Network, are_equal, tolerance
from coe.members.engines.target import Target
from coe.members.hub import checkpoint
from coe.members.hub.chat_template import Chat, MissingVariable, render_chat
from coe.members.hub.classes import ClassMap, class_words
from coe.members.hub.label_likelihood import ReplyNetwork
from coe.members.hub.label_tokens import LabelTokens, UnusableWord
from coe.members.hub.label_tree import NO_CLASS, LabelTree, Tokens
from coe.members.hub.prompts import PromptEncoder
from coe.members.hub.replies import MOST, PROBES, Form, ReplySample, common_forms, find_mention
from coe.members.hub.shared_prefix import SharedPrefix, UnsupportedModel
from coe.members.hub.source import CONFIG, Source, in_a_line
from coe.members.hub.tasks import WEIGHTLESS
from coe.members.hub.texts import Texts
from coe.members.hub.tokenizing import TokenRow
from coe.members.hub.weightless import has_no_weights
from coe.members.interface import BatchReply
from coe.types import FloatArray, IntArray, Pool, Probabilities
from coe.types.pool import ITEM_PLACEHOLDER

log = logging.getLogger("coe.member")

DEFAULT_MAX_TOKENS = 4096
"""Without `max_length`, one text of a model's whole context could exhaust a GPU."""
COMPARED_CLASSES = 3
"""The comparison takes a whole pass for each class, so it covers only the most probable ones."""
START_TOKENS = 40
"""The tokens that a generated reply may have before the class's word."""
MAX_LOGIT_ROWS = 2048
"""The nodes of all prompts in one pass. Each has a logit for the whole vocabulary."""
MANY_TOKENS = 64
"""So many avoidable tokens for each text are worth a warning."""
MAX_GENERATING_TOKENS = 1024
"""The tokens of the prompts that generate together. A replica has no memory reserved for more."""

_learned: dict[tuple[object, ...], LabelTree] = {}
"""The replies of the models that this process has loaded. A check loads a model several times."""


class LanguageModel(Texts):
    """A decoder or an encoder-decoder. Its answer is the class that it would write, and its scores sum to 1."""

    reference = "its unbatched loss"
    cpu_call_tokens = 32

    def __init__(self, source: Source, pool: Pool, target: Target) -> None:
        super().__init__(source, pool, target)
        if not self._tokenizer.is_fast:
            raise source.invalid("needs a fast tokenizer for its prompt", remedy="save it with a tokenizer.json")

        options = source.options
        self._is_chat = bool(self._tokenizer.chat_template) if options.chat is None else options.chat
        self.chat = self._render_prompt()

        # A log without scores makes the service return none, so nothing depends on the other classes' likelihoods.
        is_greedy = options.decoding == "greedy" or (options.decoding is None and source.member.logged == "answers")
        context = "" if self.config.is_encoder_decoder else self.chat.prompt
        self.labels = LabelTokens(
            self._tokenizer, context, self._is_chat, self._words, options.reply_start, self._end_tokens(), is_greedy
        )
        try:
            self.tree = self.labels.tree()
        except UnusableWord as error:
            rule = "needs a word for each class that its tokenizer knows and can distinguish"
            raise source.invalid(rule, repr(str(error)), "choose another one in `classes`") from None

        self._written_tokens = self.tree.max_tokens
        self._model_limit = self._stated_limit()
        self._n_shared = 0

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

        self.kind = _auto_class(self.config)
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

    # --- The prompt ---------------------------------------------------------------------------------------------------

    def _render_prompt(self) -> Chat:
        source = self.source
        options = source.options
        prompt = str(options.prompt).replace("{classes}", ", ".join(map(str.strip, self._words)))

        if self._is_chat:
            try:
                chat = render_chat(self._tokenizer, prompt, options.system, options.chat_template_kwargs)
            except MissingVariable as error:
                remedy = f"add `chat_template_kwargs: {{{error}: YOUR TEXT}}` to its entry"
                raise source.invalid("has a chat template that needs a variable", str(error), remedy) from None
        elif options.system:
            raise source.invalid("has `system`, but uses no chat template", remedy="move that text into `prompt`")
        elif options.chat_template_kwargs:
            raise source.invalid("has `chat_template_kwargs`, but uses no chat template", remedy="remove that key")
        else:
            chat = Chat(prompt.rstrip(" "))  # the space belongs to the label's first token

        if (count := chat.prompt.count(ITEM_PLACEHOLDER)) != 1:
            remedy = "if the chat template drops it, write the whole prompt and add `chat: false`"
            raise source.invalid(f"must have {ITEM_PLACEHOLDER} once in its prompt", f"{count} times", remedy)
        return chat

    def _end_tokens(self) -> frozenset[int]:
        """Return the tokens that end a reply, according to the tokenizer, the model's settings and the template."""
        source = self.source.base or self.source
        stated = [source.settings(name).get("eos_token_id") for name in (CONFIG, "generation_config.json")]
        of_template = self._tokenizer(self.chat.reply_end.lstrip(), add_special_tokens=False)["input_ids"][:1]

        ends = [self._tokenizer.eos_token_id, *of_template]
        for tokens in stated:
            ends += tokens if isinstance(tokens, list) else [tokens]
        return frozenset(token for token in ends if token is not None and 0 <= token < len(self._tokenizer))

    def _new_encoder(self, max_tokens: int) -> Any:
        # A start that was learned shortens no text, unless the model has no room for it.
        if not self.config.is_encoder_decoder:
            max_tokens = min(max_tokens - self._written_tokens, self._model_limit - self.tree.max_tokens)

        template = self.chat.prompt
        starts_itself = self._is_chat or template.startswith(self._tokenizer.bos_token or "\0")
        encoder = PromptEncoder(self._tokenizer, template, max_tokens, adds_special_tokens=not starts_itself)
        if encoder.room < 1:
            rule = f"has a prompt that leaves no room for a text within {max_tokens} tokens"
            raise self.source.invalid(rule, remedy="shorten `prompt`, or raise `max_length`")
        return encoder

    def _limited(self, model_limit: int) -> int:
        return min(model_limit, self.source.options.max_length or DEFAULT_MAX_TOKENS)

    def _prefix_tokens(self) -> Sequence[int]:
        encoder: Any = self._encoder
        return () if self.config.is_encoder_decoder else encoder.prefix  # an encoder attends in both directions

    def token_counts(self, texts: Sequence[Any]) -> IntArray:
        """Return the tokens of each text with the part of the prompt that depends on it."""
        lengths = np.array([len(row["input_ids"]) for row in self._rows(texts)], dtype=np.int64)
        return np.maximum(1, lengths - len(self._prefix_tokens()))

    # --- Loading ------------------------------------------------------------------------------------------------------

    def _as_network(self, model: Any) -> Network:
        return ReplyNetwork(model, self.tree)

    def _prepare(self, network: Any) -> None:
        network.tree = self.tree
        if network.prefix is not None or self.config.is_encoder_decoder:
            return
        if network is not self._loaded_network and not self.shares_prefix:
            return  # a copy for counting must run as the loaded model does

        with self._evaluating():
            try:
                network.prefix = self._verified_prefix(network)
            except Exception as error:  # a model's own code can fail in any way with another attention
                if is_out_of_memory(error):
                    raise
                log.info("%s computes its whole prompt for every text: %s", self.source.member.name, in_a_line(error))

    def _verified_prefix(self, network: ReplyNetwork) -> SharedPrefix:
        """Return the computed instructions, if two passes after them give the logits of the library's own attention."""
        tokens = self._prefix_tokens()
        if has_no_weights(network):
            return SharedPrefix(network.model, tokens, self.token_limit)

        rows = self._rows(self.made_up()[1:])
        first, second, *_ = rows[0]["input_ids"][::-1]
        passes: list[list[Tokens]] = [[(), (first,), (second,)], [(first, second), (first, first)]]

        def logits(rows: Sequence[TokenRow]) -> NDArray[np.float32]:
            reader = network.reader(self._tensors(rows, network), keeps=True)
            outputs = [reader.read(range(len(rows)), [nodes] * len(rows)) for nodes in passes]
            return np.asarray(torch.cat(outputs, dim=1).float().cpu().numpy())

        expected = logits(rows[-1:])
        prefix = network.prefix = SharedPrefix(network.model, tokens, self.token_limit)
        try:
            if not are_equal(logits(rows)[-1:], expected, 3 * tolerance(network.model.dtype)):
                raise UnsupportedModel("its outputs change with a shared prefix")
        except BaseException:
            prefix.detach()
            network.prefix = None
            raise
        return prefix

    def notes(self) -> Iterator[str]:
        """Yield a sentence for each avoidable cost of the loaded model's prompt."""
        name = self.source.member.name
        n_constant = len(self._rows([""])[0]["input_ids"]) - self._n_shared
        if n_constant > MANY_TOKENS and self.shares_prefix:
            yield (
                f"{name} computes {n_constant} tokens of its prompt again for every text, because they follow "
                f"{ITEM_PLACEHOLDER}. Instructions before it are computed once."
            )
        elif n_constant > MANY_TOKENS and not self.config.is_encoder_decoder:
            yield (
                f"{name} computes {n_constant} tokens of its prompt again for every text, because the torch runner "
                "cannot share them in this architecture. An engine with prefix caching, such as vLLM, costs less."
            )

    def _fit(self, model: Any) -> None:
        self._model_limit = checkpoint.most_tokens(self.config, self._tokenizer, model)
        self._n_shared = 0 if self._replying.prefix is None else len(self._replying.prefix.tokens)

        # Likelihoods change smoothly with rounding errors, and greedy choices do not.
        with self._scoring(self.tree.only(range(COMPARED_CLASSES))):
            super()._fit(model)

        if self.engine.name != WEIGHTLESS and self.source.options.decoding != "likelihood":
            key = (fingerprint(self.source.member, self.source.base_dir), self.pool.classes, self.target)
            if key not in _learned:
                _learned[key] = self.learn_replies(self.labels)
            self.tree = self._replying.tree = _learned[key]
            self._loaded_encoder = self._new_encoder(self._longest)

    def _comparable(self, outputs: NDArray[np.float32]) -> NDArray[np.float32]:
        return outputs[:, : min(COMPARED_CLASSES, len(self._words))]

    @property
    def _replying(self) -> ReplyNetwork:
        assert isinstance(self._loaded_network, ReplyNetwork)
        return self._loaded_network

    @property
    def shares_prefix(self) -> bool:
        """Whether the loaded model computes the instructions before the text only once."""
        return self._replying.prefix is not None

    # --- The model's own replies --------------------------------------------------------------------------------------

    def learn_replies(self, labels: LabelTokens) -> LabelTree:
        """Return the replies to score. If the words as written are improbable, add the forms that the model writes."""
        tree = labels.tree()
        rows = self._rows(PROBES)
        as_written = self._coverage(rows, tree).mean()
        is_covered = as_written >= MOST
        if is_covered and not tree.needs_ends:
            return tree

        replies = self._generate(rows, labels)
        mentions = [find_mention(labels.decode(reply), labels.words) for reply in replies]
        ends = {
            labels.token_after(reply, mention)
            for reply, mention in zip(replies, mentions, strict=True)
            if mention is not None and mention.is_formatted
        }

        of_template = [Form(self.chat.reply_start)] if self.chat.reply_start and not labels.start else []
        forms = [] if is_covered else common_forms(mentions) or of_template
        more_ends = [end for end in ends if end is not None]
        learned = labels.tree(forms, more_ends)
        if not forms:
            return learned

        # A base model may write a form by chance, which adds little probability.
        least_coverage = min(MOST, 2 * as_written)
        is_real = self.has_room(learned, PROBES) and self._coverage(rows, learned).mean() >= least_coverage
        return learned if is_real else labels.tree((), more_ends)

    def has_room(self, tree: LabelTree, items: Sequence[Any]) -> bool:
        """Return whether the model's context holds the prompt for each of these texts with any reply of a tree."""
        longest = max(len(row["input_ids"]) for row in self._rows(items))
        return self.config.is_encoder_decoder or longest + tree.max_tokens <= self._model_limit

    def sample_replies(self, items: Sequence[Any]) -> ReplySample:
        """Let the library generate replies to some texts, and return them with our outputs."""
        replies = self._generate(self._rows(items), self.labels)
        texts = list(map(self.labels.decode, replies))
        mentions = [find_mention(text, self._words) for text in texts]

        probs, answers, coverage = self.score_replies(items, self.tree)
        scored = {reply[len(self.tree.given) :] for reply in self.tree.replies}
        is_scored = [any(reply[:length] in scored for length in range(1, len(reply) + 1)) for reply in replies]
        return ReplySample(texts, mentions, probs, answers, np.maximum(coverage, is_scored))

    def score_replies(self, items: Sequence[Any], tree: LabelTree) -> tuple[Probabilities, IntArray, FloatArray]:
        """Return the scores and the answers that a tree gives, and the total probability of its replies."""
        with self._scoring(tree):
            reply = self.classify_preprocessed(self.encode(items))

        assert reply.answers is not None
        return reply.probs, reply.answers, self._coverage(self._rows(items), tree)

    def _coverage(self, rows: Sequence[TokenRow], tree: LabelTree) -> FloatArray:
        """Return the probability that a reply is one of a tree's. For a greedy tree this is a lower bound."""
        with self._scoring(self._in_full(rows, tree)):
            return np.asarray(np.exp(self._all_outputs(rows).values[:, :-1]).sum(axis=1), dtype=np.float64)

    def _in_full(self, rows: Sequence[TokenRow], tree: LabelTree) -> LabelTree:
        """Return a tree that gives likelihoods. Of a greedy one, it has only the classes that lead on these rows."""
        if not tree.is_greedy:
            return tree

        with self._scoring(tree):
            outputs = self._all_outputs(rows).values
        leading: Collection[int] = {*outputs[:, -1].astype(int), *np.argsort(-outputs[:, :-1])[:, :2].ravel()}
        return tree.only(leading)

    def _generate(self, rows: Sequence[TokenRow], labels: LabelTokens) -> list[Tokens]:
        longest = max(len(row["input_ids"]) for row in rows)
        room = checkpoint.NO_LIMIT if self.config.is_encoder_decoder else self._model_limit - longest
        max_tokens = max(1, min(START_TOKENS + self._written_tokens, room - len(labels.given)))
        step = max(1, MAX_GENERATING_TOKENS // longest) if self._may_pad else 1

        replies = []
        with self._evaluating():
            for start in range(0, len(rows), step):
                inputs = self._tensors(rows[start : start + step], self._replying)
                replies += self._replying.generate(inputs, labels.given, labels.ends, max_tokens)
        return replies

    # --- Running ------------------------------------------------------------------------------------------------------

    @contextmanager
    def _evaluating(self) -> Iterator[None]:
        with torch.no_grad(), evaluation_mode(self.device, self.dtype, "torch")():
            yield

    @contextmanager
    def _scoring(self, tree: LabelTree) -> Iterator[None]:
        served = self.tree
        self.tree = self._replying.tree = tree
        try:
            yield
        finally:
            self.tree = self._replying.tree = served

    def _computed_tokens(self, row: TokenRow) -> int:
        return max(1, len(row["input_ids"]) - self._n_shared) + self.tree.first_tokens

    @property
    def _max_pass_rows(self) -> int:
        return max(1, MAX_LOGIT_ROWS // (1 + self.tree.first_tokens))

    def _padded(self, rows: Sequence[TokenRow], width: int | None = None) -> Inputs:
        inputs = super()._padded(rows, width)
        if self.config.is_encoder_decoder:
            return inputs

        # A decoder continues from the last column.
        shifts = [-len(row["input_ids"]) for row in rows]
        return {name: np.stack(list(map(np.roll, array, shifts, strict=True))) for name, array in inputs.items()}

    def _tensors(self, rows: Sequence[TokenRow], network: ReplyNetwork) -> dict[str, Any]:
        return {name: torch.from_numpy(array).to(network.model.device) for name, array in self._padded(rows).items()}

    def _known_obstacle(self) -> str:
        return "it chooses among its replies on the host"

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        return softmax(outputs[:, :-1])

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Return the scores, and the class that the model writes. If it writes none, that is the most probable one."""
        outputs = self._all_outputs([row for (row,) in inputs])
        probs = self._probabilities(outputs.values)
        written = np.nan_to_num(outputs.values[:, -1], nan=NO_CLASS).astype(np.int64)
        answers = np.where(written == NO_CLASS, probs.argmax(axis=1), written)
        return BatchReply(probs, answers=answers, overflowed=outputs.overflowed)

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Compare the likelihoods of whole replies, which is what the library's loss gives."""
        with self._scoring(self._in_full(self._rows(items), self.tree)):
            return super().compare(items)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        """Return the scores with those of the most probable classes recomputed. This loads no second model."""
        probs = self.scores(items)
        classes = np.unique(list(self.tree.replies.values()))

        def likelihood(row: TokenRow, class_index: int) -> float:
            replies = (reply for reply, index in self.tree.replies.items() if index == class_index)
            return float(logsumexp([self._replying.unbatched_likelihood(row["input_ids"], one) for one in replies]))

        with self._evaluating():
            for row, row_probs in zip(self._rows(items), probs, strict=True):
                top = classes[np.argsort(-row_probs[classes])[:COMPARED_CLASSES]]
                likelihoods = [likelihood(row, index) for index in top]
                row_probs[top] = row_probs[top].sum() * softmax(np.array([likelihoods]))[0]
        return probs


def _auto_class(config: Any) -> str:
    """Return the end of the name of the `AutoModelFor…` class. Some models that also read images are no `CausalLM`."""
    if config.is_encoder_decoder:
        return "Seq2SeqLM"

    reads_images = config.model_type in modeling_auto.MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES
    is_causal = config.model_type in modeling_auto.MODEL_FOR_CAUSAL_LM_MAPPING_NAMES
    return "ImageTextToText" if reads_images and not is_causal else "CausalLM"
