"""A replica's refusal of a log, if Ray Serve has started that replica after the deploying command had returned."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coe.members.checks.logged_answers import LogComparison
from coe.project.folder import ProjectFolder
from coe.project.history import read_history, write_history
from coe.project.stages.logged_reference import store_comparison
from coe.types import Plan

if TYPE_CHECKING:
    from coe.deploy.services.identity import Identity


def store_late_refusal(project: ProjectFolder, identity: Identity, *, is_local: bool) -> None:
    """Store the comparison that has stopped the submitted plan on the connected cluster, if one has."""
    history = read_history(project.cache, is_local=is_local)
    submission = history.submission
    if submission is None or submission.log is None or identity.served is None or identity.served.plan is None:
        return

    # The application may still show the failure of an earlier plan.
    if Plan.model_validate(identity.served.plan).fingerprint() != submission.plan:
        return

    if (comparison := LogComparison.find_in(_failure_of(identity.service.application))) is not None:
        store_comparison(project, submission.log, comparison)

        # It is stored only once, since the user may delete it after repairing the model's server.
        write_history(project.cache, history.changed(submission=submission.model_copy(update={"log": None})))


def _failure_of(application: str) -> str:
    """Return the messages of an application's deployments if it has failed to deploy, or else an empty string."""
    from coe.serving.cluster import applications  # imports Ray

    details = applications.serve_details().get("applications", {}).get(application, {})
    if details.get("status") != "DEPLOY_FAILED":
        return ""
    return "\n".join(deployment["message"] for deployment in details["deployments"].values())
