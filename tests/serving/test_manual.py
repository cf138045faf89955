"""Every command of the manual runs on Ray, and prints what its page shows. `--golden-renew` updates the pages."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.ledger.reading import readers_by_plan
from coe.types.records import NodeSpan
from docs import examples
from tests.serving.reader_case import new_reader
from tests.support.skips import needs_linux

pytestmark = [pytest.mark.serving, pytest.mark.long, needs_linux("several Ray nodes on one machine")]


def test_a_reader_gets_the_shown_output_from_serve_run_to_the_bill(tmp_path: Path, pytestconfig: pytest.Config) -> None:
    differences = []

    with new_reader() as reader:
        for page, content in examples.run_manual(tmp_path, reader.run):
            if pytestconfig.getoption("--golden-renew"):
                page.write_text(content, encoding="utf-8")
            else:
                differences.append(examples.difference(page, content))

    assert not differences, "\n".join(differences)

    # The bill's figures vary, so its page does not prove that the head node is left out.
    (ledger,) = tmp_path.glob("*/try-it/.coe/ledger")
    spans = [record for reader in readers_by_plan(ledger) for record in reader if isinstance(record, NodeSpan)]
    assert {span.count for span in spans if span.node_type == "g4dn.xlarge"} == {1}
