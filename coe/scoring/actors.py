"""The workers of a scoring pass as Ray actors, each with one device of the planned instance type."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError

from coe.cost.machines import name_of
from coe.errors import CoeError, Problem, Unavailable
from coe.scoring.items import Items
from coe.scoring.store import Scores
from coe.scoring.workers import MAX_LOSSES, POLL_S, ModelCall, Scorer, WorkerLost, describe_error
from coe.serving.cluster.labels import NODE_TYPE_LABEL, label_value, replica_options
from coe.serving.cluster.nodes import NODE_ID_LABEL, Node, Selector, possible_offers
from coe.serving.inventory import read_nodes
from coe.types import Offer

NODE_TIMEOUT_S = 900.0
"""The longest wait without any node of the planned type, in which an autoscaler can add one."""
NOTIFY_AFTER_S = 20.0


class _Scorer:
    def node_id(self) -> str:
        return str(ray.get_runtime_context().get_node_id())

    def load(self, call: ModelCall, offer: Offer) -> None:
        from coe.serving.model_loading import device_of, loaded_on

        self._call = call
        self._runner = loaded_on(device_of(offer, 1.0), call.member, call.pool, Path("."))
        call.warm_up(self._runner)

    def score(self, items: Items) -> Scores:
        return self._call.score(self._runner, items)


def nodes_of(offer: Offer, offers: Sequence[Offer]) -> list[Node]:
    """Return the connected cluster's nodes that match this instance type and no other among `offers`."""
    return [node for node in read_nodes() if possible_offers(node, offers) == [offer] and node.cpus + node.gpus]


def ambiguous_node_problem(offers: Sequence[Offer]) -> Problem | None:
    """Return the problem of a node that could be several of these instance types, or None if there is no such node."""
    for node in read_nodes():
        candidates = [name_of(offer).removeprefix("/") for offer in possible_offers(node, offers)]
        if len(candidates) > 1 and node.cpus + node.gpus:
            rule = f"a node with {node.hardware} could be {' or '.join(candidates)}, so its price is unknown"
            remedy = f"name its type, as in `machines: [{candidates[0]}]`, or label the nodes with {NODE_TYPE_LABEL}"
            return Problem("coe.yaml: machines", rule, remedy=remedy)
    return None


class ScoringActors:
    """The actors of one pass. They exist only during it, so that an autoscaler can release their nodes afterward.

    Args:
        call: The model to run.
        offer: The planned instance type.
        offers: All instance types of the project, by which nodes are identified.
        package_uri: The URI of the model's code and weights.
        notify: Shows a message to the user.
        device: The CPU side of a GPU node, if the model runs there.
    """

    def __init__(
        self,
        call: ModelCall,
        offer: Offer,
        offers: Sequence[Offer],
        package_uri: str | None,
        notify: Callable[[str], None],
        device: Offer | None = None,
    ) -> None:
        self._call = call
        self._offer = offer
        self._device = device or offer
        self._offers = offers
        self._notify = notify

        runtime_env = {"runtime_env": {"working_dir": package_uri}} if package_uri else {}
        self._options = replica_options(self._device, 1.0) | runtime_env
        self._node_ids: dict[object, str] = {}  # by worker
        self._last_had_node_s = time.monotonic()
        self._has_notified = False
        self._failed_loads = 0

    def count_nodes(self) -> int:
        """Return the number of nodes that hold an actor."""
        return len(set(self._node_ids.copy().values()))

    @contextmanager
    def start(self, stop: threading.Event) -> Iterator[Scorer]:
        """Wait until Ray has placed an actor, and load the model there. This is a `ModelLoader`."""
        selector = self._selector()
        worker = object()
        actor = ray.remote(_Scorer).options(**self._options | {"label_selector": selector}).remote()
        try:
            node_id_ref = actor.node_id.remote()
            while not ray.wait([node_id_ref], timeout=POLL_S)[0]:
                if stop.is_set() or selector != self._selector():
                    raise WorkerLost
                self._check_wait_time()

            self._load(actor, node_id_ref, worker, stop)
            yield lambda items: self._get(actor.score.remote(items), stop)
        finally:
            if self._node_ids.pop(worker, None):
                self._last_had_node_s = time.monotonic()
            if ray.is_initialized():
                ray.kill(actor)

    def _load(self, actor: Any, node_id_ref: Any, worker: object, stop: threading.Event) -> None:
        try:
            self._node_ids[worker] = self._get(node_id_ref, stop)
            self._get(actor.load.remote(self._call, self._device), stop)
        except WorkerLost as error:
            self._failed_loads += 1
            if self._failed_loads > MAX_LOSSES * self._device.devices_per_node and not stop.is_set():
                message = f"{self._call.member.name} does not start on {self._offer.node_type}: {error}"
                raise Unavailable(message) from None
            raise
        self._failed_loads = 0

    def _selector(self) -> Selector:
        """Return the label selector for the pass's actors.

        Nodes that are identified by their hardware are selected by ID. Nodes that do not exist yet can only be
        requested by label, because an autoscaler knows nothing of a node group but its declared labels and resources.
        """
        nodes = nodes_of(self._offer, self._offers)
        if any(not node.node_type for node in nodes):
            return {NODE_ID_LABEL: f"in({','.join(sorted(node.id for node in nodes))})"}
        return {NODE_TYPE_LABEL: label_value(self._offer.machine_type)}

    def _autoscaler_hint(self) -> str:
        """Return the condition under which an autoscaler adds a node for the waiting actors."""
        label = f"{NODE_TYPE_LABEL}={label_value(self._offer.machine_type)}"
        if NODE_TYPE_LABEL in self._selector():
            return f"An autoscaler adds one only if its node group declares the label {label}."
        return (
            f"An autoscaler adds one only if its node group and all present nodes of this type have the label {label}."
        )

    def _check_wait_time(self) -> None:
        """Notify the user, and later raise `Unavailable`, if the pass has been without any node for too long."""
        waited_s = 0.0 if self._node_ids else time.monotonic() - self._last_had_node_s
        node_type = self._offer.node_type
        if waited_s > NODE_TIMEOUT_S:
            remedy = f"add one, then run the same command to resume. {self._autoscaler_hint()}"
            raise Unavailable(f"the Ray cluster has no free {node_type} node; {remedy}")

        if waited_s > NOTIFY_AFTER_S and not self._has_notified:
            self._has_notified = True
            minutes = NODE_TIMEOUT_S / 60
            self._notify(f"Waiting up to {minutes:.0f} min for a free {node_type} node. {self._autoscaler_hint()}")

    def _get(self, object_ref: Any, stop: threading.Event) -> Any:
        """Wait for the result of an actor's method, and translate Ray's errors."""
        while not ray.wait([object_ref], timeout=POLL_S)[0]:
            if stop.is_set():
                raise WorkerLost

        try:
            return ray.get(object_ref)
        except RayTaskError as error:
            if isinstance(error.cause, CoeError):
                raise error.cause from None
            message = f"{self._call.member.name} on {self._offer.node_type}: {describe_error(error.cause)}"
            raise Unavailable(message) from None
        except RayError as error:
            raise WorkerLost(describe_error(error)) from None
