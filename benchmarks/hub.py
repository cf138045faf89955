"""Compare the throughput and the answers of a text model and an image model in `coe` and in other runtimes and servers.

    python -m benchmarks.hub --data FOLDER [--part run|serve] [--model texts|pictures] [--json OUT]

FOLDER holds test.csv.gz of Banking77. Every 32nd text joins twenty questions, and the images are crops of
scikit-learn's two sample images. The models are downloaded from the Hugging Face Hub. All runtimes compute in float32
on one thread, and their answers are compared with those of `transformers.pipeline`.

run    In this process, by CPU time, best of three rounds. Rows arrive 32 at a time. Each competitor gets them one by
       one, as one batch, and sorted by length in batches of eight; its fastest way counts.
serve  Over HTTP from eight clients, with one replica each on one cluster. The competitor is the deployment of Ray
       Serve's quickstart (doc/source/serve/doc_code/transformers_example.py), which calls a pipeline per request. CPU
       time is the whole cluster's.
"""

from __future__ import annotations

import argparse
import csv
import gzip
import io
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import torch
import transformers
import yaml
from PIL import Image
from sklearn.datasets import load_sample_images

import coe
from benchmarks.figures import publish, save
from coe.deploy import local_cluster
from coe.deploy.connection import connected
from coe.members.base import make_runner
from coe.members.hub import engines
from coe.members.hub.tasks import Network

BATCH, TURNS, CLIENTS = 32, 3, 8
Answer = Callable[[Sequence[Any]], np.ndarray]
Row = dict[str, object]


@dataclass(frozen=True)
class Model:
    """A commit on the hub, and the task of its pipeline."""

    task: str
    name: str
    revision: str

    @property
    def is_text(self) -> bool:
        return self.task == "text-classification"

    def pipeline(self) -> Any:
        """Its pipeline on one thread, with numbers as labels: ImageNet has two classes of one name."""
        torch.set_num_threads(1)
        found = transformers.pipeline(self.task, model=self.name, revision=self.revision, device="cpu")
        found.model.config.id2label = {number: str(number) for number in range(found.model.config.num_labels)}
        return found

    def opened(self, items: Sequence[Any]) -> list[Any]:
        return list(items) if self.is_text else [Image.open(io.BytesIO(item)) for item in items]


MODELS = {
    "texts": Model(
        "text-classification",
        "distilbert/distilbert-base-uncased-finetuned-sst-2-english",
        "714eb0fa89d2f80546fda750413ed43d93601a13",
    ),
    "pictures": Model("image-classification", "microsoft/resnet-50", "34c2154c194f829b11125337b98c8f5f9965ff19"),
}


def texts(folder: Path, count: int = 96) -> list[str]:
    with gzip.open(folder / "test.csv.gz", "rt", encoding="utf-8", newline="") as file:
        questions = np.random.default_rng(0).permutation([row["text"] for row in csv.DictReader(file)]).tolist()
    return [questions[n] if n % 32 else " ".join(questions[n : n + 20]) for n in range(count)]


def photos(count: int = 24) -> Iterator[bytes]:
    rng, whole = np.random.default_rng(0), load_sample_images().images
    for number in range(count):
        top, left, bottom, right = rng.integers(1, 100, 4)
        Image.fromarray(whole[number % 2][top:-bottom, left:-right]).save(file := io.BytesIO(), "JPEG")
        yield file.getvalue()


def of_pipeline(model: Model, pipeline: Any, items: Sequence[Any]) -> np.ndarray:
    said = pipeline(model.opened(items), batch_size=len(items), top_k=pipeline.model.config.num_labels)
    return np.array([[one["score"] for one in sorted(row, key=lambda one: int(one["label"]))] for row in said])


def opponents(model: Model, items: Sequence[Any], folder: Path) -> Iterator[tuple[str, Answer]]:
    """The pipeline, and its tokenizer or image processor before each engine."""
    pipeline = model.pipeline()
    network = Network(pipeline.model, lambda net, inputs: net(**inputs).logits)
    prepare = partial(pipeline.tokenizer, padding=True) if model.is_text else pipeline.image_processor

    def inputs(batch: Sequence[Any]) -> engines.Inputs:
        return {name: value.numpy() for name, value in prepare(model.opened(batch), return_tensors="pt").items()}

    def answer(engine: engines.Engine, batch: Sequence[Any]) -> np.ndarray:
        return torch.tensor(engine.run(inputs(batch))).softmax(1).numpy()

    yield "transformers.pipeline", partial(of_pipeline, model, pipeline)
    engines.export(network, inputs(items[1:3]), folder / "model.onnx")
    for name, make in (("onnxruntime", engines.in_onnxruntime), ("openvino", engines.in_openvino)):
        if find_spec(name):
            yield engines.NAMES[name], partial(answer, make(folder / "model.onnx"))
        else:
            print(f"{name}: skipped, not installed", file=sys.stderr)
    yield "torch.compile", partial(answer, engines.in_torch(network, compiled=True))


