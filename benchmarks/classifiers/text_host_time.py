"""Time the host's part of a text model beside a GPU, as a multiple of the tokenizer's own time. It needs no GPU.

    python -m benchmarks.classifiers.text_host_time $DATA/text_banking77

The host's part runs from raw texts to checked probabilities of 77 classes, with the grouping into passes and their
arrays. The network repeats one stored output. The tokenizer's time is that of `encode_batch_fast` on one thread.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import batched, product
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.figures import publish
from benchmarks.gpu.coe_runner import planned_pool
from benchmarks.gpu.networks import BERT, NETWORKS, load_tokenizer, make_items, save_network
from benchmarks.gpu.workers import ONE_THREAD
from coe.members.devices.assignment import CPU
from coe.serving.model_loading import loaded_on

NETWORK = NETWORKS["MiniLM-L6"]
ENGINES = {"padded": "torch", "packed": "cuda_graphs"}
SIZES = (16, 256)
TEXTS = 1024
ROUNDS = 5


def main(argv: Sequence[str] | None = None) -> None:
    """Print the times and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="the folder text_banking77 from `make bench-data`")
    parser.add_argument("--tokenizer", default=BERT, help="a name on the Hugging Face Hub, or a folder")
    args = parser.parse_args(argv)
    os.environ.update(ONE_THREAD)

    with tempfile.TemporaryDirectory() as models:
        folder = Path(models) / "network"
        save_network(NETWORK, folder, args.tokenizer)
        rows = [row for passes in ENGINES for row in _measure(folder, passes, args.banking77)]
    publish("Microseconds of the host per text", rows, None)


def _measure(folder: Path, passes: str, banking77: Path) -> Iterator[dict[str, object]]:
    pool = planned_pool(NETWORK, folder, ENGINES[passes])
    runner = loaded_on(CPU, pool.members[0], pool, folder.parent)
    tokenize = load_tokenizer(str(folder)).backend_tokenizer.encode_batch_fast

    without_network = runner.inner.without_network()
    assert without_network is not None
    with without_network:
        for inputs, size in product(NETWORK.inputs, SIZES):
            lists = list(map(list, batched(make_items(inputs, TEXTS, banking77), size, strict=True)))
            arrays = [np.array(texts, dtype=object)[:, None] for texts in lists]

            rounds = [(_text_us(runner.ask, arrays), _text_us(tokenize, lists)) for _ in range(ROUNDS)]
            host_us, tokenizer_us = np.min(rounds, axis=0).tolist()
            case = f"{passes}, {inputs}, {size}"
            yield {"case": case, "host": host_us, "tokenizer": tokenizer_us, "ratio": host_us / tokenizer_us}


def _text_us(run: Callable[[Any], object], batches: Sequence[Any]) -> float:
    start_s = time.process_time()
    for batch in batches:
        run(batch)
    return 1e6 * (time.process_time() - start_s) / TEXTS


if __name__ == "__main__":
    main()
