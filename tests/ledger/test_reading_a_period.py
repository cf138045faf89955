"""A reader that is limited to a period skips the other files, and has the same sums within it."""

import pytest

from coe.ledger import LedgerReader, stored
from tests.project.month_case import at_s, serve


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    project = tmp_path_factory.mktemp("project")
    serve(project, range(150), gpus=lambda hour: 1 + hour % 3, closes=False)
    serve(project, range(200, 210))
    serve(project, range(215, 222))
    serve(project, range(222, 230))
    serve(project, range(240, 250), closes=False)
    serve(project, range(300, 400), cluster="two", gpus=lambda hour: 1 + hour % 2)
    return project / ".coe/ledger"


def limited(folder, period):
    reader = LedgerReader(folder)
    reader.limit_sums_to(period)
    return reader


@pytest.mark.parametrize("first_hour", [-20, 0, 7, 60, 140, 160, 190, 225, 260, 290, 390, 420])
def test_the_sums_of_a_period_do_not_depend_on_the_skipped_files(folder, first_hour):
    period = at_s(first_hour), at_s(first_hour + 24)

    whole = LedgerReader(folder).sums().between(*period)
    part = limited(folder, period).sums().between(*period)

    assert part.is_empty == whole.is_empty
    assert (part.hours, sorted(part.spans), part.clusters) == (whole.hours, sorted(whole.spans), whole.clusters)
    if not whole.is_empty:
        assert (part.extent_s, part.pauses) == (whole.extent_s, whole.pauses)


def test_most_files_of_other_periods_are_not_parsed(folder, monkeypatch):
    parsed = []
    read_sums = stored.read_sums
    monkeypatch.setattr(stored, "read_sums", lambda path: parsed.append(path) or read_sums(path))
    reader = limited(folder, (at_s(60), at_s(84)))

    reader.sums()

    assert len(parsed) < len(list(folder.glob("*.sums"))) / 3
    assert not reader.notes
    assert {at_s(hour) + 2 for hour in range(60, 84)} <= {getattr(r, "done_s", 0) for r in reader.records_of_sums()}


def test_lines_stand_in_for_a_damaged_file_of_the_period(tmp_path):
    serve(tmp_path, range(60))
    folder = tmp_path / ".coe/ledger"
    period = at_s(24), at_s(48)
    expected = LedgerReader(folder).sums().between(*period)

    sorted(folder.glob("*.sums"))[4].write_text("damaged")

    assert limited(folder, period).sums().between(*period).hours == expected.hours
