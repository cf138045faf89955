"""`coe report --query` for an ID that clients have used many times."""

import json

from coe.deploy.services import query_report
from coe.deploy.services.query_report import MAX_SHOWN, report_on_query
from coe.ledger import LedgerReader
from coe.types.records import Answer
from tests.support.ledger_case import PLAN, START_S, write


def test_the_latest_answers_to_an_id_are_shown(tmp_path, monkeypatch):
    arrivals_s = [START_S + number for number in range(MAX_SHOWN + 3)]
    write(tmp_path, [Answer("again", at_s, at_s + 0.1, 0, 0, 2.0, False) for at_s in arrivals_s])
    monkeypatch.setattr(query_report, "served_plans", lambda *_, **__: [(PLAN, LedgerReader(tmp_path))])

    output = report_on_query(None, "again", as_json=True)

    assert [shown["arrival_s"] for shown in json.loads(output.verbatim)] == arrivals_s[3:]
