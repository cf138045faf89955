"""The rules of a history of releases, and of merging its copies."""

import itertools
import json
import time
from functools import reduce
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.project.cache import ProjectCache
from coe.project.history import (
    MAX_RELEASES,
    MAX_UNDONE,
    History,
    Release,
    Submission,
    pin_notice,
    read_history,
    write_history,
)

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


def made_at(time_s, number=0, **fields):
    return release_of(f"at {time_s}", "").model_copy(update={"deployed_s": time_s, "number": number, **fields})


def test_an_empty_history_is_older_than_any_change():
    assert (EMPTY.last_number, EMPTY.changed_s, EMPTY.pin_changed_s) == (0, 0, 0)


def test_only_a_change_of_the_pin_moves_its_time():
    with mock.patch.object(time, "time", side_effect=[100.0, 200.0]):
        history = EMPTY.without_pin().changed(served="a")

    assert (history.pin_changed_s, history.changed_s) == (100, 200)


@pytest.mark.parametrize(("content", "is_current"), [("a", False), ("b", False), ("c", True), ("d", False)])
def test_only_the_last_release_is_current(content, is_current):
    assert deployed(EMPTY, "b", "d", "c").is_current(release_of(content, content)) == is_current
    assert not EMPTY.is_current(release_of(content, content))


def test_the_same_content_keeps_its_number_and_time_but_takes_the_new_files():
    earlier = tuple(made_at(10.0 * number, number) for number in (1, 2, 3))
    history = History(is_local=False, releases=earlier, last_number=3, submission=Submission(plan="p"))
    again = made_at(99.0, content="at 30.0", files={"f": "1" * 64})

    history = history.with_release(again, served="p")

    assert history.releases == (*earlier[:2], made_at(30.0, 3, files=again.files))
    assert (history.last_number, history.served, history.submission) == (3, "p", None)


@pytest.mark.parametrize(("clock_s", "expected_s"), [(5.0, 30.001), (30.0, 30.001), (30.5, 30.5)])
def test_a_new_release_is_later_than_the_last_one_even_on_a_slow_clock(clock_s, expected_s):
    history = History(is_local=False, releases=tuple(map(made_at, (10.0, 20.0, 30.0))), last_number=7)

    new = history.with_release(made_at(clock_s, content="new"), served="").releases[-1]

    assert (new.number, new.deployed_s) == (8, pytest.approx(expected_s))


def test_the_first_release_keeps_its_own_time():
    assert EMPTY.with_release(made_at(0.5), served="").releases == (made_at(0.5, 1),)


@pytest.mark.parametrize(("pinned_s", "expected_s"), [(5, 10), (10, 10), (20, 20), (25, 20), (30, 30), (35, 30)])
def test_a_pin_on_an_undone_release_falls_back_to_the_one_before_it_or_to_the_oldest(pinned_s, expected_s):
    releases = tuple(map(made_at, (10, 20, 30)))

    history = History(is_local=False, releases=releases, pinned_s=99, pinned_release_s=pinned_s)

    assert history.pinned.deployed_s == expected_s


@pytest.mark.parametrize("half", [{"pinned_s": 99}, {"pinned_release_s": 10}])
def test_a_pin_needs_both_its_time_and_its_release(half):
    assert History(is_local=False, releases=(made_at(10),), **half).pinned is None


def test_of_the_older_releases_only_the_pinned_one_is_kept():
    history = deployed(EMPTY, *"abc")
    history = history.changed(pinned_s=99.0, pinned_release_s=history.releases[1].deployed_s + 0.0001)

    history = deployed(history, *"defgh")

    assert "".join(release.content for release in history.releases) == "bdefgh"


@pytest.mark.parametrize("kept", [1, 2, 3, 4])
def test_a_rollback_undoes_exactly_the_later_releases_and_drops_their_files(kept):
    releases = tuple(made_at(time_s, files={"f": "1" * 64}, executables=("f",)) for time_s in range(4))

    history = History(is_local=False, releases=releases).rolled_back_to(releases[kept - 1])

    assert (history.releases, history.pinned) == (releases[:kept], releases[kept - 1])
    assert history.undone == tuple(map(made_at, range(kept, 4)))


def test_a_second_rollback_to_the_pinned_release_does_not_outdate_a_resume():
    history = deployed(EMPTY, "a", "b")
    pinned = history.rolled_back_to(history.releases[0])
    resumed = pinned.without_pin()

    again = pinned.changed().changed().rolled_back_to(history.releases[0].model_copy())

    assert (again.pinned_s, again.pin_changed_s) == (pinned.pinned_s, pinned.pin_changed_s)
    assert again.merged(resumed).pinned is None


