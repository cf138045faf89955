"""The rules of a history of releases, and of merging its copies."""

import itertools
import time
from functools import reduce
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.project.cache import ProjectCache
from coe.project.history import MAX_RELEASES, History, Release, Submission, pin_notice, read_history, write_history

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
        assert merged.releases[-1] == latest.releases[-1]
        assert all(release in merged.releases for release in latest.releases)
        assert merged.pinned == latest.pinned
        assert {r.number for r in merged.releases}.isdisjoint(r.number for r in latest.undone)


@given(
    st.lists(
        st.tuples(st.integers(0, 2), st.sampled_from(["deploy", "deploy", "rollback", "resume", 0, 1, 2])),
        min_size=8,
        max_size=30,
    )
)
def test_diverged_copies_merge_in_any_order_to_all_releases_and_the_latest_pin(steps):
    """A number stands for merging with that clone."""
    undone = set()
    pinned_s = None

    with mock.patch.object(time, "time", return_value=1.0) as clock:
        copies = [deployed(EMPTY, "first", at_s=1)] * 3
        for clock.return_value, (who, step) in enumerate(steps, start=2):
            history = copies[who]
            if step == "deploy":
                copies[who] = deployed(history, f"at {clock()}", at_s=clock())
            elif step == "resume":
                copies[who] = history.without_pin()
                pinned_s = None
            elif step != "rollback":
                copies[who] = history.merged(copies[step])
            elif len(history.releases) > 1:
                *_, target, current = history.releases
                copies[who] = history.rolled_back_to(target)
                undone.add(current.deployed_s)
                pinned_s = pinned_s if target == history.pinned else clock()

    expected = sorted({release.deployed_s for copy in copies for release in copy.releases} - undone)
    results = [reduce(History.merged, order) for order in itertools.permutations(copies)]
    for merged in results:
        assert [release.deployed_s for release in merged.releases] == expected
        assert {release.deployed_s for release in merged.undone} == undone
        assert len({release.number for release in (*merged.releases, *merged.undone)}) == len(expected) + len(undone)
        assert (merged.pinned_s, merged.pinned, listed(merged)) == (pinned_s, results[0].pinned, listed(results[0]))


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


def release_of(content, models):
    return Release(number=0, deployed_s=0, summary="", content=content, models=models, files={})


@pytest.mark.parametrize(
    ("content", "models", "undone"),
    [("m", "other", "m"), ("other", "m", "m"), ("b", "b", None), ("a", "a", None), ("z", "z", None), ("x", "b", None)],
)
def test_a_deployment_brings_back_an_undone_release_by_its_content_or_by_its_models(content, models, undone):
    history = deployed(EMPTY, "b").with_release(release_of("rescaled", "b"), served="")
    history = deployed(history, "m")
    history = history.rolled_back_to(history.releases[0])

    found = history.find_undone(release_of(content, models))

    assert (found and found.content) == undone


def test_the_served_plan_is_known_only_while_its_release_is_the_last():
    history = deployed(EMPTY, "a", "b")
    first, second = history.releases

    assert history.rolled_back_to(second).served == "b"
    assert history.rolled_back_to(first).served == ""
    assert history.with_release(None, served="c").served == ""

    stale = deployed(EMPTY, "a").changed()
    assert history.merged(stale).served == ""
    assert stale.merged(history.changed()).served == "b"


def test_histories_are_related_by_any_release_even_an_undone_one():
    history = deployed(EMPTY, "a", "b")
    only_b = history.model_copy(update={"releases": history.releases[1:]})

    assert history.rolled_back_to(history.releases[0]).shares_release_with(only_b)
    assert not deployed(EMPTY, "a").shares_release_with(only_b)


def test_a_rollback_may_need_the_files_of_kept_replaced_and_submitted_releases():
    kept, replaced, submitted = (digit * 64 for digit in "123")
    release = release_of("a", "a").model_copy(update={"files": {"f": kept}, "replaced": ({"f": replaced},)})
    submission = Submission(release=release_of("b", "b").model_copy(update={"files": {"f": submitted}}), plan="b")

    history = EMPTY.with_release(release, served="a")

    assert history.used_files == {kept, replaced}
    assert history.changed(submission=submission).used_files == {kept, replaced, submitted}


@pytest.mark.parametrize("is_local", [False, True])
def test_a_pin_names_the_command_that_ends_it(tmp_path, is_local):
    cache = ProjectCache(tmp_path)
    history = deployed(History(is_local=is_local), "a", "b")
    write_history(cache, history)
    assert pin_notice(cache) == history.pin_notice == ""

    write_history(cache, history.rolled_back_to(history.releases[0]))

    assert pin_notice(cache).endswith("coe up --local --resume" if is_local else "coe up --resume")
    assert ("local service" in pin_notice(cache)) == is_local


@pytest.mark.parametrize("damage", [lambda path: path.write_text("{"), lambda path: path.mkdir()])
def test_an_unreadable_history_is_not_taken_for_an_empty_one(tmp_path, damage):
    (tmp_path / ".coe/releases").mkdir(parents=True)
    damage(tmp_path / ".coe/releases/cluster.json")

    with pytest.raises(InvalidInput, match="cannot be read"):
        read_history(ProjectCache(tmp_path), is_local=False)


def test_a_history_keeps_the_five_releases_that_the_guide_promises():
    assert listed(deployed(EMPTY, *"abcdefg")) == [(3, "c"), (4, "d"), (5, "e"), (6, "f"), (7, "g")]


def test_a_pin_without_any_release_has_no_effect():
    history = EMPTY.changed(pinned_s=1.0, pinned_release_s=1.0)

    assert (history.pinned, history.pin_notice) == (None, "")


def test_models_that_a_kept_release_also_has_bring_back_nothing_after_a_reload():
    history = deployed(EMPTY, "first").with_release(release_of("rescaled", "first"), served="")
    history = History.model_validate_json(history.rolled_back_to(history.releases[0]).model_dump_json())

    assert history.find_undone(release_of("other", b"first".decode())) is None


def test_a_change_on_a_slow_clock_is_only_just_newer():
    history = EMPTY.model_copy(update={"changed_s": 4e9})

    assert 0 < history.changed().changed_s - history.changed_s < 0.01
