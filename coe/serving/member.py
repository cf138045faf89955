"""The Serve deployments of the models. `coe.serving.app` creates one for each model and instance type.

`MemberReplica` runs models on its share of a node, and reports its busy time:

    router -> ReplicaServer -> Pipeline (for several models, or steps) -> BatchExecutor -> the model's runner

`HostedReplica` calls a provider's API, and reports the fees. The router forms the batches for both.
"""

from __future__ import annotations

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import ray
from ray import serve

from coe.cost import accelerators
from coe.members.base import Checked, blank_batch, make_runner
from coe.members.devices.assignment import CPU, Device
from coe.members.fees import item_fees_usd
from coe.router.queries import MemberReply
from coe.serving.batch_executor import BatchExecutor
from coe.serving.cluster.labels import is_encrypted, simulated_device
from coe.serving.full_batch import calibrate
from coe.serving.gpu_shares import GpuReservation
from coe.serving.inventory import own_gpu_model
from coe.serving.logs import write_to_serves_log
from coe.serving.model_loading import check_outputs, loaded, replica_device
from coe.serving.pipeline import build_pipeline
from coe.serving.replica_discovery import Addressable
from coe.serving.replica_server import PredictBatch, ReplicaServer
from coe.serving.self_check_alerts import DEVICE
from coe.serving.transport import Address
from coe.serving.watchdog import Watchdog
from coe.types import ApiPrice, Offer, Placement, Pool

log = logging.getLogger("coe.member")

CALL_POLL_S = 0.05


class MemberReplica(Addressable):
    """A replica that loads a placement's models, and answers one batch at a time.

    Args:
        pool: The plan's models, inputs and classes.
        placement: The models to load, with their batch size and their share of the device.
        base_dir: The folder of the project's code and weights.
        offer: The instance type of this node.
        slo_s: The plan's latency SLO.
        restarts_if_hung: Whether a hung call fails the health check. Otherwise it is logged.

    Raises:
        Unavailable: The instance type has a GPU that a model cannot use. The replica then does not start.
    """

    def __init__(
        self,
        pool: Pool,
        placement: Placement,
        base_dir: str,
        offer: Offer,
        slo_s: float = 0.0,
        *,
        restarts_if_hung: bool = False,
    ) -> None:
        write_to_serves_log()

        self._pool = pool
        self._placement = placement
        self._base_dir = base_dir
        self._device = replica_device(placement, offer)
        self._has_compiled_model = False
        self._self_check_alerts: dict[str, str] = {}
        if alert := device_alert(placement, self._device):
            log.warning("%s", alert)
            self._self_check_alerts[DEVICE] = alert

        self._watchdog = Watchdog(max(slo_s, placement.full_s))
        self._restarts_if_hung = restarts_if_hung
        self._was_hung = False

        self._node_id = ray.get_runtime_context().get_node_id()
        gpu_ids = ",".join(map(str, ray.get_gpu_ids()))
        self._reservation = GpuReservation(self._node_id, gpu_ids, placement.reserved_share)

        replica_id = serve.get_replica_context().replica_id.unique_id
        self._server = ReplicaServer(replica_id, ray.util.get_node_ip_address(), self._load)
        self._watchdog.on_loaded()

    def _load(self) -> PredictBatch:
        """Load the models, and return the function that answers a batch. This runs in the server's model thread."""
        pool = self._pool
        placement = self._placement
        executor = BatchExecutor(
            self._node_id,
            self._device or CPU,
            probe=blank_batch(pool, 1),
            simulated_s=None if simulated_device() is None else placement.batch_s,
            watchdog=self._watchdog,
        )

        # Separate preprocessing pays if several models can share it, or if it can overlap with a GPU's work.
        has_preprocessing = pool.is_picture or pool.member(placement.member).tokenization == "pipelined"
        if placement.shared or (has_preprocessing and executor.device.gpu):
            predict: PredictBatch = build_pipeline(self._load_model, pool, placement, executor).submit
        else:
            predict = partial(executor.run, self._load_model(placement.member))

        # The times of a machine that stands in for the planned device are no evidence.
        if self._device is not None and simulated_device() is None:
            calibrate(executor, predict, pool, placement, Path(self._base_dir or "."))
        if self._has_compiled_model:
            from coe.members.devices.torch_device import stop_compiling  # imports torch

            stop_compiling()
        return predict

    def _load_model(self, name: str) -> Checked:
        """Load and warm up one model, and run its self-check."""
        alone = self._placement.of_one(name)
        alerts: list[str] = []
        runner = loaded(self._pool, alone, self._base_dir, self._device, alerts.append)
        self._has_compiled_model |= runner.inner.variant.engine == "compile"
        for alert in alerts:
            log.warning("%s", alert)

        if alert := check_outputs(runner, self._pool, alone, self._base_dir, self._device):
            alerts.append(alert)
        if alerts:
            self._self_check_alerts[name] = " ".join(alerts)
        return runner

    # --- Called by the routers ----------------------------------------------------------------------------------------

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Answer a batch of shape (items, *input_shape). The busy time excludes the wait for earlier batches."""
        return await self._server.predict(batch)

    async def address(self, router_host: str) -> Address | None:
        """Return the address for direct calls, which are faster than `predict`. None if traffic must be encrypted."""
        return None if is_encrypted() else await self._server.address(router_host)

    async def self_check_alerts(self) -> dict[str, str]:
        """Return the alerts of this replica's self-checks, by model or `DEVICE`."""
        return self._self_check_alerts

    async def finish_calls(self) -> None:
        """Wait for the calls that are running now. If one hangs, this ends only with the replica."""
        for number in self._watchdog.running.copy():
            while number in self._watchdog.running:
                await asyncio.sleep(CALL_POLL_S)

    async def gpu_reservation(self) -> GpuReservation:
        """Return this replica's GPU and its share of it."""
        return self._reservation

    # --- Called by Ray Serve ------------------------------------------------------------------------------------------

    async def check_health(self) -> None:
        """Raise if Serve should replace this replica: its device is lost, or a call hangs and it may restart."""
        self._server.check_health()

        hang = self._watchdog.hang()
        if hang and self._restarts_if_hung:
            raise RuntimeError(hang)

        if hang and not self._was_hung:
            log.warning("%s", hang)
        self._was_hung = bool(hang)

    async def __del__(self) -> None:
        """Finish the batches in flight, and close the connections."""
        if not self._watchdog.hang():
            await self._server.close()


