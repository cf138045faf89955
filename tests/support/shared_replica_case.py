"""An ensemble whose preprocessing costs more than its networks. Its items are row numbers of `TABLE`."""

from __future__ import annotations

import numpy as np

from coe.members.base import BatchReply, Runner
from coe.members.preprocessing import Step, apply_steps
from coe.types import BatchTiming, Member, Prices, Profiles
from tests.support import factories
from tests.support.plan_case import place

TABLE = factories.table(n=400)
CASCADE = factories.cascade(rule="vote", quorum=2)
ENSEMBLE = CASCADE.tiers[0].members
PREPROCESSING = "preprocessing/middle+other+small"

GEOMETRY = {"middle": "crop", "other": "crop", "small": "small crop", "large": "stretch"}
NETWORK_S = {"middle": 0.0004, "other": 0.0003, "small": 0.0002, "large": 0.006}
DECODE_S = 0.006
RESIZE_S = 0.001

PRICES = Prices(offers=(factories.offer(),))


class StepRunner(Runner):
    """Replays `TABLE` in two steps. It lists them in `calls`, and fails on the row in the option `fails_on`."""

    def __init__(self, member, _pool, _base_dir):
        self._member = member
        self.calls = []

    def preprocessing(self):
        return Step("decode", self.decode), Step(GEOMETRY[self._member.name], self.resize)

    def decode(self, row):
        self.calls.append("decode")
        return str(int(row[0]))

    def resize(self, decoded):
        self.calls.append(GEOMETRY[self._member.name])
        return int(decoded)

    def classify_preprocessed(self, inputs):
        if self._member.options.get("fails_on") in inputs:
            raise ValueError("a bad weight")
        return BatchReply(recorded(self._member.name, inputs))

    def predict(self, batch):
        return self.classify_preprocessed([apply_steps(self.preprocessing(), row) for row in batch]).probs

    def load(self):
        pass

    def close(self):
        pass

    def memory_gib(self):
        return 0.1


def recorded(member, rows):
    return TABLE.probs[list(rows), TABLE.members.index(member)]


def batch_of(rows):
    return np.array(rows, dtype=np.float32)[:, np.newaxis]


def step_pool(**options):
    """Return the pool, given the options of some models."""
    members = (Member(name=name, runner=f"{__name__}:StepRunner", options=options.get(name, {})) for name in GEOMETRY)
    return factories.pool().model_copy(update={"members": tuple(members)})


def gpu_profile(member, gpu="T4", slowdown=1.0):
    timings = []
    for size in (1, 8):
        host_s = size * (DECODE_S + RESIZE_S)
        batch_s = host_s + 0.001 + size * slowdown * NETWORK_S[member]
        timings.append(BatchTiming(batch_size=size, latency_p50_s=batch_s, latency_p99_s=batch_s, host_s=host_s))

    step_s = {"decode": DECODE_S, GEOMETRY[member]: RESIZE_S}
    profile = factories.profile(member, gpu, 1.0, decodes_in_threads=True, step_s=step_s)
    return profile.model_copy(update={"timings": tuple(timings)})


PROFILES = Profiles(profiles=tuple(map(gpu_profile, GEOMETRY)))


def plan_of(cascade=CASCADE, profiles=PROFILES, prices=PRICES, rate_per_s=400.0, latency_s=2.0, pool=None, **options):
    workload = factories.workload(rate_per_s=rate_per_s, latency_s=latency_s, max_accuracy_loss=0.001)
    inputs = (pool or step_pool(), [cascade], TABLE, profiles, prices, workload)
    return place(*inputs, inputs={}, uncertified=True, reasons=False, **options)
