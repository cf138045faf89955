"""The verdict of `coe report --labels` on the ledgers that a history has written."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import coe
from coe.deploy.retraining.labeled_report import with_labels
from coe.deploy.services import on_cluster
from coe.project.verdicts import failed_verdict
from coe.types import Plan


class Judgment(NamedTuple):
    """The verdict, the labels that have matched no answer, and whether the cascade may no longer go live."""

    holds: bool | None
    unmatched_labels: int
    is_refused: bool


def judge(folder: Path, plans: Sequence[Plan], labels: Mapping[str, int]) -> Judgment:
    """Pass labels to the project in a folder, which has served these plans in this order."""
    (folder / "coe.yaml").write_text("name: history\nmodels: {large: large.onnx}\n")
    project = coe.open(folder)
    for plan in (plans[0], plans[-1]):
        on_cluster.remember(project.cache, plan)

    latest = plans[-1]
    path = folder / "labels.csv"
    path.write_text("id,label\n" + "".join(f"{name},{latest.pool.classes[label]}\n" for name, label in labels.items()))

    # The report must not look for records on a cluster that happens to run here.
    with mock.patch.object(on_cluster, "default_address", return_value=None):
        accuracy = with_labels(project, project.report(), path).live_accuracy
    return Judgment(accuracy.shadow.holds, accuracy.unmatched_labels, bool(failed_verdict(project, latest)))
