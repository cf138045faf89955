"""Compare what a learning curve predicts for four times the training rows with what those rows achieve.

    python -m benchmarks.classifiers.learning_curves --data FOLDER [--store FOLDER] [--json OUT]

The student is `kernel`, and the logs are those of `replay`, shuffled. A third of each is held out.
"""

import argparse
import tempfile
from pathlib import Path

import numpy as np

from benchmarks.classifiers.replay import EPSILON, LARGE, TASKS, Log, read_log
from benchmarks.figures import publish
from coe.members.embedding_store import storing_embeddings
from coe.members.students.learning_curve import LearningCurve, measure_learning_curve
from coe.members.students.recipe import TrainingSet
from coe.members.students.sentence_encoder import KernelHead
from coe.types import IntArray, Pool

MAX_ROWS = 1000
FACTOR = 4


def curve_of(log: Log, training: IntArray, held_out: IntArray) -> LearningCurve:
    """Train the student on some rows, and return its curve."""
    pool = Pool(classes=log.classes, input_shape=(1,), input_dtype="text", members=(LARGE,))
    texts = log.texts[held_out, 0].tolist()

    with tempfile.TemporaryDirectory() as name:
        data = TrainingSet(LARGE, pool, Path(name), log.texts[training], log.answers[training], None, None)
        KernelHead().train(data, data.folder)
        curve = measure_learning_curve(KernelHead(), data, data.folder, texts, log.answers[held_out], EPSILON)

    assert curve is not None
    return curve


def measure(log: Log) -> dict[str, object]:
    """Return the escalated shares with few rows, and the predicted and the real ones with more."""
    held_out, others = np.split(np.random.default_rng(0).permutation(len(log.texts)), [len(log.texts) // 3])
    rows = min(MAX_ROWS, len(others) // FACTOR)

    curve = curve_of(log, others[:rows], held_out)
    return {
        "rows": rows,
        "escalated": curve.escalated,
        "predicted": curve.escalated * curve.escalation_factor(FACTOR * rows),
        "real": curve_of(log, others[: FACTOR * rows], held_out).escalated,
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--store", type=Path, help="a folder that keeps the embeddings for the next run")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as scratch, storing_embeddings(args.store or Path(scratch)):
        rows = [{"task": task, **measure(read_log(args.data / path, column))} for task, (path, column) in TASKS.items()]
    publish("learning curves", rows, args.json)


if __name__ == "__main__":
    main()
