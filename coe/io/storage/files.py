"""Read and write `coe`'s own YAML and JSON files, which begin with `kind` and `version`.

Reading returns a frozen model of `coe.types`, or raises an `InvalidInput` that lists every error. A `.json` file is
JSON, and any other is YAML. This module also exports the package's other readers and writers.
"""

from __future__ import annotations

import json
import pkgutil
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from coe.errors import InvalidInput, Problem
from coe.io.storage.atomic import check_place, write_atomically, write_text
from coe.io.storage.migrations import migrate
from coe.io.storage.parsing import LineNumbers, dotted, parse_mapping, read_text
from coe.io.storage.predictions import read_npz, read_predictions, write_predictions
from coe.io.storage.validation import validate, wrong_kind_error
from coe.types import (
    Access,
    Audits,
    BearerTokens,
    Cascade,
    Costs,
    Fleet,
    Front,
    FrozenModel,
    LedgerLimits,
    Looks,
    Plan,
    Pool,
    Prices,
    Profiles,
    Scaling,
    Scenario,
    Tracing,
    Workload,
)
from coe.types.records import Bench
from coe.types.tables import PredictionTable

__all__ = [
    "KINDS",
    "LAZY_KINDS",
    "check_place",
    "dotted",
    "load_keys",
    "parsed",
    "read",
    "read_any",
    "read_npz",
    "read_plain",
    "read_predictions",
    "read_prices",
    "read_text",
    "to_yaml",
    "validated",
    "write",
    "write_atomically",
    "write_predictions",
    "write_text",
    "yaml_mapping",
]

KINDS: dict[str, type[FrozenModel]] = {
    "pool": Pool,
    "cascade": Cascade,
    "profiles": Profiles,
    "prices": Prices,
    "fleet": Fleet,
    "workload": Workload,
    "plan": Plan,
    "scenario": Scenario,
    "scaling": Scaling,
    "front": Front,
    "looks": Looks,
    "costs": Costs,
    "bench": Bench,
    "access": Access,
    "audits": Audits,
    "tokens": BearerTokens,
    "ledger_limits": LedgerLimits,
    "tracing": Tracing,
}
"""The class for each value of a file's `kind` key."""
LAZY_KINDS = {
    "observations": "coe.types.observations:Observations",
    "used_samples": "coe.types.seen:UsedSamples",
    "earlier_fronts": "coe.project.stages.earlier_fronts:EarlierFronts",
    "server_speeds": "coe.types.servers:ServerSpeeds",
    "server_plan": "coe.types.servers:ServerPlan",
    "server_forecast": "coe.placement.servers.forecast:Forecast",
    "timings": "coe.cost.estimate:CoreTimes",
    "threads": "coe.members.profiling.threads:ThreadSpeedups",
    "gpu_fitness": "coe.members.devices.fitness:GpuFitness",
    "graph_use": "coe.types.shapes:GraphUse",
    "token_counts": "coe.project.stages.item_sizes:TokenCounts",
    "report": "coe.ledger.report.types:Report",
    "live": "coe.ledger.report.live.types:LiveView",
    "service": "coe.project.running:RunningService",
    "cluster": "coe.serving.cluster.local_cluster:ClusterState",
    "drift_state": "coe.serving.drift_state:DriftState",
    "fleet_plan": "coe.types.fleets:FleetPlan",
    "job": "coe.types.jobs:Job",
    "deployment": "coe.deploy.services.deployment_record:DeploymentRecord",
    "round": "coe.project.stages.round_files:RoundSettings",
    "rounds": "coe.project.rounds:Rounds",
    "verdict": "coe.project.verdicts:Verdict",
    "student": "coe.members.students.training:StudentRecord",
}
"""Further kinds, whose classes are imported only when `read_any` meets such a file."""


def read[ModelT: FrozenModel](path: str | Path, noun: type[ModelT]) -> ModelT:
    """Read a file of the kind that the class `noun` describes.

    Raises:
        InvalidInput: With every error in the file.
        WrongKind: If the file is readable but has another kind.
    """
    data, line_numbers = load_keys(path)

    expected = str(noun.model_fields["kind"].default)
    if data.get("kind") != expected:
        raise wrong_kind_error(path, data.get("kind"), expected)
    return validate(Path(path), data, line_numbers, noun)


def read_plain[ModelT: FrozenModel](path: str | Path, model: type[ModelT]) -> ModelT:
    """Read a file that has no `kind` key, such as `coe.yaml`."""
    data, line_numbers = load_keys(path)
    return validate(Path(path), data, line_numbers, model)


