"""The canvas and the axes of the standalone plots."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.ledger.report.views.axis import Axis
from coe.ledger.report.views.drawing import Canvas, shortened, text_width_px


def test_markup_in_names_is_escaped():
    name = '<script>"a" & b</script>'
    canvas = Canvas()
    canvas.add_text(0, 0, name)
    canvas.add_box(0, 0, 1, 1, "idle", tooltip=name)

    root = ElementTree.fromstring(canvas.document(10, name))

    assert root.get("aria-label") == name
    assert root.findtext("{*}text") == name
    assert root.findtext("{*}rect/{*}title") == name


@pytest.mark.parametrize("width_px", [0, 5, 20, 100, 1000])
def test_shortened_text_fits(width_px):
    assert text_width_px(shortened("a rather long name of a model", width_px)) <= width_px


def test_linear_axis_has_round_ticks_and_may_point_upward():
    axis = Axis.around([0.88, 0.96], start_px=120, end_px=0)

    assert axis.ticks() == pytest.approx([0.88, 0.90, 0.92, 0.94, 0.96])
    assert [axis.position(value) for value in (0.88, 0.92, 0.96)] == pytest.approx([110, 60, 10])


def test_log_axis_spaces_equal_ratios_equally():
    axis = Axis.around([0.01, 1.0], start_px=0, end_px=120, is_log=True)

    assert axis.ticks() == pytest.approx([0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0])
    assert [axis.position(value) for value in (0.01, 0.1, 1.0)] == pytest.approx([10, 60, 110])


@given(st.lists(st.just(0.0) | st.floats(1e-9, 1e9), min_size=1, max_size=4))
def test_axis_shows_every_value_and_a_few_ticks(values):
    is_log = 0 < 8 * min(values) < max(values)
    axis = Axis.around(values, start_px=0, end_px=100, is_log=is_log)

    assert all(0 < axis.position(value) < 100 for value in values)
    assert 2 <= len(axis.ticks()) <= 10
