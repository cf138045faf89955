"""A cascade from `coe plan --yaml` keeps its certificate."""

import pytest

import coe
from tests.journeys.commands import run
from tests.support.starter_case import write_quick_starter

pytestmark = pytest.mark.slow


def test_pasting_the_completion_of_a_partial_cascade_is_no_new_test(tmp_path):
    write_quick_starter(tmp_path)
    file = tmp_path / "coe.yaml"
    settings = file.read_text().replace("escalate_on: disagreement", "")
    file.write_text(settings + "cascade: [{ask: [first, second], answer_if: confidence}, large]\n")
    certified = coe.open(tmp_path).plan().cascade

    file.write_text(settings + run(tmp_path, "plan", "--yaml").stdout)
    run(tmp_path, "check", "--svg", tmp_path / "front.svg")

    project = coe.open(tmp_path)
    assert project.plan().cascade == certified
    assert [cascade.certificate for cascade in project.cascades()] == [certified.certificate]
