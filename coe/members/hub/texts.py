"""The tasks for texts: classification, and zero-shot classification by entailment."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from itertools import chain
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.errors import Remedy
from coe.io.data.labels import listed, softmax
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.devices.assignment import is_out_of_memory
from coe.members.engines.base import Engine, Inputs, Network, Outputs, are_equal, tolerance
from coe.members.engines.cuda_graphs import CudaGraphs
from coe.members.engines.exported import HostEngine
from coe.members.engines.host_inputs import HostInputs
from coe.members.engines.in_torch import TorchEngine, in_torch
from coe.members.engines.packed import PACKED, PackedEngine
from coe.members.engines.target import Target
from coe.members.hub import checkpoint
from coe.members.hub.classes import ClassMap, class_words
from coe.members.hub.lengths import bucket_groups, groups, packed_groups, padded_passes, typical_lengths
from coe.members.hub.packed_encoder import PackedEncoder, is_packable, packed_classifier
from coe.members.hub.packed_passes import CannotPack, capture_graphs, describe_passes, verified_engine
from coe.members.hub.source import Source
from coe.members.hub.tasks import Task
from coe.members.hub.tokenizing import MAX_WINDOWS, Sequences, TextCapacity, TextEncoder, TokenRow
from coe.members.interface import BatchReply
from coe.members.label_scores import sigmoid_scores
from coe.members.preprocessing import Step
from coe.types import IntArray, Pool, Probabilities
from coe.types.shapes import Buckets, GraphUse, PassCosts, Shape
from coe.types.variants import PACKING_BY_DEFAULT

log = logging.getLogger("coe.member")

CPU_CALL_TOKENS = 8
"""The fixed cost of a pass on a CPU, in tokens; measured with DistilBERT."""
GPU_CALL_TOKENS = 512
"""The same on a GPU, for a float32 network of `BERT_WIDTH`: about the tokens that it computes during the launches."""
REPLAY_SHARE = 0.25
"""The fixed cost of a CUDA graph's replay as a share of that, until a GPU has measured both."""
BERT_WIDTH = 768
MAX_TOKENS = {"cpu": 1024, "cuda": 32_768}
WARM_UP_TOKENS = 512
"""The longest text of a warm-up, unless `max_length` is set. A whole context may not fit, and may never be needed."""
SENTENCE = "the film was not very good and my card has still not come after a week of waiting"
LONG_TEXT = " ".join([SENTENCE] * 16)
_USE_REJECT = "write `long_texts: reject`"


