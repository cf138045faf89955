"""Compare the throughput of `deployments/own-ingress` with the same cascade written by hand on Ray Serve.

    python -m benchmarks.service.bound_cascade [--json OUT] [--seconds 4] [--rounds 4]

Both have a FastAPI ingress and the same three networks, and run in one local cluster with Ray Serve's default settings.
The hand-written one calls a deployment per network through its handle, and batches with `@serve.batch`. It keeps no
ledger and runs no audits. Measurements alternate in short rounds of a closed loop.
"""

import argparse
import asyncio
import json
import runpy
import shutil
import tempfile
from collections import defaultdict
from itertools import cycle
from pathlib import Path
from statistics import mean

import httpx
import numpy as np
from fastapi import FastAPI
from ray import serve
from ray.serve.handle import DeploymentHandle

from benchmarks.closed_loop import closed_loop
from benchmarks.figures import publish
from coe.io.web.load import Post
from coe.serving.cluster.connection import start_here
from coe.serving.cluster.local_cluster import free_port

EXAMPLE = Path(__file__).parents[2] / "deployments/own-ingress"
CLIENTS = (1, 64)
OPTIONS = {"max_ongoing_requests": 256, "ray_actor_options": {"num_cpus": 0}}
QUIET = {"enable_access_log": False, "log_level": "WARNING"}

api = FastAPI()


@serve.deployment(**OPTIONS)
class Network:
    """One network of the hand-written cascade."""

    def __init__(self, path: Path) -> None:
        import torch

        torch.set_num_threads(1)
        self.network = torch.load(path, weights_only=False)

    @serve.batch(max_batch_size=64, batch_wait_timeout_s=0.001)
    async def __call__(self, images: list[list[list[int]]]) -> list[int]:
        import torch

        with torch.inference_mode():
            return self.network(torch.tensor(images).flatten(1) / 16).argmax(1).tolist()


@serve.deployment(**OPTIONS)
@serve.ingress(api)
class HandWritten:
    """The ingress of the hand-written cascade."""

    def __init__(self, first: DeploymentHandle, second: DeploymentHandle, large: DeploymentHandle) -> None:
        self.small = (first, second)
        self.large = large

    @api.post("/digit")
    async def read_digit(self, pixels: list[list[int]]) -> dict[str, int]:
        first, second = await asyncio.gather(*(network.remote(pixels) for network in self.small))
        if first == second:
            return {"digit": first, "tier": 1}
        return {"digit": await self.large.remote(pixels), "tier": 2}


def deploy(folder: Path, port: int) -> np.ndarray:
    """Serve both applications, and return the project's inputs."""
    for name in ("train.py", "api.py"):
        shutil.copy(EXAMPLE / name, folder)
    runpy.run_path(str(folder / "train.py"), run_name="__main__")

    start_here()
    serve.start(http_options={"port": port}, logging_config=QUIET)
    example = runpy.run_path(str(folder / "api.py"))
    serve.run(example["app"], name="coe", route_prefix="/coe", logging_config=QUIET)

    paths = [folder / f"digits-api/saved-models/{name}.pt" for name in ("first", "second", "large")]
    by_hand = HandWritten.bind(*(Network.options(name=path.stem).bind(path) for path in paths))
    serve.run(by_hand, name="by-hand", route_prefix="/by-hand", logging_config=QUIET)
    return example["project"].data.x


def measure(url: str, images: np.ndarray, clients: int, seconds: float, rounds: int) -> dict[str, float]:
    """Return both throughputs for one number of clients."""
    per_s = defaultdict(list)
    for name in ["coe", "by-hand"] * rounds:
        requests = [Post(f"/{name}/digit", json.dumps(image).encode()) for image in images.tolist()]
        per_s[name].append(closed_loop(url, cycle(requests), clients, seconds).per_s)

    ours, theirs = mean(per_s["coe"]), mean(per_s["by-hand"])
    return {"clients": clients, "coe, per s": ours, "by hand, per s": theirs, "ratio": ours / theirs}


def check_equal_answers(url: str, images: np.ndarray) -> None:
    """Exit unless both applications answer alike. This also warms them up."""
    with httpx.Client(base_url=url, trust_env=False, timeout=60) as client:
        for image in images.tolist():
            ours, theirs = (client.post(f"/{name}/digit", json=image).raise_for_status() for name in ("coe", "by-hand"))
            if ours.json() != theirs.json():
                raise SystemExit(f"the answers differ: {ours.text} and {theirs.text}")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each round")
    parser.add_argument("--rounds", type=int, default=4)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    port = free_port()
    url = f"http://127.0.0.1:{port}"
    with tempfile.TemporaryDirectory() as folder:
        images = deploy(Path(folder), port)
        check_equal_answers(url, images[:100])
        rows = [measure(url, images, clients, args.seconds, args.rounds) for clients in CLIENTS]
        serve.shutdown()
    publish("bound cascade", rows, args.json)


if __name__ == "__main__":
    main()
