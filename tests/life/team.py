"""The life of several services. Its law: a command leaves every other service's answers, route, record and bill alone.

One project runs as production and staging on one cluster, and again on a second cluster, all with one ledger store.
Another project shares the first cluster.
"""

from __future__ import annotations

import copy
import itertools
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import yaml
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule

import coe
from coe.deploy.services import on_cluster
from tests.journeys.commands import Result
from tests.life.world import World, read_settings, write_project
from tests.project.stand_in_cluster import ADDRESS

FROM_CLUSTER = on_cluster._from_cluster
SECOND = "second:6379"
QUERIES = 10

targets = st.sampled_from(["production", "staging", "abroad", "desk"])
checkouts = st.integers(0, 3)


@dataclass
class Expected:
    """A service, as its users expect it. `versions` are those that no rollback has undone."""

    project: str
    address: str
    route: str
    name: str | None = None
    versions: list[str] = field(default_factory=list)
    pinned: str | None = None
    queries: int = 0
    has_lost_files: bool = False

    @property
    def flags(self) -> str:
        return "" if self.name is None else f" --name {self.name}"

    def deploy(self, version: str) -> None:
        """A pinned service keeps its version."""
        if self.pinned is None:
            self.versions.append(version)


class Team(RuleBasedStateMachine):
    def __init__(self, world: World) -> None:
        super().__init__()
        self.world = world
        self.cluster = world.cluster
        self.numbers = itertools.count(1)
        self.checkouts: dict[str, list[Path]] = {}
        self.services = {
            "production": Expected("shop", ADDRESS, "/shop"),
            "staging": Expected("shop", ADDRESS, "/staging", "staging"),
            "abroad": Expected("shop", SECOND, "/"),
            "desk": Expected("desk", ADDRESS, "/desk"),
        }

    def teardown(self) -> None:
        self.cluster.clusters = {ADDRESS: {}}

    # --- Steps ---

    @initialize(has_name=st.booleans())
    def start(self, has_name: bool, only: tuple[str, ...] = ()) -> None:
        shutil.rmtree(self.world.disk, ignore_errors=True)
        self.cluster.clusters = {ADDRESS: {}, SECOND: {}}
        self.checkouts = {name: [self._write(name, has_name=has_name)] for name in ("shop", "desk")}

        for target in only or self.services:
            self.serve_run(target, 0)

    @rule(which=targets, who=checkouts)
    def serve_run(self, which: str, who: int) -> None:
        service = self.services[which]
        folder = self.folder(service, who)
        self._edit(folder)

        route = None if self._entry(service) else service.route
        with self._only_changing(service):
            self.cluster.serve_run(coe.open(folder), service.address, name=service.name, route_prefix=route)
            service.deploy(_version(folder))

    @rule(which=targets, who=checkouts, resumes=st.booleans())
    def up(self, which: str, who: int, resumes: bool) -> None:
        service = self.services[which]
        folder = self.folder(service, who)
        self._edit(folder)

        with self._only_changing(service):
            if self._run(service, folder, "up --resume" if resumes else "up").exit_code:
                return
            if resumes:
                service.pinned = None
            service.deploy(_version(folder))

    @rule(which=targets, who=checkouts)
    def roll_back(self, which: str, who: int) -> None:
        service = self.services[which]
        with self._only_changing(service):
            if self._run(service, self.folder(service, who), "up --rollback").exit_code == 0:
                service.versions.pop()
                service.pinned = service.versions[-1]

    @rule(which=targets, who=checkouts)
    def replan(self, which: str, who: int) -> None:
        """Run the nightly job, usually in a checkout that is behind."""
        service = self.services[which]
        folder = self.folder(service, who)
        with self._only_changing(service):
            if (self._run(service, folder, "check --json").json()["replanning"] or {}).get("recommended"):
                self._run(service, folder, "up")

    @rule(which=targets, who=checkouts)
    def stop_and_start(self, which: str, who: int) -> None:
        service = self.services[which]
        with self._only_changing(service, stops=True):
            self._run(service, self.folder(service, who), f"down --name {self._entry(service)['name']}")
        self.serve_run(which, who)

    @rule(which=targets, who=checkouts)
    def query_and_report(self, which: str, who: int) -> None:
        service = self.services[which]
        with self._only_changing(service):
            self.send_traffic(service)
            bills = self._run(service, self.folder(service, who), "report --all --json").json()

        answered = sum(bill["served"]["answered"] for bill in bills)
        assert answered == service.queries or (service.has_lost_files and QUERIES <= answered < service.queries)

    @rule(which=targets, who=checkouts)
    def clone(self, which: str, who: int) -> None:
        service = self.services[which]
        folder = self.world.clone(self.folder(service, who), f"{next(self.numbers)}/{service.project}")
        self.checkouts[service.project].append(folder)

    @rule(which=targets)
    def rename_folder(self, which: str) -> None:
        folders = self.checkouts[self.services[which].project]
        folders[0] = folders[0].rename(self.world.disk / f"renamed-{next(self.numbers)}")

    @rule(which=targets, who=checkouts, keeps_address=st.booleans(), is_reversed=st.booleans())
    def replace_head(self, which: str, who: int, keeps_address: bool, is_reversed: bool) -> None:
        old = self.services[which].address
        new = old if keeps_address else f"head-{next(self.numbers)}:6379"
        shutil.rmtree(self.cluster.folder / old.partition(":")[0])
        del self.cluster.clusters[old]
        self.cluster.clusters[new] = {}

        moved = [key for key, service in self.services.items() if service.address == old and service.versions]
        for key in moved:
            self.services[key].address = new
            self.services[key].has_lost_files = True
        for key in reversed(moved) if is_reversed else moved:
            self.serve_run(key, who)

    # --- Tools ---

    def folder(self, service: Expected, who: int) -> Path:
        folders = self.checkouts[service.project]
        return folders[who % len(folders)]

    def send_traffic(self, service: Expected) -> None:
        entry = self._entry(service)
        with (
            self.cluster.connected(service.address),
            mock.patch.object(self.cluster, "application", entry["name"]),
            mock.patch.object(self.world, "ledger", self._ledger(service)),
            mock.patch.dict(entry["args"], ledger={}),  # the export to the store would start a process
        ):
            self.world.send_traffic(QUERIES)
        service.queries += QUERIES

    def _write(self, name: str, *, has_name: bool) -> Path:
        folder = self.world.disk / name
        write_project(folder, has_student=False)
        with (folder / "life_models.py").open("a") as file:
            file.write(f'\n{name.upper()} = "version.txt"\n')

        settings = read_settings(folder) | {"name": name if has_name else None}
        store = str(self.world.disk / f"store-{name}")
        settings["service"] = {"ledger": {"parquet": store}}
        (folder / "coe.yaml").write_text(yaml.safe_dump({key: v for key, v in settings.items() if v is not None}))
        return folder

    def _edit(self, folder: Path) -> None:
        (folder / "version.txt").write_text(f"version {next(self.numbers)}")

    def _run(self, service: Expected, folder: Path, command: str) -> Result:
        result = self.world.run(folder, command + service.flags)
        self.world.outcomes[f"{' '.join(command.split()[:2])}: exit {result.exit_code}"] += 1

        is_first = len(service.versions) == 1 and "no earlier release" in result.error
        lacks_files = service.has_lost_files and "has no intact copy" in result.error
        assert result.exit_code == 0 or is_first or lacks_files, result
        return result

    def _entry(self, service: Expected) -> dict | None:
        entries = self.cluster.clusters.get(service.address, {}).values()
        return next((entry for entry in entries if entry["route_prefix"] == service.route), None)

    def _ledger(self, service: Expected) -> Path:
        with self.cluster.connected(service.address):
            return Path(self.cluster.on_head(self._entry(service)["args"]["ledger_dir"]))

    # --- The law ---

    @contextmanager
    def _only_changing(self, service: Expected, *, stops: bool = False) -> Iterator[None]:
        self.world.now_s += 1
        others = {key: other for key, other in self.services.items() if other is not service and self._entry(other)}
        before = {key: self._observe(other) for key, other in others.items()}

        with (
            mock.patch.dict(os.environ, RAY_ADDRESS=service.address),
            mock.patch.object(on_cluster, "_from_cluster", FROM_CLUSTER),
        ):
            yield

        for key, other in others.items():
            assert self._entry(other), f"{key} has lost its route"
            changed = [part for part, value in self._observe(other).items() if value != before[key][part]]
            assert not changed, f"the command has changed the {changed[0]} of {key}"

        fleets = sum(map(len, self.cluster.clusters.values()))
        assert fleets == len(others) + (not stops), "the number of fleets is wrong"
        if not stops:
            assert self._entry(service), "the service has lost its route"
            package = next(uri for name, uri in self._entry(service)["args"]["code"].items() if "large" in name)
            assert _version(Path(package)) == service.versions[-1], "the wrong version answers"

    def _observe(self, service: Expected) -> dict[str, object]:
        ledger = self._ledger(service)
        return {
            "models and plan": copy.deepcopy(self._entry(service)),
            "record": {path.name: path.read_bytes() for path in ledger.parent.glob("record/[!.]*")},
            "bill": {path.name: path.read_bytes() for path in ledger.glob("[!.]*")},
        }


def _version(folder: Path) -> str:
    return (folder / "version.txt").read_text()
