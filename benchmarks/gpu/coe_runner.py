"""A network as a replica of a default plan runs it, and the planner's estimate of that.

`CoeRunner` also works with the `coe` of release 0.12.0, whose plans have no `gpu_precision`.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.gpu.networks import CLASSES, Network
from coe.cost.capacity import service_s
from coe.cost.estimate import extended_to
from coe.cost.local_machine import offers_here
from coe.cost.machines import HERE
from coe.members.devices.local_hardware import hardware
from coe.members.images.options import with_fast_preprocessing
from coe.members.preprocessing import apply_steps
from coe.members.profiling.estimate import core_times, profiles_on
from coe.members.shorthand import member_from
from coe.serving.model_loading import loaded, replica_device
from coe.types import Member, Offer, Placement, Pool, Prices, Probabilities

NAME = "network"


class CoeRunner:
    """The runner of a replica that has this machine's GPU to itself."""

    def __init__(self, network: Network, folder: Path, batch_size: int, engine: str | None = None) -> None:
        self._is_text = network.is_text

        offer = this_machine()
        load = {"replicas": 1, "traffic": 1, "expected_batch": 1, "expected_busy_s": 0.001, "utilisation": 0.1}
        placement = Placement(member=NAME, node_type=offer.node_type, batch_size=batch_size, share=1.0, **load)

        pool = planned_pool(network, folder, engine)
        self._runner = loaded(pool, placement, str(folder.parent), replica_device(placement, offer), _refuse)

    def prepare(self, items: Sequence[Any]) -> Any:
        """Return texts as a batch, or the crops of image files."""
        if self._is_text:
            return _as_batch(items)

        crops = {file: apply_steps(self._runner.preprocessing(), _as_batch([file])[0]) for file in set(items)}
        return [crops[file].copy(order="K") for file in items]

    def predict(self, batch: Any) -> Probabilities:
        """Return the probabilities."""
        reply = self._runner.ask(batch) if self._is_text else self._runner.ask_preprocessed(batch)
        return reply.probs


def estimate_s(
    network: Network, folder: Path, items: Sequence[Any], sizes: Sequence[int], engine: str | None = None
) -> dict[int, float]:
    """Return the planner's time for what `CoeRunner.predict` does, by batch size. It does not use the GPU."""
    pool = planned_pool(network, folder, engine)
    [member] = pool.members

    times = core_times(member, pool, folder.parent, _as_batch(items), max_seconds=0)
    times = times.model_copy(update={"gpu_precision": member.gpu_precision})
    if not network.is_text:  # decoding is not timed
        times = times.model_copy(update={"host_item_s": 0.0, "step_shares": None})

    offer = this_machine()
    profiles = profiles_on([times], Prices(offers=(offer,))).profiles
    profile = next(profile for profile in profiles if profile.accelerator == offer.accelerator)

    profile = extended_to(profile, 2 * max(sizes))
    return {size: service_s(profile, size) for size in sizes if size <= profile.timings[-1].batch_size}


def planned_pool(network: Network, folder: Path, engine: str | None) -> Pool:
    """Return the pool of a plan for a model without `precision`, whose certificate covers float16."""
    entry = {network.library: folder.name} | ({"engine": engine} if engine else {})
    member = member_from(NAME, entry, folder.parent)
    if "gpu_precision" in Member.model_fields:
        member = member.model_copy(update={"gpu_precision": "float16"})

    if network.is_text:
        member = member.model_copy(update={"tokenization": "pipelined"})
        return Pool(classes=CLASSES, input_shape=(1,), input_dtype="text", members=(member,))
    return Pool(classes=CLASSES, input_shape=(1,), input_dtype="picture", members=(with_fast_preprocessing(member),))


def this_machine() -> Offer:
    """Return the offer of `machines: here`, with its first GPU type."""
    return offers_here({HERE: 1.0}, hardware())[0]


def _refuse(alert: str) -> None:
    """Fail if a replica does not run as planned, so that no fallback is timed under the planned engine's name."""
    raise RuntimeError(alert)


def _as_batch(items: Sequence[Any]) -> Any:
    return np.array([[item] for item in items], dtype=object)
