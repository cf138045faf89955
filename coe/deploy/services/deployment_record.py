"""The record in `.coe` from which a project is deployed without its data.

It holds the certified plan and the few settings of a service that are derived from the rows, but no row.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from typing import Literal

from coe.io.storage.migrations.project_file import equivalent_spellings, migrate_digests, migrate_users_file
from coe.io.storage.validation import validate
from coe.project.cache import digest, file_digest
from coe.project.file import FILE, ProjectFile, parse_settings
from coe.project.folder import ProjectFolder
from coe.project.inherited_keys import load_project_keys
from coe.project.written_keys import without_repeated_defaults
from coe.types import Audits, FrozenModel, Member, Plan, Prices
from coe.types.clients import ClientSettings

RECORD_FILE = "deployment.json"
PLANNED_SERVICE_KEYS = ("scaling", "degraded", "audits", "request_format", "router_time")
"""The keys of `service` that the record depends on. The others, such as the port, are read when it is deployed."""


class DeploymentRecord(FrozenModel):
    """The plan and the data-derived settings that a deployment needs.

    Attributes:
        settings: The digest of each key of `coe.yaml` that the record depends on.
        plan: The plan, with its certificate and the fingerprints of its models.
        prices: The instance types that a cluster's nodes may be.
        audits: The audits, with their alert thresholds.
        clients: The settings for clients of other APIs.
        features: The names of the numeric columns, in the models' order.
        is_withheld: Whether the plan's column examples are synthetic, because the rows were withheld.
        inputs: The digests of the files that those keys name, and of a varying load, if they were recorded.
        found_values: Descriptions of the withheld values in the plan's files, by path, if those were searched.
    """

    kind: Literal["deployment"] = "deployment"
    version: Literal[1] = 1
    settings: dict[str, str]
    plan: Plan
    prices: Prices
    audits: Audits | None = None
    clients: ClientSettings
    features: tuple[str, ...] = ()
    is_withheld: bool = False
    inputs: dict[str, str] | None = None
    found_values: dict[str, tuple[str, ...]] | None = None

    @property
    def members(self) -> list[Member]:
        """The models that are deployed."""
        names = dict.fromkeys(name for placement in self.plan.all_placements for name in placement.members)
        return [self.plan.pool.member(name) for name in names]

    def with_plan(self, plan: Plan) -> DeploymentRecord:
        """Return a copy with another form of its plan, such as one that is fitted to a cluster."""
        return self.model_copy(update={"plan": plan})

    def renamed(self, name: str) -> DeploymentRecord:
        """Return a copy for a project of this name. The default name is the folder's, which may differ."""
        pool = self.plan.pool.model_copy(update={"name": name})
        return self.with_plan(self.plan.model_copy(update={"name": name, "pool": pool}))


def settings_digests(file: ProjectFile) -> dict[str, str]:
    """Return a digest of each key that is written in `coe.yaml`, and that a record depends on."""
    values = file.model_dump(mode="json", exclude_unset=True, exclude={"name"}, warnings=False)
    service = values.pop("service", {})
    values |= {f"service.{key}": service[key] for key in PLANNED_SERVICE_KEYS if key in service}
    return {key: digest(json.dumps(value))[:16] for key, value in values.items()}


def has_current_settings(record: DeploymentRecord, project: ProjectFolder) -> bool:
    """Return whether no key that a record depends on has changed since it was made."""
    return with_current_settings(record, project).settings == settings_digests(project.file)


def with_current_settings(record: DeploymentRecord, project: ProjectFolder) -> DeploymentRecord:
    """Return a record whose digests equal the project's for each key that has not changed since it was made."""
    if record.settings == settings_digests(project.file):
        return record

    path = project.folder / FILE
    keys, line_numbers = load_project_keys(path)
    written = migrate_users_file(path, keys, line_numbers)
    settings = parse_settings(path, written, line_numbers)

    spellings = equivalent_spellings(written, without_repeated_defaults(written, settings))
    equivalent = [settings_digests(validate(path, dict(each), line_numbers, ProjectFile)) for each in spellings]
    digests = migrate_digests(record.settings, settings_digests(settings), equivalent)
    return record.model_copy(update={"settings": digests})


def input_digests(project: ProjectFolder) -> dict[str, str]:
    """Return a digest of a varying load, and of each file that `coe.yaml` names besides models, data and tokens."""
    skipped = {"name", "models", "data", "service"}
    values = project.file.model_dump(mode="json", exclude_unset=True, exclude=skipped, warnings=False)

    # The settings' own dump has only the peak of such a load.
    load = None if project.file.promise is None else project.file.promise.varying_load
    load_values = None if load is None else load.model_dump(mode="json", exclude_unset=True, warnings=False)

    paths = {text: project.folder / os.path.expanduser(text) for text in _texts([values, load_values])}
    digests = {text: file_digest(path) for text, path in paths.items() if os.path.isfile(path)}
    return digests | {"promise.load": digest(json.dumps(load_values))}


def _texts(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for inner in value.values() if isinstance(value, dict) else value:
            yield from _texts(inner)
