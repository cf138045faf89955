"""Puts an ensemble in front of `digits_app` with the code of the guide, and writes what happens to `figures.json`.

It runs as a driver on a cluster of its own, in an empty folder: ``python journey.py HTTP_PORT``.
"""

import asyncio
import itertools
import json
import os
import re
import sys
import time
from pathlib import Path

import digits_app
import numpy as np
import ray
from ray import serve
from sklearn.datasets import load_digits
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.linear_model import LogisticRegression

from coe.ledger.report.views.text import render_text

GUIDE = Path(__file__).parents[3] / "docs/models/serve-deployments.md"
LOAD_PER_S = 15
TIMEOUT_S = 240
TRAINING_ROWS = 1200
HANDLES = {}


def count_replicas():
    return serve.status().applications["digits"].deployments["Digits"].replica_states.get("RUNNING", 0)


def configuration():
    """Return everything that the application's owner has set."""
    details = serve.context._get_global_client().get_serve_details()["applications"]["digits"]
    return details["last_deployed_time_s"], details["deployments"]["Digits"]["deployment_config"]


def kill_replica():
    actors = ray.util.list_named_actors(all_namespaces=True)
    actor = next(actor for actor in actors if actor["name"].startswith("SERVE_REPLICA::digits#"))
    ray.kill(ray.get_actor(**actor))


class Traffic:
    """A constant load."""

    def __init__(self, x, expected):
        self.rows = itertools.cycle(zip(x, expected, strict=True))

    async def run_until(self, ask, condition, min_queries=0):
        """Send queries until a condition holds and enough were sent, and return the counts of their outcomes."""
        start_s = time.monotonic()
        calls = []
        for number in itertools.count():
            await asyncio.sleep(max(0.0, start_s + number / LOAD_PER_S - time.monotonic()))
            calls.append(asyncio.create_task(self._query(ask)))
            if number % LOAD_PER_S == 0 and number >= min_queries and await asyncio.to_thread(condition):
                break
            assert time.monotonic() - start_s < TIMEOUT_S, f"still {count_replicas()} replicas"

        outcomes = await asyncio.gather(*calls)
        counts = {outcome: outcomes.count(outcome) for outcome in ("same", "differs", "degraded", "failed")}
        return counts | {"replicas": count_replicas(), "seconds": round(time.monotonic() - start_s)}

    async def _query(self, ask):
        row, expected = next(self.rows)
        try:
            reply = await ask(row)
        except Exception:
            return "failed"
        if reply.get("degraded"):
            return "degraded"
        return "same" if str(reply["answer"]) == str(expected) else "differs"


async def ask_cascade(row):
    return (await HANDLES["front"].predict.remote([row.tolist()]))["answers"][0]


async def ask_directly(row):
    return {"answer": await HANDLES["digits"].remote(row)}


def summary(report):
    return {
        "baseline_usd": report.baseline.usd,
        "saved_usd": report.baseline.saved_usd,
        "text": render_text(report),
    }


async def main():
    x, y = load_digits(return_X_y=True)
    order = np.random.default_rng(0).permutation(len(x))
    train, held_out = order[:TRAINING_ROWS], order[TRAINING_ROWS:]
    x = x.astype(np.float32)
    expected = [y[train][((row - x[train]) ** 2).sum(axis=1).argmin()] for row in x[held_out]]

    path = os.pathsep.join([str(Path(__file__).parent), *filter(None, [os.environ.get("PYTHONPATH")])])
    ray.init(address="auto", log_to_driver=False, runtime_env={"env_vars": {"PYTHONPATH": path}})
    serve.start(http_options={"host": "127.0.0.1", "port": int(sys.argv[1])})
    HANDLES["digits"] = serve.run(digits_app.Digits.bind(x[train], y[train]), name="digits", route_prefix="/digits")
    configured = configuration()

    names = {
        "linear": LogisticRegression(max_iter=3000).fit(x[train], y[train]),
        "lda": LinearDiscriminantAnalysis().fit(x[train], y[train]),
        "X": x[held_out],
        "y": y[held_out],
    }
    in_front, going_live = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), flags=re.DOTALL)[:2]
    traffic = Traffic(x[held_out], expected)
    code = [line for line in (in_front + going_live).splitlines() if line.strip()]
    figures = {"lines": len(code) + 1}  # with the edit of coe.yaml

    # The application is timed while it is idle. Its clients then call it directly until the cascade is ready.
    setup = asyncio.create_task(asyncio.to_thread(exec, in_front, names))
    while "address" not in names and not setup.done():
        await asyncio.sleep(0.2)
    figures["alone"] = await traffic.run_until(ask_directly, lambda: setup.done() and count_replicas() >= 3)
    await setup

    project = names["project"]
    HANDLES["front"] = serve.get_app_handle("front")
    figures["shadow"] = await traffic.run_until(ask_cascade, lambda: count_replicas() >= 3, 10 * LOAD_PER_S)

    asyncio.get_running_loop().call_later(2, kill_replica)
    figures["killed"] = await traffic.run_until(ask_cascade, lambda: count_replicas() >= 3, 10 * LOAD_PER_S)

    file = Path("front/coe.yaml")
    file.write_text(file.read_text().replace("monitoring: shadow", "monitoring: audits"))

    # The load goes on during the update, so that it is not the pause that scales the application down.
    update = asyncio.create_task(asyncio.to_thread(exec, going_live, names))
    figures["update"] = await traffic.run_until(ask_cascade, update.done)
    await update
    figures["live"] = await traffic.run_until(ask_cascade, lambda: count_replicas() == 1)
    figures["scaled down"] = await traffic.run_until(ask_cascade, lambda: True, 45 * LOAD_PER_S)

    reporting = asyncio.create_task(asyncio.to_thread(project.report))
    await traffic.run_until(ask_cascade, reporting.done)
    figures["report"] = summary(await reporting)

    plan = project.plan()
    figures["planned"] = {"alone": plan.baseline.servers, "behind": plan.placements[-1].servers}

    project.down()
    figures["is unchanged"] = configuration() == configured and list(serve.status().applications) == ["digits"]
    Path("figures.json").write_text(json.dumps(figures))


if __name__ == "__main__":
    asyncio.run(main())
