"""Compare a cascade's throughput with and without the private APIs of Ray and uvicorn, beside plain Ray Serve.

    python -m benchmarks.service.public_apis [--seconds 16] [--json OUT]

Each mode has its own stock cluster, which serves the `coe` and `composition` applications of
`benchmarks.service.serving`. Clients alternate between the two. To measure an older Ray, put its folder from
`make test-rays` on `PYTHONPATH`.
"""

from __future__ import annotations

import argparse
import os
from pathlib import Path
from typing import Any

from benchmarks.figures import publish
from benchmarks.service import serving
from coe.serving.cluster.capabilities import PRIVATE_APIS_ENV
from coe.serving.cluster.labels import NODE_TYPE_LABEL, SERVE_ENV
from tests.support.stock_cluster import START_NODE, stock_cluster

ROOT = Path(__file__).parents[2]
CLIENTS = 32
APPLICATIONS = ("coe", "composition")

DEPLOY = f"""
import ray
from ray import serve
from benchmarks.service import serving

ray.init("auto")
serve.start(proxy_location="HeadOnly", http_options={{"host": "127.0.0.1", "port": {serving.PORT}}})
builders = serving._apps(serving.NUMBERS[serving.PAYLOAD])
for name in {APPLICATIONS}:
    serve.run(builders[name](), name=name, route_prefix="/" + name, logging_config={{"enable_access_log": False}})
"""


def measure(seconds: float, *, uses_private_apis: bool) -> list[dict[str, Any]]:
    """Return a row for each application."""
    python_path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(ROOT)]))
    settings = SERVE_ENV | {PRIVATE_APIS_ENV: str(int(uses_private_apis)), "PYTHONPATH": python_path}
    head = ["--num-cpus=4", f"--labels={NODE_TYPE_LABEL}=router"]
    worker = ["--num-cpus=8", "--num-gpus=4", f"--labels={NODE_TYPE_LABEL}=box"]

    with stock_cluster(head_options=head, settings=settings) as cluster:
        cluster.output(*START_NODE, f"--address={cluster.address}", *worker)
        cluster.output("python", "-c", DEPLOY)

        targets = {app: serving.Target(app, serving.requests_of(serving.PAYLOAD, f"/{app}")) for app in APPLICATIONS}
        rows = serving.measure_in_turns(targets, serving.PAYLOAD, [CLIENTS], seconds)
    return [{"private APIs": uses_private_apis, **row} for row in rows]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=16.0, help="duration of each measurement")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    rows = [row for mode in (True, False) for row in measure(args.seconds, uses_private_apis=mode)]
    publish("public APIs", rows, args.json)


if __name__ == "__main__":
    main()
