"""A cluster for the deployment sequence without Ray. It records what it receives, and has a real record on its head."""

import contextlib
import shutil
from pathlib import Path

from coe.cluster.nodes import AnyNode
from coe.deploy.head_folder import HeadFolder, folder_class
from coe.project import on_cluster, rollout
from coe.project.classifiers import service_record
from coe.project.classifiers.serve import deployment, replanned, rollback, up, verification
from coe.project.classifiers.serve.target_nodes import Target
from coe.project.opening import kind_of
from coe.project.running import STATE, RunningService
from coe.storage import files
from coe.types import Plan

ADDRESS = "head:6379"


def use_head_folder(monkeypatch, folder):
    """Keep the head node's copy of the record in a folder, with the actor's own code."""

    @contextlib.contextmanager
    def open_head(project):
        actor = folder_class()(str(folder / project.name))
        try:
            yield HeadFolder(lambda method, *arguments: getattr(actor, method)(*arguments))
        finally:
            if actor._lock is not None:
                actor._lock.release()

    monkeypatch.setattr(service_record, "_open_head", open_head)


class StandInCluster:
    """Accepts every deployment, unless `failure` is set."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self.head = folder / "head"
        self.args = {}
        self.failure = None
        self.missing_nodes = {}

        state = RunningService(url="http://head:8000", address=ADDRESS, where="cluster", owns_cluster=False)
        stand_ins = {
            up: {
                "connected": contextlib.nullcontext,
                "switch_in_place": lambda *_: None,
                "find_place": lambda *_, **__: "shop",
                "join_serve": lambda *_, **__: None,
                "running_envs": lambda _: {},
                "service_of": lambda *_, **__: state,
                "change_to": self.change_to,
                "_is_ready": lambda _: True,
            },
            deployment: {
                "choose_target": lambda source, **_: Target(source.plan, AnyNode(), is_local=False),
                "find_ready_plan": lambda key: self.plan if self.args and self.plan.fingerprint() == key else None,
                "wait_for_outcome": lambda *_: None,
            },
            replanned: {"match_cluster": lambda _: self},
            verification: {"faults": lambda *_: {}, "self_check_alerts": lambda *_: []},
            rollout: {"upload": self.upload},
            service_record: {"_service_address": lambda _: ADDRESS, "require_answer": lambda _: None},
            on_cluster: {"require_answer": lambda _: None, "_from_cluster": lambda *_: on_cluster.Found()},
        }
        for module, functions in stand_ins.items():
            for name, function in functions.items():
                monkeypatch.setattr(module, name, function)
        for module in (deployment, replanned, rollback, up):
            monkeypatch.setattr(module, "served_plan", lambda *_: self.plan)

        monkeypatch.setattr("coe.deploy.connection.connected", contextlib.nullcontext)
        monkeypatch.delenv("RAY_ADDRESS", raising=False)
        use_head_folder(monkeypatch, self.head)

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

    def change_to(self, project, config, state, _notify):
        files.write(project.cache.path(STATE), state)
        self.accept(config)
        return state

    def accept(self, config):
        if self.failure is not None:
            raise self.failure
        self.args = config["applications"][0]["args"]

    def serve_run(self, project):
        """Take the steps of `serve run`, and return its messages."""
        notes = []
        with kind_of(project).deploying(
            is_local=False, needs_nodes=True, is_config=False, notify=notes.append
        ) as steps:
            steps.begin()
            self.accept(steps.blueprint.config)
            steps.finish("shop")
        return "\n".join(notes)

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
