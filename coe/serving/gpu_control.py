"""Carries out the decisions of `coe.serving.gpu_packing` on the connected cluster."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from coe.cost.gpu_count import ray_share
from coe.router.preemption import Gpu
from coe.serving.cluster import private_api, private_controller
from coe.serving.cluster.autoscaler import read_autoscaler
from coe.serving.cluster.deployment_names import with_prefix
from coe.serving.cluster.nodes import living
from coe.serving.cluster.pending import deployment_states
from coe.serving.cluster.serve_state import application_details
from coe.serving.gpu_packing import START_S, GpuUsage


class GpuControl:
    """The GPUs and replicas of one cascade. `coe.serving.gpu_packing.Control` describes the methods."""

    def __init__(self, application: str, prefix: str = "") -> None:
        self._application = application
        self._prefix = prefix

    async def read_usage(self) -> GpuUsage | None:
        """Return the application's replicas and the free GPUs, or None if no replica is pending."""
        return await asyncio.to_thread(self._read_usage)

    def _read_usage(self) -> GpuUsage | None:
        details = application_details().get(self._application, {})
        application = {"deployments": with_prefix(self._prefix, details.get("deployments", {}))}
        if not any(state.pending for state in deployment_states(application).values()):
            return None

        autoscaler = read_autoscaler()
        return GpuUsage(
            application,
            living(ray.nodes()),
            {node_id: free.get("GPU", 0.0) for node_id, free in private_api.available_resources_per_node().items()},
            is_growing=autoscaler is not None and bool(autoscaler.starting),
            can_grow=autoscaler is not None,
            leaving=private_controller.leaving_nodes(),
        )

    @asynccontextmanager
    async def reserve(self, gaps: Sequence[Gpu], target: Gpu | None = None) -> AsyncIterator[None]:
        """Fill gaps with idle actors, which end with the context or with this process.

        Ray gives an actor the smallest gap that is large enough. Among equal ones it may choose that of `target`, so
        this is filled too, and the actor that got it ends at once.

        Raises:
            TimeoutError: If a gap is no longer free.
        """
        rivals = [gap for gap in gaps if target and gap.node_id == target.node_id and gap.has_room(target.free)]
        filled = [*gaps, target] if target and rivals else gaps

        actors = await asyncio.to_thread(lambda: [_fill(gap) for gap in filled])
        try:
            async with asyncio.timeout(START_S):
                gpu_ids = await asyncio.gather(*(actor.gpu_id.remote() for actor in actors))

            for actor, gap, gpu_id in zip(actors, filled, gpu_ids, strict=True):
                if (gap is target or gap in rivals) and all(gpu_id != rival.gpu_id for rival in rivals):
                    await asyncio.to_thread(ray.kill, actor)
            yield
        finally:
            await asyncio.to_thread(lambda: [ray.kill(actor) for actor in actors])

    @asynccontextmanager
    async def request_node(self, share: float, selector: Mapping[str, str]) -> AsyncIterator[None]:
        """Keep an actor waiting for a share of a GPU, so that the autoscaler adds a node with these labels."""
        actor = await asyncio.to_thread(_start_placeholder, num_gpus=share, label_selector=dict(selector))
        try:
            yield
        finally:
            await asyncio.to_thread(ray.kill, actor)

    async def migrate(self, deployment: str, replica: str) -> None:
        """Start a successor for a replica, which stops once that runs."""
        await asyncio.to_thread(
            private_controller.migrate_replica, self._application, self._prefix + deployment, replica
        )

    async def cancel_migration(self, deployment: str) -> None:
        """Keep the replica, and remove its successor."""
        await asyncio.to_thread(private_controller.cancel_migration, self._application, self._prefix + deployment)

    async def restart(self, deployment: str, replica: str) -> None:
        """Stop a replica before its successor starts, unless it is the only one running."""
        await asyncio.to_thread(
            private_controller.restart_replica, self._application, self._prefix + deployment, replica
        )

    async def cancel_compaction(self) -> None:
        """Make Ray Serve give up emptying a node."""
        await asyncio.to_thread(private_controller.cancel_compaction)


def _fill(gap: Gpu) -> Any:
    on_node = NodeAffinitySchedulingStrategy(gap.node_id, soft=False)
    return _start_placeholder(num_gpus=ray_share(gap.free), scheduling_strategy=on_node)


def _start_placeholder(**options: Any) -> Any:
    # A local class is pickled by value, so its process imports neither `coe` nor Ray Serve.
    class GpuPlaceholder:
        def gpu_id(self) -> str:
            return ",".join(map(str, ray.get_gpu_ids()))

    return ray.remote(GpuPlaceholder).options(num_cpus=0, **options).remote()
