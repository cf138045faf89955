"""Updates drawn pairs of plans on the running Ray cluster, with replicas that only reserve their GPU shares.

`test_update_pairs.py` runs this module. It prints each outcome, and whether the model of Ray Serve has it too.
"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import ray
from ray import serve

from coe.deploy import rolling_update
from coe.router.balancing import ROUTER
from coe.serving.cluster import applications, service
from coe.serving.cluster.connection import connected
from coe.serving.cluster.private_api import replica_counts, with_version
from coe.serving.cluster.private_controller import deployment_replicas
from tests.serving.service_case import wait_until
from tests.support.service.update_outcomes import simulate
from tests.support.service.update_pairs import drawn_pair

MODEL_RUNS = 100
"""Ray may put a replica on any node with room, so the model gets several tries to make the same choices."""


class Idle:
    def reconfigure(self, config):
        pass


def small_pair(seed):
    return drawn_pair(seed, machines=[["aws/g4dn.xlarge"]], max_replicas=3)


def lightened(application, n_nodes):
    """Return an application with the same versions, replicas and shares, on the first nodes of the cluster."""
    selector = {"number": f"in({','.join(map(str, range(n_nodes)))})"}
    idle = serve.deployment(Idle).options(graceful_shutdown_wait_loop_s=0.1, graceful_shutdown_timeout_s=1)

    deployments = []
    for original in application.deployments:
        options = {"num_cpus": 0, "num_gpus": original.ray_actor_options["num_gpus"]}
        options |= {} if original.name == ROUTER else {"label_selector": selector}
        copy = idle.options(
            name=original.name,
            num_replicas=original.num_replicas,
            user_config=original.user_config,
            ray_actor_options=options,
        )
        deployments.append(with_version(copy, f"{original._version} {original.ray_actor_options.get('memory')}"))
    return replace(application, deployments=deployments, route_prefix=None)


def wait():
    service.wait_until_ready("shop", "", is_partial=True)


def start(application, added_nodes):
    """Replace all models by those of a first version, largest first, and keep them off the nodes that come later."""
    *models, router = application.deployments
    applications.submit(replace(application, deployments=[router]))
    wait_until(lambda: deployment_replicas("shop").keys() == {ROUTER})

    holders = [
        ray.remote(Idle).options(num_cpus=0, num_gpus=1, label_selector={"number": str(n)}).remote()
        for n in added_nodes
    ]
    ray.get([holder.reconfigure.remote(None) for holder in holders])
    for count in range(1, len(models) + 1):
        applications.submit(replace(application, deployments=[*models[:count], router]))
        wait()

    for holder in holders:
        ray.kill(holder)

    reserved = sum(model.num_replicas * model.ray_actor_options["num_gpus"] for model in models)
    wait_until(lambda: ray.available_resources().get("GPU", 0) + reserved > ray.cluster_resources()["GPU"] - 0.01)


def update(before, after):
    """Return the fewest replicas of each deployment while the router's plan used it."""
    served = before
    fewest = {}
    is_done = threading.Event()

    def submit(step):
        nonlocal served
        (router,) = (d for d in step.deployments if d.name == ROUTER)
        count_replicas()
        served = after if router.user_config == after.deployments[-1].user_config else before
        count_replicas()
        applications.submit(step)

    def count_replicas():
        application = served
        deployments = deployment_replicas("shop")
        for name in [d.name for d in application.deployments if application is served]:
            count = sum(replica["state"] in ("RUNNING", "UPDATING") for replica in deployments[name]["replicas"])
            fewest[name] = min(count, fewest.get(name, count))

    def keep_counting():
        while not is_done.wait(0.1):
            count_replicas()

    with ThreadPoolExecutor(1) as thread:
        counting = thread.submit(keep_counting)
        try:
            rolling_update.update_in_steps(applications.deployed("shop"), after, submit, wait, print)
        finally:
            is_done.set()
        counting.result()

    wait_until(lambda: replica_counts("shop") == {d.name: d.num_replicas for d in after.deployments})
    assert not any(r["is_outdated"] for entry in deployment_replicas("shop").values() for r in entry["replicas"])
    count_replicas()
    return fewest


def compare(seed):
    pair = small_pair(seed)
    n_nodes = len(pair.nodes())
    assert n_nodes <= ray.cluster_resources()["GPU"]

    before, after = (lightened(application, n_nodes) for application in pair.applications)
    start(before, range(len(pair.first_nodes()), n_nodes))
    fewest = update(before, after)

    outcomes = (simulate(pair, choices) for choices in range(MODEL_RUNS))
    return {"seed": seed, "fewest": fewest, "agrees": any(not o.hangs and o.fewest == fewest for o in outcomes)}


if __name__ == "__main__":
    address, *seeds = sys.argv[1:]
    rolling_update.REPACK_S = 0  # this router moves no replicas

    with connected(address):
        serve.start(proxy_location="Disabled")
        for seed in seeds:
            print(json.dumps(compare(int(seed))), flush=True)
