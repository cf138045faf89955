"""Clusters for the deployment sequence without Ray. They record what they receive, and their heads have files."""

import contextlib
import contextvars
import copy
import io
import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import click

from coe import serve
from coe.cli import console
from coe.deploy import head_folder, head_node, run_command
from coe.deploy.blueprint import Blueprint
from coe.deploy.head_folder import HeadFolder, folder_class
from coe.deploy.services import rollout, service_record
from coe.deploy.up import deployment, other_entrances, replanned, up, verification
from coe.deploy.up.target_nodes import Target
from coe.errors import Unavailable
from coe.opening import kind_of
from coe.project import code_packages
from coe.serving.cluster import applications, connection, node_notes, reachability, served_plans, service
from coe.serving.cluster.nodes import AnyNode
from coe.types import Plan

ADDRESS = "head:6379"


def use_head_folder(monkeypatch, folder, address=lambda: ADDRESS):
    """Keep each head node's `~/.coe` in a folder, with the code that runs there."""

    def locate(path):
        return str(folder / address().partition(":")[0] / path.removeprefix("~/.coe/"))

    @contextlib.contextmanager
    def open_head(path):
        actor = folder_class()(locate(path))
        try:
            yield HeadFolder(lambda method, *arguments: getattr(actor, method)(*arguments))
        finally:
            if actor._lock is not None:
                actor._lock.release()

    read_file, swap_file = head_node.read_file, head_node.swap_file
    monkeypatch.setattr(head_folder, "head_folder", open_head)
    monkeypatch.setattr(head_node, "address", address)
    monkeypatch.setattr(head_node, "_call", lambda function: function())
    monkeypatch.setattr(head_node, "read_file", lambda path: read_file(locate(path)))
    monkeypatch.setattr(head_node, "swap_file", lambda path, *contents: swap_file(locate(path), *contents))
    return locate


