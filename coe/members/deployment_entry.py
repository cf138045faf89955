"""The entry of a model that is a Ray Serve deployment.

    large: {application: letters, replica: aws/g6.xlarge}           # a running application, which stays its owner's
    large: {bound: saved-models/large.pkl, replica: aws/g6.xlarge}  # from `Project.create`; coe runs it

The keys of the replica's hardware and price are not options of the member, so that a new price repeats no calls.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, Self

from pydantic import Field, StrictBool, model_validator

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.data.labels import folded
from coe.io.storage import files
from coe.types import FrozenModel, Member, Plan, Pool
from coe.types.hardware import ServerScaling

KINDS = ("application", "bound")
REPLICA_KEYS = ("replica", "gpus", "cpus", "usd_per_hour")


class DeploymentOptions(FrozenModel):
    """The options of a model that is a Ray Serve deployment."""

    application: str | None = Field(default=None, min_length=1)
    """The name of a running application."""
    bound: str | None = None
    """The pickle of a bound deployment, which `Project.create` writes."""
    deployment: str | None = None
    """The deployment to call. The default is the application's ingress."""
    replicas_of: str | None = None
    """The deployment whose replicas are timed and billed. The default is `deployment`, or the only one."""
    method: str | None = Field(default=None, pattern=r"^[A-Za-z_]\w*$")
    """The method to call, instead of `__call__`."""
    batch: StrictBool = False
    """Whether a call takes a whole batch, and returns one output per item. By default, it takes one item."""
    output: str | None = None
    """The key that holds the class or the probabilities, if the output is a dict."""
    call: str | None = None
    """An `async def call(handle, item)` that makes the call and returns the output, as `module:function`."""
    version: str | int | None = None
    """Any value. Change it when the application serves another model, so that its answers are collected again."""

    @model_validator(mode="after")
    def _has_one_kind(self) -> Self:
        if (self.application is None) == (self.bound is None):
            raise ValueError("must have either `application` or `bound`")
        return self


class ReplicaSettings(FrozenModel):
    """The settings of a running deployment, with the names and defaults of Ray Serve."""

    version: Literal[1, 2] = 2
    num_gpus: float = 0.0
    num_cpus: float = 1.0
    max_ongoing_requests: int = 5
    max_queued_requests: int = -1
    scaling: ServerScaling | Literal["fixed"] | None = None
    """None if it is unknown, as in version 1."""


def is_deployment(entry: object) -> bool:
    """Return whether an entry under `models` is a Ray Serve deployment."""
    return isinstance(entry, Mapping) and any(kind in entry for kind in KINDS)


def deployment_options(where: str, entry: Mapping[str, Any], common_keys: tuple[str, ...]) -> dict[str, Any]:
    """Return the member's options from an entry, or raise `InvalidInput`."""
    known = [*DeploymentOptions.model_fields, *REPLICA_KEYS, *common_keys, "multi_label"]
    for key in entry:
        if key not in known:
            remedy = did_you_mean(key, known) or f"remove it; valid keys: {', '.join(known)}"
            raise InvalidInput(Problem(f"{where}.{key}", "is not a key of a Ray Serve deployment", remedy=remedy))

    if "replica" not in entry and "usd_per_hour" not in entry:
        remedy = "add its instance type, as in `replica: aws/g6.xlarge`, or its price, as in `usd_per_hour: 0.80`"
        raise InvalidInput(Problem(where, "must say what hardware one replica takes", remedy=remedy))

    given = {key: value for key, value in entry.items() if key in DeploymentOptions.model_fields}
    return files.validated(where, given, DeploymentOptions).model_dump(exclude_defaults=True)


def with_corrected_reading(member: Member, pool: Pool) -> Member:
    """Add a suffix to the `version` of a deployment whose `output` names the first of two classes.

    Answers that are stored without the suffix are inverted, because they took that number for the probability of the
    second class. The suffix is part of the model's fingerprint, so they are collected again.
    """
    if not member.traits.is_deployment or member.score is not None or pool.labels or len(pool.classes) != 2:
        return member

    options = options_of(member)
    if options.output is None or folded(options.output) != folded(pool.classes[0]):
        return member
    return member.model_copy(update={"options": member.options | {"version": f"{options.version}, read by name"}})


def running_applications(plan: Plan) -> list[Member]:
    """Return the models that a plan calls in an application that is not its own."""
    members = (plan.pool.member(placement.member) for placement in plan.placements if placement.calls_deployment)
    return [member for member in members if "application" in member.options]


def options_of(member: Member) -> DeploymentOptions:
    """Return the options of a member whose runner is `deployment`."""
    return files.validated(f"model '{member.name}'", member.options, DeploymentOptions)
