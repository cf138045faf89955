"""The interface of runners, which turn a batch of items into probabilities over the pool's classes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from coe.cost.gpu_time import Work
from coe.errors import Unavailable
from coe.members.devices.fitness import GpuFitness
from coe.members.preprocessing import Step
from coe.types import IntArray, Member, Probabilities, Tokens
from coe.types.shapes import GraphUse
from coe.types.variants import Variant

Batch = NDArray[Any]
GRAPHS_DO_NOT_FIT = "its CUDA graphs do not fit in its GPU memory"
"""One of the reasons of `Runner.optimize`."""
ANY_TEXT = "\0text"
"""In `Runner.trained_columns`: the table's column of texts, whatever its name."""


class ServerLost(Unavailable):
    """A runner's server has failed, and answers nothing until another one has started."""


@dataclass(frozen=True)
class BatchReply:
    """A model's outputs for a batch, with the token counts for billing.

    Attributes:
        probs: The probabilities, of shape (n, classes). A row of NaN is a missing vote, and a row of zeros is an
            abstention.
        tokens: The token counts, of shape (n, k), in the order of `coe.cost.tokens.TokenUsage`. They include at least
            prompt and completion tokens. None if tokens are not counted.
        unpriced: The number of requests per item that may have been billed without a token count, of shape (n,). None
            if there are none.
        answers: The model's own class index for each answered row, of shape (n,). None means the most probable class.
        truncated: The rows whose text exceeded the model's token limit.
        overflowed: The rows that were computed again in float32, because an input or output was not finite in 16 bits.
    """

    probs: Probabilities
    tokens: Tokens | None = None
    unpriced: IntArray | None = None
    answers: IntArray | None = None
    truncated: Sequence[int] = ()
    overflowed: Sequence[int] = ()


