"""Heartbeats between the gateway and its servers, through the key-value store of Ray's head.

Unlike Serve's handles they work while a replica starts and while it drains, and they show a lost machine within seconds.
"""

from __future__ import annotations

import json
import uuid
from collections import Counter
from typing import Any, Literal

import ray

from coe.serving.cluster import private_api
from coe.serving.cluster.labels import NODE_TYPE_LABEL

EVERY_S = 0.5
MISSED = 20
"""Readings without a new heartbeat after which its sender counts as gone. Readings are counted, not seconds, so that neither
clocks that differ nor a head that was away make everybody look dead."""
FORGOTTEN = 600
TIMEOUT_S = 5.0
_NAMESPACE = b"coe"


def node_types() -> Counter[str]:
    """Node type -> the machines that the cluster has."""
    return Counter(node["Labels"].get(NODE_TYPE_LABEL, "") for node in ray.nodes() if node["Alive"])


class Heartbeats:
    """The heartbeats of one kind of sender in one application. Methods raise Ray's errors where its head does not answer."""

    def __init__(self, application: str, senders: Literal["servers", "gateways"]) -> None:
        self._store = private_api.internal_kv_get_gcs_client()
        self._prefix = f"{application} {senders} ".encode()
        self._own, self._sent = self._prefix + uuid.uuid4().hex.encode(), 0
        self._seen: dict[bytes, tuple[bytes, int]] = {}
        """Sender -> its latest heartbeat, and the readings since it came."""

    def send(self, content: Any) -> None:
        """Replace this sender's heartbeat."""
        self._sent += 1
        self._store.internal_kv_put(self._own, json.dumps([self._sent, content]).encode(), True, _NAMESPACE, TIMEOUT_S)

    def leave(self) -> None:
        """Remove this sender's heartbeat."""
        self._store.internal_kv_del(self._own, False, _NAMESPACE, TIMEOUT_S)

    def read(self) -> list[Any]:
        """The contents of the senders that this reader has seen alive lately; so none at its first reading."""
        keys = self._store.internal_kv_keys(self._prefix, _NAMESPACE, TIMEOUT_S)
        beats = self._store.internal_kv_multi_get(keys, _NAMESPACE, TIMEOUT_S) if keys else {}
        before, self._seen = self._seen, {}
        for key, beat in beats.items():
            last, missed = before.get(key, (beat, MISSED))
            self._seen[key] = beat, missed + 1 if beat == last else 0
            if self._seen[key][1] > FORGOTTEN:
                self._store.internal_kv_del(key, False, _NAMESPACE, TIMEOUT_S)
        return [json.loads(beat)[1] for beat, missed in self._seen.values() if missed < MISSED]
