"""The rules of a history of releases, and of merging its copies."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.project.history import MAX_RELEASES, History, Release

EMPTY = History(is_local=False)


def deployed(history, *contents, at_s=None):
    for content in contents:
        time_s = at_s or history.last_number
        release = Release(number=0, deployed_s=time_s, summary="", content=content, models=content, files={})
        history = history.with_release(release, served=content)
    return history


def listed(history):
    return [(release.number, release.content) for release in history.releases]


@given(st.lists(st.sampled_from([*"abcdefg", "rollback", "resume"]), max_size=20))
def test_no_stale_copy_changes_the_current_release_or_the_pin_or_revives_an_undone_one(steps):
    copies = [deployed(EMPTY, "first")]
    for step in steps:
        history = copies[-1]
        if step == "rollback":
            copies.append(history.rolled_back_to(history.releases[-2:][0]))
        else:
            copies.append(history.without_pin() if step == "resume" else deployed(history, step))

    latest = copies[-1]
    for stale in copies:
        merged = stale.merged(latest)
        assert merged == latest.merged(stale)
        assert merged.releases[-len(latest.releases) :] == latest.releases
        assert merged.pinned == latest.pinned
        assert {r.number for r in merged.releases}.isdisjoint(r.number for r in latest.undone)


def test_a_fresh_clones_first_release_on_a_new_cluster_follows_the_earlier_ones():
    old = deployed(EMPTY, "a", "b")
    new = deployed(EMPTY, "c", at_s=4e9)

    merged = old.merged(new)

    assert listed(merged) == [(1, "a"), (2, "b"), (3, "c")]
    assert new.merged(merged) == merged.merged(new) == merged


def test_a_pinned_release_outlasts_later_ones():
    history = deployed(EMPTY, "good", "bad")
    history = deployed(history.rolled_back_to(history.releases[0]), *map(str, range(2 * MAX_RELEASES)))

    assert (history.pinned.content, len(history.releases)) == ("good", MAX_RELEASES + 1)


@pytest.mark.parametrize("files", [{"../models.py": "0" * 64}, {"/etc/models.py": "0" * 64}, {"models.py": "../x"}])
def test_a_release_cannot_name_a_file_outside_its_folders(files):
    with pytest.raises(ValueError, match="files"):
        Release(number=1, deployed_s=0, summary="", content="", files=files)