def timed(answer: Answer, items: Sequence[Any], size: int) -> tuple[float, np.ndarray]:
    """Processor seconds and probabilities, where each `BATCH` rows are sorted by length and asked `size` at a time."""
    order = sorted(range(len(items)), key=lambda row: (row // BATCH, len(items[row])))
    started = time.process_time()
    found = [answer([items[row] for row in order[start : start + size]]) for start in range(0, len(items), size)]
    return time.process_time() - started, np.concatenate(found)[np.argsort(order)]


def best_size(answer: Answer, items: Sequence[Any]) -> int:
    for size in (1, 8):  # compiles
        answer(items[1 : 1 + size])
    return min((1, 8, BATCH), key=lambda size: timed(answer, items[:BATCH], size)[0])


def run(model: Model, items: Sequence[Any], expected: np.ndarray, folder: Path, _port: int) -> Iterator[Row]:
    classes = [str(number) for number in range(expected.shape[1])]
    member = coe.Member(name="m", runner="transformers", model=model.name, options={"revision": model.revision})
    pool = coe.Pool(
        classes=classes, input_shape=[1], input_dtype="text" if model.is_text else "picture", members=[member]
    )
    (runner := make_runner(member, pool, folder)).load()
    print(f"{model.name} {runner.compare()}")
    ways = {name: (answer, best_size(answer, items)) for name, answer in opponents(model, items, folder)}
    ways["coe"] = (lambda batch: runner.predict(np.array(batch)[:, None]), BATCH)
    turns = [{name: timed(answer, items, size) for name, (answer, size) in ways.items()} for _ in range(TURNS)]
    for name, (_, probs) in turns[0].items():
        yield {
            "way": name,
            "batch": ways[name][1],
            "rows/core s": len(items) / min(turn[name][0] for turn in turns),
            "equal": f"{(probs.argmax(1) == expected.argmax(1)).sum()}/{len(items)}",
            "most apart": f"{abs(probs - expected).max():.0e}",
        }


def write_project(model: Model, items: Sequence[Any], expected: np.ndarray, folder: Path, port: int) -> None:
    """One model, with the pipeline's answers as labels."""
    data, labels = "data.csv" if model.is_text else "photos", expected.argmax(1).tolist()
    if model.is_text:
        with open(folder / data, "w", encoding="utf-8", newline="") as file:
            csv.writer(file).writerows([("text", "label"), *zip(items, labels, strict=True)])
    else:
        for number, (item, label) in enumerate(zip(items, labels, strict=True)):
            (folder / data / str(label)).mkdir(parents=True, exist_ok=True)
            (folder / data / str(label) / f"{number}.jpg").write_bytes(item)
    form = {"transformers": model.name, "revision": model.revision, "classes": list(range(expected.shape[1]))}
    promise = {"accuracy": "within 1% of m", "p99": "30 s", "load": "2/s"}
    told = {"name": "hub", "models": {"m": form}, "data": data, "machines": ["aws/c7i.large"], "promise": promise}
    (folder / "coe.yaml").write_text(yaml.safe_dump(told | {"service": {"port": port}}))


def deploy_pipeline(model: Model, address: str) -> None:
    from ray import serve

    @serve.deployment(ray_actor_options={"num_cpus": 0})
    class Pipeline:
        def __init__(self) -> None:
            self._pipeline = model.pipeline()

        async def __call__(self, request: Any) -> Any:
            body = await request.body()
            return self._pipeline(body.decode() if model.is_text else model.opened([body])[0])[0]

    with connected(address):
        serve.run(Pipeline.bind(), name="pipeline", route_prefix="/pipeline")


def cluster_s(folder: Path) -> float:
    """Processor seconds of a project's local cluster so far."""
    import psutil  # comes with Ray

    pids = local_cluster.processes(local_cluster.current(folder / ".coe"))
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


def served(model: Model, items: Sequence[Any], expected: np.ndarray, folder: Path, port: int) -> Iterator[Row]:
    write_project(model, items, expected, folder, port)
    project = coe.open(folder)
    try:
        service = project.up(local=True)
        deploy_pipeline(model, service.address)
        with (
            httpx.Client(base_url=service.url, timeout=120, trust_env=False) as client,
            ThreadPoolExecutor(CLIENTS) as threads,
        ):

            def ours(item: Any) -> int:
                body = {"json": {"items": [{"input": item}]}} if model.is_text else {"content": item}
                return int(client.post("/predict", **body).raise_for_status().json()["answers"][0]["answer"])

            def theirs(item: Any) -> int:
                return int(client.post("/pipeline", content=item).raise_for_status().json()["label"])

            def turn(ask: Callable[[Any], int]) -> tuple[float, float, int]:
                used_s, started = cluster_s(folder), time.perf_counter()
                equal = int((list(threads.map(ask, items)) == expected.argmax(1)).sum())
                return time.perf_counter() - started, cluster_s(folder) - used_s, equal

            best = np.min([[turn(theirs), turn(ours)] for _ in range(TURNS)], axis=0)
    finally:
        project.down()
    for name, (passed_s, used_s, equal) in zip(("Ray Serve's example", "coe up"), best.tolist(), strict=True):
        yield {
            "way": name,
            "rows/s": len(items) / passed_s,
            "rows/core s": len(items) / used_s,
            "equal": f"{equal:.0f}/{len(items)}",
        }


PARTS = {"run": run, "serve": served}


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--data", type=Path, required=True)
    parser.add_argument("--part", choices=PARTS, action="append")
    parser.add_argument("--model", choices=MODELS, action="append")
    parser.add_argument("--port", type=int, default=local_cluster.free_port())
    parser.add_argument("--json")
    args = parser.parse_args()
    found: list[Row] = []
    for name in args.model or MODELS:
        model = MODELS[name]
        items = texts(args.data) if model.is_text else list(photos())
        _, expected = timed(partial(of_pipeline, model, model.pipeline()), items, 1)
        for part in args.part or PARTS:
            with tempfile.TemporaryDirectory() as folder:
                rows = list(PARTS[part](model, items, expected, Path(folder), args.port))
            publish(f"{name}: {part}", rows, None)
            found += [{"model": name, **row} for row in rows]
    if args.json:
        save("hub", found, args.json)


if __name__ == "__main__":
    main()
