"""Nouns with added keys keep their schema, from which clients are generated."""

import pytest

from coe.ledger.report.types import Report, TimeWindow
from coe.types import Plan


@pytest.mark.parametrize("noun", [Report, TimeWindow, Plan])
def test_the_schema_of_a_reply_names_every_field(noun):
    assert noun.model_json_schema(mode="serialization")["properties"].keys() == noun.model_fields.keys()