class HostedReplica:
    """A replica that calls a hosted model. Its batches run concurrently, and take no share of a node.

    Args:
        pool: The plan's models, inputs and classes.
        placement: The model to call, with its batch size and its number of concurrent batches.
        price: The provider's price.
        base_dir: The folder of the project's code.
    """

    def __init__(self, pool: Pool, placement: Placement, price: ApiPrice, base_dir: str) -> None:
        write_to_serves_log()
        self._price = price

        batches = placement.calls_at_once or 1
        self._threads = ThreadPoolExecutor(batches, thread_name_prefix=placement.member)

        # All items are sent at once, unless the model has a limit of its own.
        member = pool.member(placement.member)
        self._runner = make_runner(member, pool, Path(base_dir or "."), requests=batches * placement.batch_size)
        self._runner.load()

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Answer a batch of shape (items, *input_shape), with its fees. An item whose request has failed gets NaN."""
        reply = await asyncio.get_running_loop().run_in_executor(self._threads, self._runner.ask, batch)
        fees_usd, unpriced = item_fees_usd(self._price, reply)

        return MemberReply(
            reply.probs,
            busy_s=0.0,
            fee_usd=float(fees_usd.sum()),
            item_fees_usd=fees_usd,
            tokens=reply.tokens,
            item_unpriced=unpriced,
        )


def device_alert(placement: Placement, planned: Device | None) -> str:
    """Return an alert if this process has another GPU model than planned. A logical GPU has no model."""
    if planned is None or not planned.gpu:
        return ""

    model = own_gpu_model()
    if not model or accelerators.is_same(model, planned.gpu):
        return ""

    return (
        f"A replica of {placement.deployment} started on the GPU {model} instead of the planned {planned.gpu}, so its "
        "price, speed and memory may differ from the plan. Correct the node's labels or `machines`, and deploy again."
    )