class Texts(Task):
    """A classifier of texts or pairs of texts: an encoder, or a decoder with a head."""

    kind = "SequenceClassification"
    cpu_call_tokens = CPU_CALL_TOKENS
    _prompt = ""
    _hypotheses: Sequence[str] = ()

    def __init__(self, source: Source, pool: Pool, target: Target) -> None:
        super().__init__(source, pool, target)
        self._tokenizer = checkpoint.read_tokenizer(source, self.config)
        inner = self.config.get_text_config()
        if source.base is not None and getattr(inner, "pad_token_id", None) is None:
            inner.pad_token_id = self._tokenizer.pad_token_id  # as its training must have set it
        self._pad_id: int | None = getattr(inner, "pad_token_id", None)
        self._longest = checkpoint.NO_LIMIT
        self._may_pad = self._may_group = True
        self._max_pass_tokens = dict(MAX_TOKENS)
        self._loaded_encoder: TextEncoder | None = None
        self._packing_failure = ""

        self._uses_windows = source.options.long_texts == "windows"
        if self._uses_windows:
            self._check_windows()

    def _check_windows(self) -> None:
        if self.pool.is_record:
            raise self.source.invalid("reads pairs of texts, which cannot be scored in windows", remedy=_USE_REJECT)
        if not self.pool.labels and self.thresholded_outputs is None:
            rule = "must know which class to look for in the windows of a long text"
            example = ModelKeys(threshold={self.pool.classes[-1]: 0.5})
            raise self.source.invalid(rule, remedy=Remedy("name it in its entry, as in ", example))

    # --- Lengths ------------------------------------------------------------------------------------------------------

    @property
    def token_limit(self) -> int:
        """The length of the longest sequence. Before `load`, it is the one that the model's files state."""
        if self._loaded_encoder is not None:
            return self._longest

        return self._limited(self._stated_limit())

    def _limited(self, model_limit: int) -> int:
        return min(model_limit, self.source.options.max_length or model_limit)

    def _stated_limit(self) -> int:
        return checkpoint.most_tokens(self.config, self._tokenizer, None)

    @property
    def _encoder(self) -> TextEncoder:
        return self._loaded_encoder or self._stated_encoder

    @cached_property
    def _stated_encoder(self) -> TextEncoder:
        return self._new_encoder(self.token_limit)

    def _new_encoder(self, max_tokens: int) -> TextEncoder:
        encoder = TextEncoder(
            self._tokenizer, max_tokens, self._prompt, self._hypotheses, uses_windows=self._uses_windows
        )

        choice = self.source.options.long_texts
        if choice != "truncate" and not encoder.is_fast:
            rule = f"`long_texts: {choice}` needs a tokenizer that the library `tokenizers` can run alone"
            raise self.source.invalid(rule, type(self._tokenizer).__name__, "write `long_texts: truncate`")
        if self._uses_windows and self._prompt:
            raise self.source.invalid("has a prompt, so it cannot be scored in windows", self._prompt, _USE_REJECT)
        return encoder

    def capacity(self) -> TextCapacity:
        """Return the longest text that the model reads in full."""
        return self._encoder.capacity(has_pairs=self.pool.is_record)

    def count_long(self, items: Sequence[Any]) -> int:
        """Return the number of items that exceed `token_limit`."""
        return sum(sequences.is_truncated or self._count_windows(sequences) > 1 for sequences in self.encode(items))

    def token_counts(self, texts: Sequence[Any]) -> IntArray:
        """Return the tokens of each text, up to `token_limit` or in all its windows. This needs no weights."""
        if self._uses_windows:
            windows = (sequences[:: len(self._hypotheses) or 1] for sequences in self.encode(texts))
            return np.array([sum(len(row["input_ids"]) for row in rows) for rows in windows], dtype=np.int64)

        token_ids = self._tokenizer(list(texts), truncation=True, max_length=self.token_limit)["input_ids"]
        return np.array([len(ids) for ids in token_ids], dtype=np.int64)

    def _count_windows(self, sequences: Sequence[TokenRow]) -> int:
        return len(sequences) // (len(self._hypotheses) or 1)

    # --- Scores -------------------------------------------------------------------------------------------------------

    def made_up(self) -> list[Any]:
        """Return three texts of different lengths."""
        words = SENTENCE.split()
        return [" ".join(words[start:end]) for start, end in ((0, 18), (0, 6), (7, 9))]

    @cached_property
    def steps(self) -> tuple[Step, ...]:
        """The loaded model's tokenization, from items to the input of `classify_preprocessed`."""
        return self._encoder.steps(has_pairs=self.pool.is_record)

    def encode(self, items: Sequence[Any]) -> list[Sequences]:
        """Return the result of `steps` for some items."""
        return self._encoder.encode(items)

    def classify_preprocessed(self, inputs: Sequence[Sequence[TokenRow]]) -> BatchReply:
        """Return the reply to each item's tokenized sequences."""
        outputs = self._all_outputs([row for sequences in inputs for row in sequences])
        scores = self._probabilities(outputs.values)
        if len(scores) != len(inputs):
            n_windows = [self._count_windows(sequences) for sequences in inputs]
            scores = np.stack([self._highest(windows) for windows in np.split(scores, np.cumsum(n_windows)[:-1])])

        if not outputs.overflowed:
            return BatchReply(scores)

        item_of_row = np.repeat(np.arange(len(inputs)), list(map(len, inputs)))
        return BatchReply(scores, overflowed=np.unique(item_of_row[list(outputs.overflowed)]).tolist())

    def _highest(self, windows: Probabilities) -> Probabilities:
        """Return each label's highest score, or the window in which the class with a threshold is most probable."""
        if self.pool.labels:
            return np.asarray(windows.max(axis=0))
        return np.asarray(windows[windows[:, self.thresholded_outputs].sum(axis=1).argmax()])

    def compare(self, items: Sequence[Any]) -> tuple[Probabilities, Probabilities]:
        """Compare with the pipeline, which has no windows. A synthetic text stands in for one that needs them."""
        if self._uses_windows:
            fits = [self._count_windows(sequences) == 1 for sequences in self.encode(items)]
            items = [item if is_short else self.made_up()[-1] for item, is_short in zip(items, fits, strict=True)]
        return super().compare(items)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        """Return the probabilities of the pipeline, or of a graph for one sequence at a time."""
        if self.source.graph is not None:
            rows = [row for sequences in self._encoder.encode_with_library(items) for row in sequences]
            return self._probabilities(self._outputs(rows, list(np.arange(len(rows))[:, None])).values)

        tokenizer = checkpoint.read_tokenizer(self.source, self.config)
        tokenizer.model_max_length = self._longest
        return self._of_pipeline(items, tokenizer)

    def gpu_passes(self, items: Sequence[Any], batch_sizes: Sequence[int]) -> Mapping[int, tuple[float, ...]]:
        """Return the passes in which a GPU would run typical batches of these texts, with their padding."""
        lengths = self._sequence_lengths(items)
        return {size: padded_passes(lengths, size, partial(self._eager_groups, device="cuda")) for size in batch_sizes}

    def _sequence_lengths(self, items: Sequence[Any]) -> IntArray:
        """Return the computed tokens of each sequence of each item, of shape (items, sequences); 0 for none."""
        encoded = self.encode(items)
        lengths = np.zeros((len(encoded), max(map(len, encoded))), dtype=np.int64)
        for item_lengths, sequences in zip(lengths, encoded, strict=True):
            item_lengths[: len(sequences)] = [self.engine.width or self._computed_tokens(row) for row in sequences]
        return lengths

    @contextmanager
    def without_network(self) -> Iterator[None]:
        """Return a context in which texts are grouped as on a GPU, and the network repeats one earlier output."""
        engine, device = self.engine, self.device
        output = engine.run(self._padded(self._rows(self.made_up())[:1]))

        packed = self._packed_engine() if self._packs_on_gpu else None
        buckets = Buckets.for_packed_texts()

        def repeat_output(inputs: Inputs) -> NDArray[np.float32]:
            if packed is not None:
                packed.joined(inputs, buckets)
            return output.repeat(len(inputs["input_ids"]), 0)

        self.engine = HostEngine("torch" if packed is None else PACKED, repeat_output, engine.width)
        self.device = "cuda"
        try:
            yield
        finally:
            self.engine, self.device = engine, device

    # --- Loading ------------------------------------------------------------------------------------------------------

    def _as_network(self, model: Any) -> Network:
        is_decoder_without_padding = self._pad_id is None and hasattr(model, "score")
        return Network(model, _score_last_token) if is_decoder_without_padding else super()._as_network(model)

    def _fit(self, model: Any) -> None:
        """Texts are padded, or run together at all, only if that leaves their outputs the same.

        It does not for FNet, or for a graph that is quantized by each batch's range.
        """
        most = self.engine.width or checkpoint.most_tokens(self.config, self._tokenizer, model)
        self._longest = self._limited(most)
        self._loaded_encoder = self._new_encoder(self._longest)

        first, *_, last = self._rows(self.made_up()[1:])
        shortest = min(len(first["input_ids"]), len(last["input_ids"]))
        equally_long = [{name: values[-shortest:] for name, values in row.items()} for row in (first, last)]
        self._may_pad = self._is_same_together([first, last])
        self._may_group = self._may_pad or self._is_same_together(equally_long)

    def _is_same_together(self, rows: Sequence[TokenRow]) -> bool:
        alone = self._comparable(np.concatenate([self.engine.run(self._padded([row])) for row in rows]))
        with suppress(Exception):  # such as that of a graph for one text
            together = self._comparable(self.engine.run(self._padded(rows)))
            return are_equal(together, alone, tolerance(self.dtype))
        return False

    def _comparable(self, outputs: NDArray[np.float32]) -> NDArray[np.float32]:
        """Return the outputs that rounding changes only slightly."""
        return outputs

    def _probes(self) -> list[Inputs]:
        few = self._rows(self.made_up())
        long = self._rows([LONG_TEXT])
        return [self._padded([few[0], few[1], few[-1]]), self._padded(few[:1]), self._padded(long[:1])]

    def _rows(self, items: Sequence[Any]) -> list[TokenRow]:
        return [row for sequences in self._encoder.encode(items) for row in sequences]

    # --- Packing ------------------------------------------------------------------------------------------------------

    def _choose_engine(self, network: Network, packed: Callable[[], Engine] | None = None) -> Engine:
        if self.device == "cuda" and self._packs_on_gpu:
            try:
                return self._verified_packed_engine()
            except CannotPack as reason:
                self._packing_failure = str(reason)
        return super()._choose_engine(network, self._packed_engine if self._is_packable else packed)

    @property
    def _is_packable(self) -> bool:
        network = self._loaded_network
        return network is not None and is_packable(network.model) and "attention_mask" in self._rows([SENTENCE])[0]

    @property
    def _packs_on_gpu(self) -> bool:
        """Whether a GPU joins the texts. Only CUDA's kernel is known to take tiles."""
        is_default = self.wanted_engine == "fastest" and PACKING_BY_DEFAULT and self.source.member.may_use_cuda_graphs
        is_wanted = is_default or self.source.options.engine == "cuda_graphs"
        return is_wanted and self.target.variant.engine == "torch" and not torch.version.hip and self._is_packable

    def _packed_network(self, model: Any) -> PackedEncoder:
        return packed_classifier(model)

    def _packed_engine(self) -> PackedEngine:
        assert self._loaded_network is not None
        return PackedEngine(self._packed_network(self._loaded_network.model), in_torch(self._loaded_network))

    def _verified_packed_engine(self) -> PackedEngine:
        return verified_engine(self._packed_engine, self._padded(self._rows([*self.made_up(), LONG_TEXT])))

    # --- CUDA graphs --------------------------------------------------------------------------------------------------

    @property
    def _graphs(self) -> CudaGraphs | None:
        return self.engine.graphs if isinstance(self.engine, TorchEngine) else None

    def optimize(self, batch_size: int) -> str:
        """Capture the graphs for batches up to a size. See `Runner.optimize`."""
        if self._packing_failure:
            return self._packing_failure
        if isinstance(self.engine, PackedEngine):
            return capture_graphs(self.engine, Shape(self._max_rows(batch_size), self.token_limit), self._random_texts)
        return super().optimize(batch_size)

    def _known_obstacle(self) -> str:
        if self.config.is_encoder_decoder:
            return "it looks for the end of each text on the host"
        return "" if self._may_pad else "padding changes its outputs"

    def _buckets(self) -> Buckets:
        return Buckets.for_texts(self.token_limit)

    def _max_rows(self, batch_size: int) -> int:
        return batch_size * (len(self._hypotheses) or 1) * (MAX_WINDOWS if self._uses_windows else 1)

    def _example(self, shape: Shape, seed: int) -> HostInputs:
        """Return rows of random words. For an odd seed they have random lengths, and otherwise they fill the shape."""
        random = np.random.default_rng(seed)
        lengths = random.integers(1, shape.tokens, shape.rows) if seed % 2 else np.full(shape.rows, shape.tokens)
        return HostInputs.of(self._random_texts(lengths, seed, shape.tokens))

    def _random_texts(self, lengths: IntArray, seed: int, width: int | None = None) -> Inputs:
        sentence = self._rows([SENTENCE])[0]
        row = {name: np.resize(values, lengths.max()).tolist() for name, values in sentence.items()}

        words = np.random.default_rng(seed).choice(row["input_ids"], (len(lengths), lengths.max()))
        words[:, 0] = row["input_ids"][0]

        rows = [
            {name: values[:length] for name, values in row.items()} | {"input_ids": ids[:length]}
            for ids, length in zip(words.tolist(), lengths.tolist(), strict=True)
        ]
        return self._padded(rows, width)

    def _graph_passes(self, buckets: Buckets, items: Sequence[Any], batch_sizes: Sequence[int]) -> GraphUse:
        sample = self._sequence_lengths(items)
        if self._packs_on_gpu:
            try:
                engine = self._verified_packed_engine()
            except CannotPack as reason:
                return GraphUse(obstacle=str(reason))
            return describe_passes(engine, sample, batch_sizes, self._max_pass_tokens["cuda"], self._random_texts)

        costs = PassCosts(replay=REPLAY_SHARE * self._gpu_call_tokens, launches=buckets.max_size)

        def shapes(batch_size: int) -> tuple[Shape, ...]:
            lengths = typical_lengths(sample, batch_size)
            passes = bucket_groups(lengths, buckets, costs, self._max_pass_tokens["cuda"])
            return tuple(Shape(len(rows), int(lengths[rows].max())) for rows in passes)

        item_size = float(sample.sum() / len(sample))
        return GraphUse(buckets=buckets, item_size=item_size, passes={size: shapes(size) for size in batch_sizes})

    # --- Warm-up ------------------------------------------------------------------------------------------------------

    def warm_up(self, batch_size: int) -> None:
        """Run the passes with the most tokens, the most rows and the fewest tokens that such batches can have.

        TensorRT rebuilds its engine for any shape outside the range that it has seen, which must not delay a query.
        Explicit ranges would fail on a partitioned graph (https://github.com/microsoft/onnxruntime/pull/17007).
        """
        n_sequences = batch_size * (len(self._hypotheses) or 1)
        n_words = min(self.token_limit, self.source.options.max_length or WARM_UP_TOKENS)
        rows = [row for row in self._rows([" ", "a", "a " * n_words]) if row["input_ids"]]
        shortest, *_, longest = sorted(rows, key=lambda row: len(row["input_ids"]))

        self._run_largest_pass(longest, self._max_rows(batch_size))
        self._run_largest_pass(shortest, n_sequences)
        self.engine.run(self._padded([shortest]))

    def _run_largest_pass(self, row: TokenRow, max_rows: int) -> None:
        """Run as many copies of a row as a pass may have. If they do not fit, lower that limit for all later passes.

        A plan reserves memory for texts of the usual lengths, so a lack of it here must not stop the replica.
        """
        name = self.source.member.name
        length = self._computed_tokens(row)
        max_rows = min(max_rows, self._max_pass_rows or max_rows)
        n_rows = min(max_rows, max(1, self._max_pass_tokens[self.device] // length)) if self._may_group else 1

        while not self._fits([row] * n_rows):
            if n_rows == 1:
                log.warning(
                    "%s has no GPU memory for a text of %d tokens; raise its share in `placement`", name, length
                )
                return

            n_rows //= 2
            self._max_pass_tokens[self.device] = n_rows * length
            log.warning("%s limits its passes to %d tokens, for lack of GPU memory", name, n_rows * length)

    def _fits(self, rows: Sequence[TokenRow]) -> bool:
        try:
            self.engine.run(self._padded(rows))
        except Exception as error:  # each engine has its own type
            if not is_out_of_memory(error):
                raise
            return False
        return True

    # --- Running ------------------------------------------------------------------------------------------------------

    def _passes(self, rows: Sequence[TokenRow], device: str) -> list[IntArray]:
        """Return the positions of the rows in each pass through the network."""
        lengths = np.array([self._computed_tokens(row) for row in rows])
        if not self.config.is_encoder_decoder:
            return self._groups(lengths, device)

        # BART and T5 refuse a pass whose rows differ in their number of end tokens, as when a text contains "</s>".
        end_tokens = np.array([row["input_ids"].count(self.config.eos_token_id) for row in rows])
        alike = [np.flatnonzero(end_tokens == count) for count in np.unique(end_tokens)]
        return [positions[group] for positions in alike for group in self._groups(lengths[positions], device)]

    def _groups(self, lengths: IntArray, device: str) -> list[IntArray]:
        max_tokens = self._max_pass_tokens[device]
        if self.engine.name == PACKED:
            threads = self._threads if device == "cpu" else 1
            return packed_groups(lengths, min(max_tokens, -(-int(lengths.sum()) // threads)))
        if (graphs := self._graphs) is not None:
            return bucket_groups(lengths, graphs.buckets, graphs.costs, max_tokens)
        return self._eager_groups(lengths, device)

    def _eager_groups(self, lengths: IntArray, device: str) -> list[IntArray]:
        call_tokens = self.cpu_call_tokens if device == "cpu" else self._gpu_call_tokens
        max_tokens = self._max_pass_tokens[device] if self._may_group else 1
        passes = groups(lengths, call_tokens, max_tokens, may_pad=self._may_pad)

        if (max_rows := self._max_pass_rows) is None:
            return passes
        return [part for rows in passes for part in np.array_split(rows, -(-len(rows) // max_rows))]

    def _computed_tokens(self, row: TokenRow) -> int:
        """Return the tokens that a pass computes for a sequence."""
        return len(row["input_ids"])

    @property
    def _max_pass_rows(self) -> int | None:
        return None

    @cached_property
    def _gpu_call_tokens(self) -> float:
        """The fixed cost of a pass on a GPU. A token's work grows with the square of the width, and launches do not."""
        width: int = getattr(self.config.get_text_config(), "hidden_size", BERT_WIDTH)
        speedup = 1 if self.target.variant.precision == "float32" else 2
        return GPU_CALL_TOKENS * speedup * (BERT_WIDTH / width) ** 2

    def _all_outputs(self, rows: Sequence[TokenRow]) -> Outputs:
        return self._outputs(rows, self._passes(rows, self.device))

    def _outputs(self, rows: Sequence[TokenRow], passes: Sequence[IntArray]) -> Outputs:
        """Return the network's outputs in the order of the rows."""
        inputs = (self._padded([rows[position] for position in own.tolist()]) for own in passes)

        # Several long passes at once could exhaust the memory.
        is_long = self._threads > 1 and self._width(rows) > MAX_TOKENS["cpu"]
        outputs = self._run_passes(inputs, may_use_threads=not is_long)

        positions = np.concatenate(passes)
        return Outputs(outputs.values[np.argsort(positions)], sorted(positions[list(outputs.overflowed)].tolist()))

    def _width(self, rows: Sequence[TokenRow]) -> int:
        """Return the tokens to which a pass is padded."""
        longest = max(len(row["input_ids"]) for row in rows)
        if isinstance(self.engine, PackedEngine):
            return longest

        bucket = None if self._graphs is None else self._graphs.buckets.shape_for(len(rows), longest)
        return self.engine.width or (longest if bucket is None else bucket.tokens)

    def _padded(self, rows: Sequence[TokenRow], width: int | None = None) -> Inputs:
        """Return arrays (rows, tokens). They are padded on the right, because on the left positions would move."""
        lengths = np.array([len(row["input_ids"]) for row in rows])
        is_token = np.arange(width or self._width(rows)) < lengths[:, None]

        def column(name: str) -> IntArray:
            if name == "attention_mask":
                return is_token.astype(np.int64)

            array = np.full(is_token.shape, max(0, self._pad_id or 0) if name == "input_ids" else 0, dtype=np.int64)
            array[is_token] = np.fromiter(chain.from_iterable([row[name] for row in rows]), np.int64)
            return array

        inputs = {name: column(name) for name in rows[0]}
        checkpoint.check_token(self.source, self.config, self._tokenizer, int(inputs["input_ids"].max()))
        return inputs

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        if outputs.shape[1:] != (self.config.num_labels,):
            labels = self.config.num_labels
            rule = f"{self.source.name} must return one logit for each of the {labels} labels in its config"
            raise self.source.invalid(rule, f"the shape {outputs.shape}", "export it with --task text-classification")
        return self._from_logits(outputs)

    def _of_pipeline(self, texts: Sequence[Any], tokenizer: Any) -> Probabilities:
        items = [{"text": one[0], "text_pair": one[1]} if isinstance(one, tuple) else one for one in texts]
        return self._in_columns(self._pipeline("text-classification", tokenizer=tokenizer), items, truncation=True)


def _score_last_token(model: Any, inputs: dict[str, Any]) -> Any:
    """Apply a decoder's head to the last token by the mask. The library would look for a padding token instead."""
    logits = model.score(model.base_model(**inputs)[0])
    if "attention_mask" not in inputs:
        return logits[:, -1]

    last = inputs["attention_mask"].sum(dim=1) - 1
    return logits.gather(1, last[:, None, None].expand(-1, 1, logits.shape[2]))[:, 0]


class ZeroShot(Texts):
    """An entailment model, which is asked whether a text implies each class: one sequence for every class."""

    def _inspect(self) -> None:
        source, classes = self.source, self.pool.classes
        checkpoint.check_classifier(source, self.config, self.kind)
        entailing = [number for number, label in enumerate(self._labels) if label.lower().startswith("entail")]
        if not entailing:
            rule = f"{source.name} must have an 'entailment' label for zero-shot classification"
            raise source.invalid(rule, listed(self._labels), "use a model trained on NLI")
        if "{}" not in source.options.hypothesis:
            raise source.invalid(
                "option hypothesis must contain {} as a placeholder for the class", source.options.hypothesis
            )
        given = source.options.classes or {}
        said = class_words(given, classes)
        if said is None or any(text.isdecimal() for text in said):
            rule = f"needs a distinct description for each class of the data: {listed(classes)}"
            raise source.invalid(rule, str(given or ""), f"write `classes: {{{classes[0]}: a complaint, ...}}`")
        self._entailment = entailing[0]
        self._hypotheses = [source.options.hypothesis.replace("{}", text) for text in said]
        self.classes = ClassMap(np.arange(len(classes)), classes, is_confirmed=True)

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        if self.pool.labels:
            # As in the pipeline, each label's entailment competes with the first other output, or else with the last.
            logits = outputs[:, self._entailment] - outputs[:, -1 if self._entailment == 0 else 0]
            return sigmoid_scores(logits.reshape(-1, len(self._hypotheses)), self.source.member)
        return softmax(outputs[:, self._entailment].reshape(-1, len(self._hypotheses)))

    def _of_pipeline(self, texts: Sequence[str], tokenizer: Any) -> Probabilities:
        pipeline = self._pipeline("zero-shot-classification", tokenizer=tokenizer)
        pipeline.model.config.label2id = {label: number for number, label in enumerate(self._labels)}
        options = {"hypothesis_template": "{}", "multi_label": bool(self.pool.labels)}
        said = (pipeline(text, candidate_labels=self._hypotheses, **options) for text in texts)
        return np.array([[one["scores"][one["labels"].index(text)] for text in self._hypotheses] for one in said])
