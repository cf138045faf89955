"""`coe.Project`, the Python interface to a folder with a `coe.yaml`."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self, cast

from coe.deploy.services.deployable import missing_data, recorded_deployment
from coe.deploy.services.project import ClassifierProject
from coe.errors import InvalidInput, Problem
from coe.members.deployment_entry import running_applications
from coe.members.devices.assignment import restoring_threads
from coe.opening import has_self_hosted_models, kind_of
from coe.project.cluster_choice import recall_service
from coe.project.file import FILE, ProjectFile
from coe.project.folder import Confirm, Progress, ProjectFolder, file_version, locked, run_as_reader
from coe.project.kind import Load, WhatIf
from coe.project.services import naming_application
from coe.project.stages.pipeline import Stages

if TYPE_CHECKING:
    from numpy.typing import NDArray

    from coe.deploy.user_application import Application
    from coe.ledger.report.types import Report
    from coe.project.approval import Approved, ProjectPlan
    from coe.project.check.result import Check
    from coe.project.local_cascade import LocalCascade
    from coe.project.running import RunningService
    from coe.types import Plan


def _locking[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Make a method hold the project's lock."""

    @wraps(method)
    def with_lock(self: ProjectFolder, *args: Any, **kwargs: Any) -> Any:
        with locked(self, f"Project.{method.__name__}"):
            return method(self, *args, **kwargs)

    return cast(MethodT, with_lock)


