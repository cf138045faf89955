"""A sentence encoder with a head of scikit-learn, which was trained on `SentenceTransformer.encode`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
import transformers
from numpy.typing import NDArray

from coe.errors import Unavailable
from coe.io.data.labels import spelled
from coe.members.engines.base import Network
from coe.members.hub import checkpoint
from coe.members.hub.classes import ClassMap
from coe.members.hub.texts import Texts
from coe.members.hub.tokenizer_file import with_stated_tokens
from coe.members.runners.sklearn_runner import SklearnRunner, read_estimator
from coe.types import Member, Pool, Probabilities

try:
    from sentence_transformers import SentenceTransformer
except ImportError as error:
    raise Unavailable(f"embeddings need sentence-transformers ({error}): pip install sentence-transformers") from error


class Embeddings(Texts):
    """An encoder with the pooling, further layers, prompt and limit of tokens that its folder names, and the head behind it."""

    reference = "SentenceTransformer.encode with its head"
    is_built_from_config = False

    def _inspect(self) -> None:
        source = self.source
        if source.graph is not None or source.base is not None:
            rule = f"{source.name} must be a complete encoder in safetensors format"
            raise source.invalid(
                rule, source.graph or "an adapter", "use the original model, or merge the adapter and save the result"
            )
        for module in source.settings("modules.json"):
            if not module["type"].startswith("sentence_transformers."):
                rule = f"{source.name} contains custom code, which is never run"
                raise source.invalid(rule, module["type"], "call it from a custom function")
            if module["path"] and [path.suffix for path in (source.folder / module["path"]).glob("*model.*")] == [
                ".bin"
            ]:
                raise source.invalid(f"{source.name} contains a pickle", module["path"], "save the encoder again")
        head = Member(
            name=source.member.name,
            runner="sklearn",
            weights=source.options.head,
            label_outputs=source.member.label_outputs,
        )
        estimator = read_estimator(head, source.base_dir)
        if not hasattr(estimator, "classes_") or not hasattr(estimator, "n_features_in_"):
            raise source.invalid(
                f"{head.weights} must contain a classifier fitted on embeddings", type(estimator).__name__
            )
        self._dimension = int(estimator.n_features_in_)
        if self.pool.labels:
            labels = self.pool.classes
            self.classes = ClassMap(np.arange(len(labels)), labels, is_confirmed=True)
        else:
            labels = tuple(map(spelled, estimator.classes_))
            self.classes = ClassMap.of(labels, self.pool, source.where, source.options.classes)

        head_pool = Pool.model_construct(classes=labels, input_shape=(self._dimension,), members=(head,))
        self._head = SklearnRunner(head, head_pool, source.base_dir)

    def _stated_limit(self) -> int:
        own: int | None = self.source.settings("sentence_bert_config.json").get("max_seq_length")
        return super()._stated_limit() if self.source.options.max_length or not own else own

    def _sentence_transformer(self, dtype: Any) -> Any:
        asked = {"dtype": dtype, "use_safetensors": True}
        encoder = SentenceTransformer(str(self.source.folder), device="cpu", model_kwargs=asked, **checkpoint.LOCAL)
        if self.source.options.tokenizer == "file":
            with_stated_tokens(encoder.tokenizer, self.source, self.source.folder)
        return encoder.eval()

    def _network(self, device: str = "cpu") -> Network:
        source = self.source
        source.fetch_weights()
        encoder = self._sentence_transformer(self.dtype).to(device)
        inner = next(module for module in encoder.modules() if isinstance(module, transformers.PreTrainedModel))
        _, lacking, unused = checkpoint.read_weights(source, type(inner), inner.config, self.dtype)
        needed = [text for name, text in lacking.items() if not name.startswith("pooler.")]
        checkpoint.refuse_lacking(source, inner, needed, unused, "save it again: encoder.save(folder)")
        self._head.load()
        self._tokenizer = encoder.tokenizer
        self._tokenizer.model_max_length = source.options.max_length or encoder.max_seq_length
        own = encoder.prompts.get(encoder.default_prompt_name, "")
        self._prompt = own if source.options.prompt is None else source.options.prompt
        return Network(encoder, lambda encoder, inputs: encoder(dict(inputs))["sentence_embedding"])

    def _probabilities(self, outputs: NDArray[np.float32]) -> Probabilities:
        if outputs.shape[1] != self._dimension:
            rule = f"{self.source.options.head} takes embeddings of dimension {self._dimension}"
            raise self.source.invalid(
                rule, f"{outputs.shape[1]} from {self.source.name}", "use the encoder that it was trained on"
            )
        if self.source.options.normalize:
            outputs = outputs / np.linalg.norm(outputs, axis=1, keepdims=True)
        return self._head.predict(outputs)

    def expected(self, items: Sequence[Any]) -> Probabilities:
        encoder, options = self._sentence_transformer(torch.float32), self.source.options
        encoder.max_seq_length = self._longest
        asked = {"prompt": options.prompt, "normalize_embeddings": options.normalize}
        return self._head.predict(encoder.encode(list(items), batch_size=1, show_progress_bar=False, **asked))