def read_any(path: str | Path) -> Any:
    """Read any coe file and return the object that it describes.

    Args:
        path: A YAML or JSON file with a `kind` key, or an `.npz` prediction table.

    Returns:
        An instance of the class that `kind` names, such as `Plan`, or a `PredictionTable`.

    Raises:
        InvalidInput: The file is missing, malformed or of an unknown kind.

    >>> coe.write("costs.yaml", coe.Costs(source="my bill", per_call={"small": 0.0001, "large": 0.004}))
    >>> coe.read("costs.yaml").per_call["large"]
    0.004
    """
    if Path(path).suffix == ".npz":
        return read_predictions(path)

    data, line_numbers = load_keys(path)
    kind = data.get("kind")
    if not isinstance(kind, str) or kind not in KINDS | LAZY_KINDS:
        raise wrong_kind_error(path, kind, " or ".join(KINDS | LAZY_KINDS))

    model: type[FrozenModel] = KINDS.get(kind) or pkgutil.resolve_name(LAZY_KINDS[kind])
    return validate(Path(path), data, line_numbers, model)


def read_prices(path: str | Path) -> Prices:
    """Read a price list, or a fleet whose node counts become the quotas."""
    data, line_numbers = load_keys(path)

    kind = data.get("kind")
    if kind == "fleet":
        return validate(Path(path), data, line_numbers, Fleet).prices
    if kind == "prices":
        return validate(Path(path), data, line_numbers, Prices)
    raise wrong_kind_error(path, kind, "prices or fleet")


def validated[ModelT: FrozenModel](where: str, data: Mapping[str, Any], model: type[ModelT]) -> ModelT:
    """Build a model from values that were read elsewhere. Errors name `where` as their location."""
    return validate(Path(where), dict(data), {}, model)


def yaml_mapping(path: str | Path) -> dict[str, Any]:
    """Read any YAML mapping, such as a Ray config, without validating it."""
    data, _ = load_keys(path)
    return data


def parsed(path: Path) -> dict[str, Any]:
    """Read a YAML or JSON mapping as it was written, without its migrations."""
    data, _ = parse_mapping(path)
    return data


def write(path: str | Path, noun: FrozenModel | PredictionTable, comment: str = "") -> None:
    """Write a plan, cascade or other coe object to a YAML or JSON file.

    Args:
        path: The output file. It is written as JSON if it ends in `.json`, and as YAML otherwise. The file of a
            `PredictionTable` must end in `.npz`.
        noun: The object to write. Keys follow the order of its fields, and None values are omitted.
        comment: Text for a comment at the top of a YAML file.

    >>> coe.write("plan.json", coe.open(".").plan())
    >>> coe.read("plan.json") == coe.open(".").plan()
    True
    """
    if isinstance(noun, PredictionTable):
        if Path(path).suffix != ".npz":
            raise InvalidInput(Problem(str(path), "must end in .npz to hold a prediction table"))
        write_predictions(path, noun)
        return

    data = noun.model_dump(mode="json", exclude_none=True)

    if Path(path).suffix == ".json":
        text = json.dumps(data, indent=1, allow_nan=False) + "\n"
    else:
        header = "".join(f"# {line}\n" for line in comment.splitlines())
        text = header + to_yaml(data)

    write_text(path, text, is_secret=isinstance(noun, BearerTokens))


def to_yaml(data: Any) -> str:
    """Format data as YAML, with keys in their original order."""
    return yaml.dump(data, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=110)


_NOT_A_STRING_IN_GO = re.compile(
    r"[yn]|[-+]?(0x[0-9a-f]+|0o[-+]?[0-7]+|0b[-+]?[01]+|(\.[0-9]+|[0-9]+\.?[0-9]*)(e[-+]?[0-9]+)?)", re.IGNORECASE
)


class PortableDumper(yaml.SafeDumper):
    """A `SafeDumper` whose output Kubernetes reads as PyYAML does. It writes no anchors.

    Go's parser takes more plain scalars for booleans and numbers, such as `N`, `08` and `1e3`, so these are quoted.
    """

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002  # the base class names it
        return True

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        if tag == self.DEFAULT_SCALAR_TAG and _NOT_A_STRING_IN_GO.fullmatch(value.replace("_", "")):
            style = "'"
        return super().represent_scalar(tag, value, style)


class _Dumper(PortableDumper):
    """Puts lists of scalars on one line."""

    def represent_sequence(self, tag: str, sequence: Any, flow_style: bool | None = None) -> yaml.SequenceNode:
        flow_style = all(not isinstance(item, dict | list) for item in sequence)
        return super().represent_sequence(tag, sequence, flow_style=flow_style)


def load_keys(path: str | Path) -> tuple[dict[str, Any], LineNumbers]:
    """Parse a file, and apply its migrations."""
    path = Path(path)
    data, line_numbers = parse_mapping(path)
    return migrate(data, str(path)), line_numbers