def test_only_the_latest_undone_releases_are_remembered():
    undone = tuple(made_at(number, number) for number in range(2, MAX_UNDONE + 2))
    first, last = made_at(1, 1), made_at(999, 999)
    full = History(is_local=False, releases=(first, last), undone=undone)

    history = full.rolled_back_to(first)

    assert history.undone == history.merged(full).undone == (*undone[1:], last)


def test_a_rollback_may_need_the_replaced_files_of_only_the_last_undone_release():
    undone = tuple(made_at(number, replaced=({"f": str(number) * 64},)) for number in (1, 2, 3))

    assert History(is_local=False, undone=undone).used_files == {"3" * 64}


@pytest.mark.parametrize("kept_models", ["a", "z"])
def test_the_latest_undone_release_with_the_same_models_is_named(kept_models):
    undone = tuple(made_at(time_s, models=models) for time_s, models in enumerate("mmaz", start=2))
    history = History(is_local=False, releases=(made_at(1, models=kept_models),), undone=undone)

    assert History.model_validate_json(history.model_dump_json()).find_undone(release_of("b", "m")) == undone[1]


def test_undone_content_is_recognized_after_a_reload_unless_it_runs_again():
    history = History(is_local=False, releases=(made_at(1),), undone=(made_at(2),))
    reloaded = History.model_validate_json(history.model_dump_json())

    assert reloaded.find_undone(made_at(2)) == made_at(2)
    assert reloaded.with_release(made_at(2), served="").find_undone(made_at(2)) is None


@pytest.mark.parametrize(
    ("older_s", "newer_s", "served"),
    [
        ((1, 2), (3, 4), "newer"),
        ((1, 2), (2,), "newer"),
        ((), (), "newer"),
        ((1, 4), (1, 3), ""),
        ((1,), (), ""),
    ],
)
def test_a_merge_keeps_the_newer_copys_plan_only_if_its_release_stays_the_last(older_s, newer_s, served):
    older = History(is_local=False, releases=tuple(map(made_at, older_s)), served="older", changed_s=1)
    newer = History(is_local=False, releases=tuple(map(made_at, newer_s)), served="newer", changed_s=2)

    assert older.merged(newer).served == newer.merged(older).served == served


def test_a_merge_forgets_the_plan_of_a_release_that_the_other_copy_has_undone():
    older = History(is_local=False, releases=(made_at(1),), undone=(made_at(2),), changed_s=1)
    newer = History(is_local=False, releases=(made_at(1), made_at(2)), served="newer", changed_s=2)

    assert older.merged(newer).served == ""


@pytest.mark.parametrize(
    ("older_numbers", "newer_numbers", "expected"),
    [
        ({10: 1, 20: 2}, {10: 1, 30: 2, 40: 3}, [1, 2, 3, 4]),
        ({10: 4, 20: 9}, {10: 4, 20: 5, 30: 6}, [4, 9, 10]),
        ({10: 0}, {20: 7}, [1, 7]),
    ],
)
def test_a_merge_raises_numbers_only_as_far_as_makes_them_unique(older_numbers, newer_numbers, expected):
    older, newer = (
        History(is_local=False, releases=tuple(made_at(float(time_s), number) for time_s, number in numbers.items()))
        for numbers in (older_numbers, newer_numbers)
    )

    merged = older.merged(newer.changed())

    assert [release.number for release in merged.releases] == expected
    assert merged.last_number == expected[-1]


def test_this_machine_and_the_cluster_have_their_own_files_and_the_clusters_pin_is_named_first(tmp_path):
    cache = ProjectCache(tmp_path)
    for is_local in (True, False):
        history = deployed(History(is_local=is_local), "a", "b")
        write_history(cache, history.rolled_back_to(history.releases[0]))

    stored = {path.name: json.loads(path.read_text()) for path in (tmp_path / ".coe/releases").glob("*.json")}

    assert {name: fields["is_local"] for name, fields in stored.items()} == {"local.json": True, "cluster.json": False}
    assert [fields["version"] for fields in stored.values()] == [2, 2]
    assert pin_notice(cache).endswith("coe up --resume")


def test_an_unreadable_history_does_not_hide_the_pin_of_the_other(tmp_path):
    cache = ProjectCache(tmp_path)
    history = deployed(History(is_local=True), "a", "b")
    write_history(cache, history.rolled_back_to(history.releases[0]))
    (tmp_path / ".coe/releases/cluster.json").write_text("{")

    assert pin_notice(cache).endswith("coe up --local --resume")