class StandInCluster:
    """Accepts every deployment, unless `failure` is set.

    Attributes:
        clusters: The applications of each reachable address, as entries of a Serve config.
        address: The connected cluster.
        application: The application that `args`, `plan` and `package` describe; by default, the first.
        wait: Is called while a deployment would wait for its replicas.
    """

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.head = folder / "head"
        self.clusters = {ADDRESS: {}}
        self.address = ADDRESS
        self.application = None
        self.http_options = {"host": "127.0.0.1", "port": 8000}
        self.failure = None
        self.wait = lambda: None
        self.missing_nodes = {}

        connected_ray = SimpleNamespace(is_initialized=lambda: True)
        stand_ins = {
            applications: {
                "serve_details": self._details,
                "submitted_deployments": self._deployments,
                "mounted": _mounted,
                "end": lambda name: self.running.pop(name, None) is not None,
                "end_serve": lambda: self.running.clear(),
            },
            service: {"head": lambda: "", "matching": lambda *_: None, "fetch_ledger": self._fetch_ledger},
            node_notes: {"assumptions": lambda *_: ()},
            served_plans: {"ray": connected_ray, "deployment_statuses": lambda _: {}},
            serve: {"ray": connected_ray},
            reachability: {"_speaks_grpc": lambda address: address in self.clusters},
            Blueprint: {"application": lambda blueprint: blueprint},
            up: {"_is_ready": lambda _: True},
            deployment: {
                "choose_target": lambda source, **_: Target(source.plan, AnyNode(), is_local=False),
                "application_details": dict,
                "read_nodes": list,
            },
            replanned: {"match_cluster": lambda _: self},
            verification: {
                "faults": lambda *_: {},
                "self_check_alerts": lambda *_: [],
                "wait_for_hung_replicas": lambda *_: None,
            },
            code_packages: {"upload": self.upload},
            rollout: {"start_serve": self._start_serve},
        }
        for module, functions in stand_ins.items():
            for name, function in functions.items():
                monkeypatch.setattr(module, name, function)
        for module in (rollout, run_command, other_entrances):
            monkeypatch.setattr(module, "deploy_and_wait", self.accept)
        for module in (connection, up, other_entrances):
            monkeypatch.setattr(module, "connected", self.connected)

        find_address = service_record._service_address
        monkeypatch.setattr(service_record, "_service_address", lambda project: find_address(project) or ADDRESS)
        monkeypatch.setenv("RAY_TMPDIR", str(folder))  # hides any real cluster of this machine
        monkeypatch.delenv("RAY_ADDRESS", raising=False)
        self.on_head = use_head_folder(monkeypatch, folder, lambda: self.address)

    @contextlib.contextmanager
    def connected(self, address):
        if address not in self.clusters:
            raise Unavailable(f"cannot connect to a Ray cluster at {address}")

        previous, self.address = self.address, address
        try:
            yield
        finally:
            self.address = previous

    @property
    def running(self):
        return self.clusters[self.address]

    @property
    def args(self):
        return self.running[self.application or next(iter(self.running))]["args"] if self.running else {}

    @args.setter
    def args(self, args):
        self.clusters[self.address] = {"shop": {"route_prefix": "/", "args": args}} if args else {}

    @property
    def plan(self):
        return Plan.model_validate(self.args["plan"]) if self.args else None

    def missing(self):
        return self.missing_nodes

    def package(self, model):
        return next(Path(uri) for name, uri in self.args["code"].items() if name.partition("@")[0] == model)

    def files(self):
        packages = map(Path, self.args["code"].values())
        return {path.relative_to(package).as_posix() for package in packages for path in package.rglob("*.*")}

    def upload(self, package):
        return str(shutil.copytree(package, self.folder / str(len(list(self.folder.glob("[0-9]*"))))))

    def accept(self, config, *_, **__):
        if self.failure is not None:
            raise self.failure

        (entry,) = copy.deepcopy(config["applications"])
        self.running[entry["name"]] = entry
        self.wait()
        return {}

    def serve_run(self, project, address=ADDRESS, **flags):
        """Carry out `serve run --non-blocking`, and return its messages."""
        command = run_command.RunCommand("coe.serve:app", address=address, is_blocking=False, **flags)
        with (
            mock.patch.object(console.settings, "project", None),
            self.connected(address),
            contextlib.redirect_stderr(io.StringIO()) as said,
            contextlib.suppress(click.exceptions.Exit),
        ):
            contextvars.copy_context().run(serve._run_project, command, serve.ProjectArgs(project=str(project.folder)))
        return said.getvalue()

    def serve_deploy(self, project):
        """Take the steps of `serve deploy`, which does not learn of a failure."""
        with kind_of(project).deploying(is_local=False, needs_nodes=True, is_config=True, notify=print) as steps:
            steps.begin()
            steps.hand_over()

        if self.failure is None:
            self.accept(steps.blueprint.config)

    def start_over(self):
        """Become a new cluster."""
        self.args = {}
        shutil.rmtree(self.head)

    def _start_serve(self, config):
        if not self.running:
            self.http_options = config["http_options"]

    def _details(self):
        def describe(name, entry):
            deployments = {d.name: {"deployment_config": vars(d)} for d in self._deployments(name)}
            return {"status": "RUNNING", "route_prefix": entry["route_prefix"], "deployments": deployments}

        described = {name: describe(name, entry) for name, entry in self.running.items()}
        return {"http_options": self.http_options, "proxy_location": "EveryNode", "applications": described}

    def _deployments(self, name):
        if name not in self.running:
            return []

        args = self.running[name]["args"]
        options = {"runtime_env": args.get("runtime_envs", {}).get("router", {})}
        return [SimpleNamespace(name="router", user_config={"plan": args["plan"]}, ray_actor_options=options)]

    def _fetch_ledger(self, folder, _node_type, target, _every_line):
        target.mkdir(parents=True, exist_ok=True)
        for path in Path(self.on_head(folder)).glob("[!.]*"):
            shutil.copy2(path, target)


def _mounted(blueprint, name, route_prefix, *_):
    args = blueprint.config["applications"][0]["args"] | blueprint.args.model_dump(include={"code", "runtime_envs"})
    return {"applications": [{"name": name, "route_prefix": route_prefix, "args": args}]}