def _reading[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Make a method take the project's lock only if a result is missing."""

    @wraps(method)
    def as_reader(self: ProjectFolder, *args: Any, **kwargs: Any) -> Any:
        return run_as_reader(self, f"Project.{method.__name__}", lambda: method(self, *args, **kwargs))

    return cast(MethodT, as_reader)


@contextmanager
def _addressing(project: Project, name: str | None) -> Iterator[None]:
    """Make one call apply to the application of a name. Later calls return to the default one."""
    project._approved = None  # the call may bring a pin or audits, which `predict` must consider
    try:
        with naming_application(name):
            recall_service(project)
            yield
    finally:
        if name is not None:
            recall_service(project)


class Project(ClassifierProject):
    """A project folder with a `coe.yaml`: classifiers, or an LLM gateway.

    `check`, `plan`, `up`, `report` and `down` do what the commands of the same names do. The other methods, such as
    `predictions` and `cascades`, return the intermediate results of classifiers, and raise `InvalidInput` for a
    gateway. Results are computed on first use, cached in `.coe`, and recomputed only when their inputs change.

    Args:
        folder: The project folder.
        progress: Called during long steps with the step's name, the work done and the total work.
        go_on: Called with a cost estimate before paid requests are sent to hosted models, and returns True to
            approve them. Without it, no paid requests are sent.
        reload: Whether to follow later edits to `coe.yaml`, as a project from `Project.create` does.

    Attributes:
        folder: The project folder.
        file: The parsed `coe.yaml`.
        name: The project's name.

    Raises:
        InvalidInput: The folder has no valid `coe.yaml`.

    >>> project = coe.Project(".")                      # the same as coe.open(".")
    >>> project.plan(load="400/s").workload.rate_per_s
    400.0
    """

    def __init__(
        self,
        folder: str | Path = ".",
        progress: Progress | None = None,
        go_on: Confirm | None = None,
        *,
        reload: bool = False,
    ) -> None:
        self._reloads = reload
        self._file_path = Path(folder).absolute() / FILE
        self._file_version = file_version(self._file_path)
        self._stages: Stages | None = None
        self._approved: Approved[ProjectPlan] | None = None
        self._local_cascade: LocalCascade | None = None
        super().__init__(folder, progress, go_on)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Unpickle a project. Its state may lack some attributes, and have `file` instead of `_file`."""
        self._reloads = False
        self._stages = None
        self._approved = None
        self._local_cascade = None
        if "file" in state:
            self._file: ProjectFile = state["file"]

        vars(self).update(state)

    @classmethod
    def create(
        cls,
        folder: str | Path,
        *,
        models: Mapping[str, Any],
        data: Any,
        machines: str | Sequence[Any],
        promise: Mapping[str, Any],
        preprocess: Callable[[Any], Any] | Mapping[str, Callable[[Any], Any]] | None = None,
        classes: Sequence[Any] | None = None,
        threshold: float | Mapping[str, float] | None = None,
        groups: Any = None,
        overwrite: bool = False,
        go_on: Confirm | None = None,
        **keys: Any,
    ) -> Self:
        """Write a project from models and rows in memory, and open it.

        Every model is saved, reloaded, and compared with its original. Code from a notebook, or from a module that is
        not installed, is saved as source code, with the variables that it uses.

        Args:
            folder: The project folder. Its name is the project's.
            models: Trained models by name: torch modules, classifiers with scikit-learn's interface, Hugging Face
                pipelines, functions, or entries as in `coe.yaml`. The entry of a Ray Serve deployment may hold objects:
                ``{"bound": Large.bind(), "replica": "aws/g6.xlarge"}``.
            data: Rows that no model was trained on: a `DataLoader` or `Dataset`, or a pair of inputs and labels. Inputs
                are an array, a dict or tuple of arrays, a DataFrame, or a list of texts or Pillow images. With
                `differs`, they need no labels.
            machines: The instance types, as in `coe.yaml`.
            promise: The accuracy guarantee, the latency SLO and the load, as in `coe.yaml`.
            preprocess: A function from a batch to the input of the torch modules, or such functions by model.
            classes: The class names, in the order of the models' outputs. The default is a torchvision data set's.
            threshold: For regression models, the output from which the answer is the second of two classes; or such
                numbers by model. Labels that are targets of the regression are divided in the same way.
            groups: The group of each row, such as a patient id, if the rows are not independent.
            overwrite: Whether to replace a `coe.yaml` that was edited. An unedited one is always replaced.
            go_on: Approves requests to hosted models and to running Ray Serve applications, as for `Project`.
            **keys: Other keys of `coe.yaml`, such as `cascade` or `service`.

        Returns:
            The project. Every command accepts its folder.

        Raises:
            InvalidInput: An argument is invalid, or a reloaded model answers differently. No file has changed then.
        """
        from coe.project.objects.creation import write_project

        keys = {"machines": machines, "promise": dict(promise), **keys}
        write_project(
            Path(folder),
            models,
            data,
            keys,
            preprocess=preprocess,
            classes=classes,
            threshold=threshold,
            groups=groups,
            overwrite=overwrite,
        )
        return cls(folder, go_on=go_on, reload=True)

    @property
    def file(self) -> ProjectFile:
        """The parsed `coe.yaml`."""
        self._reload_if_edited()
        return self._file

    @file.setter
    def file(self, file: ProjectFile) -> None:
        self._file = file

    @property
    def stages(self) -> Stages:
        """The objects that compute the results. They are internal, and may change in any release."""
        self._reload_if_edited()
        if self._stages is None:
            self._stages = Stages.for_project(self)
        return self._stages

    def _reload_if_edited(self) -> None:
        version = file_version(self._file_path) if self._reloads else None
        if version is None or version == self._file_version:
            return

        current = ProjectFolder(self._file_path.parent)
        self._file_version = version
        self._file = current.file
        self.name = current.name
        self._stages = None

    def _forget_results(self) -> None:
        super()._forget_results()
        self._stages = None

    @property
    def has_servers(self) -> bool:
        """Whether the project has self-hosted LLMs that `coe` starts."""
        return has_self_hosted_models(self)

    predictions = _reading(ClassifierProject.predictions)
    profiles = _reading(ClassifierProject.profiles)
    measure = _locking(ClassifierProject.measure)
    front = _reading(ClassifierProject.front)
    cascades = _reading(ClassifierProject.cascades)

    # `| Any` in a return type stands for a gateway's result, so that code for classifiers needs no cast.

    @restoring_threads()
    @_reading
    def check(self, *, load: Load = None, what_if: WhatIf = None, name: str | None = None) -> Check | Any:
        """Estimate the monthly cost and the savings over the baseline, like `coe check`.

        An explicit cascade that fails certification is still priced; the result's `refusal` then gives the reason.
        For a gateway, the result lists the routes, and the savings from self-hosted models if there are any.

        Args:
            load: Overrides the planned load, as in `plan`.
            what_if: Changes to `coe.yaml`, as in `plan`.
            name: The Ray Serve application, if the project runs as several.

        Returns:
            A `Check`, or a `GatewayCheck` for a gateway. Print it for a summary, or call `as_dict()` for the figures.

        Raises:
            Infeasible: No plan meets all requirements.
        """
        with _addressing(self, name):
            return kind_of(self).estimate(load, what_if)

    @restoring_threads()
    @_reading
    def plan(self, *, load: Load = None, what_if: WhatIf = None) -> Plan | Any:
        """Find the cheapest plan that `cascade` and `placement` in `coe.yaml` allow.

        Plans made with `load` or `what_if` are not cached.

        Args:
            load: Overrides the planned load, such as ``"400/s"``.
            what_if: Changes to `coe.yaml` as for `coe plan --what-if`, such as ``{"p99": "100 ms", "cascade": None}``.
                They spend no error budget, so a cascade that would need a new test has no certificate.

        Returns:
            A `Plan`, or a `Forecast` for a gateway with self-hosted models. `coe plan --json` prints the same.

        Raises:
            Infeasible: No plan meets all requirements.
            CannotCertify: The cascade in `coe.yaml` fails certification.
            InvalidInput: The project is a gateway without self-hosted models, which has no nodes to plan.
        """
        if load is None and not what_if and not self.file.routes:
            return self.certified_plan()
        return kind_of(self).find_plan(load, what_if)

    @restoring_threads()
    def predict(self, items: Any, *, as_labels: bool = False, details: bool = False) -> NDArray[Any]:
        """Classify items with the certified cascade, in this process and without Ray.

        The answers are those of the service. Nothing is audited or billed. If the data is absent, the plan is the one
        that the last `check` or `plan` stored in `.coe`. Audits and rollbacks are considered at the first call,
        and again after `check`, `up` or `report`.

        Args:
            items: A list, array, tensor or DataFrame with one input per item. For models with several inputs, also a
                dict or tuple of batched tensors.
            as_labels: Whether to answer with values like the data's labels, such as ``22`` instead of ``"22"``. Sets
                of labels then become an array of 0 and 1, with a column per label.
            details: Whether to return a dict for each item, with its `answer`, its `tier`, and the `tiers` that explain
                it as in a reply of the service. It takes precedence over `as_labels`.

        Returns:
            Each item's class name, or None if all models abstain. A set of labels is named by its JSON list.

        Raises:
            InvalidInput: An item is invalid, or `go_on` does not approve the calls to a hosted model.
            CannotCertify: The cascade in `coe.yaml` fails certification, or live evidence refutes it.
            Unavailable: A rollback has pinned the service to another release.
        """
        from coe.project.approval import ProjectPlan, approve
        from coe.project.label_types import to_labels
        from coe.project.local_cascade import LocalCascade

        def find_plan() -> tuple[ProjectPlan, tuple[str, ...]]:
            if missing_data(self):
                record = recorded_deployment(self)
                return ProjectPlan(self, record.plan), record.features
            return ProjectPlan(self, self.certified_plan(is_brief=True), self.stages.students.log), self.features

        # Only the first call may have to make the plan, so later ones save the time to inspect `.coe`.
        is_first = self._local_cascade is None
        source, features = run_as_reader(self, "Project.predict", find_plan) if is_first else find_plan()
        plan = source.plan

        if self._approved is None or self._approved.plan != plan:
            self._approved = approve(source)

        if self._local_cascade is None or self._local_cascade.plan != plan:
            paid = [p.member for p in plan.placements if p.api is not None and not p.calls_deployment]
            live = [member.name for member in running_applications(plan)]
            requests = f"{'paid ' if paid else ''}requests to {', '.join(paid + live)}"
            if (paid or live) and not (self.go_on and self.go_on(f"Send {requests} whenever predict is called?")):
                remedy = "approve them: coe.open(folder, go_on=lambda question: True)"
                raise InvalidInput(Problem("predict", f"would send {requests}", remedy=remedy))
            self._local_cascade = LocalCascade(self._approved, features)

        names = self._local_cascade.predict(items, details=details)
        label_type = None if self.file.data is None else self.file.data.label_type
        return to_labels(names, plan.pool, label_type) if as_labels and not details else names

    @restoring_threads()
    def bind(
        self, *, local: bool | None = None, wait_for_nodes: bool = False, prefix_names: bool = False
    ) -> Application:
        """Return the cascade as an argument for your own deployment's `bind`. This starts no cluster.

        Your deployment receives a handle, and calls ``await handle.predict.remote(items)``. The cascade has its
        placement, audits and ledger as under `up`, but no HTTP routes; the handle's `dashboard` method returns its
        pages. Like `predict`, this needs no data after a `check`.

        Args:
            local: Whether to run every model on this machine. By default, they run here unless there is a cluster:
                one at ``RAY_ADDRESS``, or one that this machine joined with `ray start`.
            wait_for_nodes: Let replicas wait for planned nodes that the cluster lacks.
            prefix_names: Begin the deployments' names with the project's, as in ``spam~router``. If an application
                binds several projects, all but one need this.

        Returns:
            A Ray Serve application, whose deployments are the router and the models.

        Raises:
            Unavailable: The cluster is unreachable, or lacks planned nodes.
        """
        from coe.deploy.up.binding import bind

        return bind(self, local=local, wait_for_nodes=wait_for_nodes, prefix_names=prefix_names)

    @restoring_threads()
    def up(
        self,
        *,
        local: bool = False,
        address: str | None = None,
        rollback: bool = False,
        resume: bool = False,
        name: str | None = None,
    ) -> RunningService:
        """Deploy the plan and wait until the service is ready. Launches no cloud instances.

        Args:
            local: Run every model on this machine.
            address: The Ray cluster's address. Defaults to ``RAY_ADDRESS``.
            rollback: Deploy the previous release, with its models, plan and certificate, and pin it. Later calls
                keep that release and log a warning.
            resume: End the pin, and deploy the project's plan.
            name: The Ray Serve application, if the project runs as several.

        Returns:
            The running service; `url` is its base URL.

        Raises:
            InvalidInput: There is no previous release, or something that it needs is gone.
            Unavailable: The cluster is unreachable or lacks planned nodes, or the deployment failed.
        """
        if rollback and resume:
            raise InvalidInput(Problem("rollback and resume", "cannot be combined", remedy="pass one of them"))

        # A rollback takes the lock itself, since it may have to end an update that holds it.
        with _addressing(self, name), nullcontext() if rollback else locked(self, "Project.up"):
            if rollback or resume:
                return kind_of(self).switch_release("rollback" if rollback else "resume", local=local, address=address)
            return kind_of(self).up(local=local, address=address)

    def report(self, *, name: str | None = None) -> Report | Any:
        """Return the service's cost report so far, with a comparison against the baseline.

        Args:
            name: The Ray Serve application, if the project runs as several.

        Returns:
            A `Report`, or a `RoutesReport` for a gateway. `coe report --json` prints the same.

        Raises:
            InvalidInput: The classifiers have not been deployed.
            Unavailable: The gateway has written no records on this machine.
        """
        with _addressing(self, name):
            return kind_of(self).cost_report()

    def down(self, *, name: str | None = None, address: str | None = None) -> bool:
        """Stop what `up` started.

        Args:
            name: Stop this application of the project instead, whichever command has deployed it.
            address: The Ray cluster's address, if the project runs on several.

        Returns:
            False if nothing was running.
        """
        from coe.deploy.services.shutdown import down

        # A mistake in coe.yaml must not keep the service running.
        unchanged = copy.copy(self)
        unchanged._file_version = file_version(self._file_path)
        with _addressing(unchanged, name):
            return down(unchanged, address)


def open_project(
    folder: str | Path = ".", progress: Progress | None = None, go_on: Confirm | None = None, *, reload: bool = False
) -> Project:
    """Open a project folder.

    Args:
        folder: A folder with a `coe.yaml`.
        progress: Called during long steps with the step's name, the work done and the total work.
        go_on: Called with a cost estimate before paid requests are sent to hosted models, and returns True to
            approve them. Without it, no paid requests are sent.
        reload: Whether to follow later edits to `coe.yaml`, as a project from `Project.create` does.

    Returns:
        The `Project`.

    Raises:
        InvalidInput: `coe.yaml` is missing or invalid. The error lists every problem.

    >>> print(coe.open(".").check())
    About $... a month saved (...%): $... instead of $... for large alone.
    ...
    """
    return Project(folder, progress, go_on, reload=reload)