class Runner(ABC):
    """Base class for runners, which load a model and run it on batches.

    A runner is constructed as ``Class(member, pool, base_dir)``: the model's entry, the pool with its classes and input
    shape, and the folder with the model's files. The constructor must be cheap; do all setup in `load`, which is called
    before `predict`. The four abstract methods are required. All other methods and attributes have defaults.

    Attributes:
        only_answers: Whether the model returns only labels, as an LLM does. Its probabilities are then one-hot, and a
            row of NaN is a missing vote.
        features: The names of the loaded model's numeric features, in order. Empty if unknown.
        in_order: The classes in the model's order, if the model identifies them only by position. Empty if it has their
            names.
        is_by_name: Whether `in_order` comes from names stored next to the weights, which may have been listed in the
            wrong order.
        variant: The precision in which the loaded network runs on its device, and its engine on a GPU.
        decodes_in_threads: Whether the runner preprocesses the items of a batch in its device's threads.
        compares_in_place: Whether `compare_with_pipeline` needs no second copy of the model.
    """

    only_answers = False
    features: tuple[str, ...] = ()
    in_order: tuple[str, ...] = ()
    is_by_name = False
    variant = Variant()
    decodes_in_threads = False
    compares_in_place = True

    @abstractmethod
    def load(self) -> None:
        """Load the weights and prepare for `predict`."""

    @abstractmethod
    def predict(self, batch: Batch) -> Probabilities:
        """Predict class probabilities for a batch.

        Args:
            batch: The inputs, of shape (n, *input_shape).

        Returns:
            A float32 array of shape (n, classes), in the order of the pool's classes. A row of zeros abstains.
        """

    @abstractmethod
    def close(self) -> None:
        """Free the memory that `load` allocated."""

    @abstractmethod
    def memory_gib(self) -> float:
        """Return the accelerator memory that the loaded model needs, in GiB."""

    def classify(self, batch: Batch) -> BatchReply:
        """Predict a batch. Override this to report token counts, or answers other than the most probable class.

        Args:
            batch: The inputs, of shape (n, *input_shape).

        Returns:
            A `BatchReply`. By default it contains only the result of `predict`.
        """
        return BatchReply(self.predict(batch))

    def preprocessing(self) -> tuple[Step, ...]:
        """Return the loaded model's preprocessing as keyed steps, or an empty tuple if it is part of `predict`.

        Models of one tier can share the steps that they have in common. A runner with steps must implement
        `classify_preprocessed`.
        """
        return ()

    def classify_preprocessed(self, inputs: Sequence[Any]) -> BatchReply:
        """Predict items that have passed through `preprocessing`.

        Args:
            inputs: The last step's result for each item. Other models may read them too, so do not modify them.

        Returns:
            The same reply as `classify` gives for the original batch.
        """
        raise NotImplementedError

    @classmethod
    def trained_columns(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """Read the training columns from the model's file, without loading it for prediction.

        Args:
            member: The model's entry.
            base_dir: The folder that its paths are relative to.

        Returns:
            The column names, or an empty tuple if they are unknown.
        """
        del member, base_dir
        return ()

    @classmethod
    def own_classes(cls, member: Member, base_dir: Path) -> tuple[str, ...]:
        """Read the class names from the model's file, for use with unlabeled data.

        Args:
            member: The model's entry.
            base_dir: The folder that its paths are relative to.

        Returns:
            The class names in the model's order, or an empty tuple if they are unknown.
        """
        del member, base_dir
        return ()

    def is_too_large(self) -> bool:
        """Return whether the model is too large to try on a laptop. This must work before `load`."""
        return False

    def load_without_weights(self) -> None:
        """Prepare a model that `is_too_large` for `work` and `memory_gib`. Its outputs are then meaningless."""
        raise NotImplementedError

    def further_classes(self) -> tuple[str, ...]:
        """Return the model's classes that are not in the pool, if they are known before `load`."""
        return ()

    def compare_with_pipeline(self, batch: Batch | None, names: Sequence[str]) -> str:
        """Compare the loaded model's outputs with those of its library's pipeline.

        Args:
            batch: The inputs to compare on, or None for synthetic inputs.
            names: The id of each item, for error messages.

        Returns:
            A description of the result, or an empty string if nothing was compared.

        Raises:
            InvalidInput: If the outputs differ.
        """
        del batch, names
        return ""

    def check_replies(self, batch: Batch) -> list[str]:
        """Compare the answers of a loaded language model with the replies that it generates.

        Args:
            batch: The inputs among which to choose.

        Returns:
            The warnings.

        Raises:
            InvalidInput: If the model writes other classes, or none.
        """
        del batch
        return []

    @property
    def has_labels(self) -> bool:
        """Whether the loaded model's library predicts labels, which `library_answers` needs, or only scores."""
        return True

    def library_answers(self, frame: Any) -> IntArray:
        """Predict with the library's own `predict`. Only `coe.members.checks.library_answers` calls this.

        Args:
            frame: The inputs, as a DataFrame.

        Returns:
            The class index of each row.
        """
        raise NotImplementedError

    def assumed_reading(self) -> str:
        """Return one raw output so far and its reading, if that rests on an assumed order of the classes."""
        return ""

    def notes(self) -> list[str]:
        """Return warnings about the loaded model's files."""
        return []

    def unsaid_options(self) -> Mapping[str, str | int]:
        """Return the options that the model's file cannot record, each with another value that it may need."""
        return {}

    def time_shares(self) -> tuple[float, float]:
        """Return `host_share` and `network_share` of `coe.cost.estimate.CoreTimes` for the batches so far."""
        return 0.0, 1.0

    def work(self, batch: Batch) -> Work | None:
        """Count the operations of the loaded network.

        Args:
            batch: The inputs to count on.

        Returns:
            The counts, or None if they are unknown.
        """
        del batch
        return None

    def without_network(self) -> AbstractContextManager[None] | None:
        """Return a context in which `predict` does only what the host would do beside a GPU, for timing that part.

        The outputs are then meaningless. None means that `time_shares` gives the host's part.
        """
        return None

    def gpu_passes(self, batch: Batch, batch_sizes: Sequence[int]) -> Mapping[int, tuple[float, ...]] | None:
        """Describe how the loaded model would divide and pad batches on a GPU.

        Args:
            batch: A sample of the inputs.
            batch_sizes: The sizes to describe.

        Returns:
            For each size, the work of each pass through the network, in unpadded items of the mean size. None if a
                batch takes one pass without padding.
        """
        del batch, batch_sizes
        return None

    def token_counts(self, batch: Batch) -> IntArray | None:
        """Count the tokens that the model reads of each item. This must work before `load`.

        Args:
            batch: The inputs to count.

        Returns:
            The counts after truncation, of shape (n,), or None if the model has no known tokenizer.
        """
        del batch
        return None

    def count_long_texts(self, batch: Batch) -> tuple[int, int]:
        """Count the items that exceed the model's token limit. This must work before `load`.

        Args:
            batch: The inputs to count.

        Returns:
            Their number and the limit, or zeros if the model has no known limit.
        """
        del batch
        return 0, 0

    def warm_up_lengths(self, batch_size: int) -> None:
        """Run the extreme shapes of a GPU's batches once, if items vary in length.

        Args:
            batch_size: The most items of a batch.
        """
        del batch_size

    def graph_use(self, batch: Batch, batch_sizes: Sequence[int]) -> GraphUse | None:
        """Test on a CPU whether a GPU could replay the loaded network from CUDA graphs.

        Args:
            batch: A sample of the inputs.
            batch_sizes: The sizes whose passes to describe.

        Returns:
            The buckets and their padding, or the obstacle. None if the model does not run in torch.
        """
        del batch, batch_sizes
        return None

    def optimize(self, batch_size: int) -> str:
        """Prepare a model that is loaded on a GPU for serving, such as by capturing CUDA graphs.

        Args:
            batch_size: The most items of a batch.

        Returns:
            The reason why it cannot run in the way that a plan assumes, or an empty string.
        """
        del batch_size
        return ""

    def drop_graphs(self) -> bool:
        """Free the memory of the CUDA graphs, and return whether there were any."""
        return False

    def gpu_fitness(self, batch: Batch) -> GpuFitness:
        """Test on a CPU whether the model would run on a GPU. This must work before `load`.

        Args:
            batch: The inputs to run the network on.

        Returns:
            The verdict and its reason.
        """
        del batch
        return GpuFitness(verdict="not checked", reason="its runner has no test")
