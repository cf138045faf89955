"""A command tidies `.coe` only while no other process is using it."""

from filelock import FileLock

from coe.project.draft import DraftCache
from coe.project.folder import ProjectFolder
from coe.project.store_entries import LOCK

SETTINGS = """
models: {large: "models:large"}
data: rows.csv
machines: [aws/c7i.large]
promise: {differs: at most 5% from large, p99: 1 s, load: 1/s}
"""


def test_a_draft_stays_while_its_round_holds_the_lock_and_is_deleted_afterward(tmp_path):
    (tmp_path / "coe.yaml").write_text(SETTINGS)
    draft = DraftCache(tmp_path)
    draft.begin("new.csv", released_until_s=1.0)
    draft.store_text("plan.yaml", {"data": "new"}, "the round's plan")

    # The operating system treats a second lock on the file like that of another process.
    with FileLock(tmp_path / ".coe" / LOCK):
        ProjectFolder(tmp_path)
        assert draft.path("plan.yaml").read_text() == "the round's plan"

    ProjectFolder(tmp_path)
    assert not draft.path("plan.yaml").exists()
