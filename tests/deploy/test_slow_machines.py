"""Ray gives a node 30 seconds to start. On a machine that is busy for a moment, `coe` tries again."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from coe.errors import Unavailable
from coe.serving.cluster import local_cluster
from coe.serving.cluster.local_cluster import ATTEMPTS, LOGS
from coe.types import Fleet, FleetNode
from tests.support import factories

JOINS = "import pathlib, sys, time; pathlib.Path(sys.argv[1], 'ray_current_cluster').write_text('here'); time.sleep(60)"
FAILS = "import sys; sys.exit('Exception: The current node {}')"


@pytest.mark.parametrize(
    ("slow_starts", "why", "starts"),
    [
        pytest.param(2, "timed out during startup.", 3, id="it becomes quiet"),
        pytest.param(9, "timed out during startup.", ATTEMPTS, id="it stays busy"),
        pytest.param(9, "has no such option", 1, id="another mistake"),
    ],
)
def test_a_node_that_took_too_long_is_started_again(tmp_path: Path, slow_starts: int, why: str, starts: int) -> None:
    offer = next(offer for offer in factories.prices().offers if not offer.accelerators_per_node)
    fleet = Fleet(name="one", nodes=(FleetNode(offer=offer, count=1, cpu_share=1.0),))
    seen: list[str] = []

    def instead(_node_type: str, command: list[str]) -> list[str]:
        """Another program in place of Ray's."""
        seen.append(command[command.index("--temp-dir") + 1])
        return [sys.executable, "-c", FAILS.format(why) if len(seen) <= slow_starts else JOINS, seen[-1]]

    try:
        if starts > slow_starts:
            assert local_cluster.up(fleet, tmp_path, elsewhere=instead).address == "here"
        else:
            with pytest.raises(Unavailable, match=why):
                local_cluster.up(fleet, tmp_path, elsewhere=instead)
            assert local_cluster.current(tmp_path) is None
    finally:
        local_cluster.down(tmp_path)
    assert len(seen) == starts
    assert not any(Path(folder).exists() for folder in seen), "no temporary folder of a failed start is left"
    assert (tmp_path / LOGS).exists() == (starts <= slow_starts)


def test_the_logs_of_all_nodes_are_kept_and_named_when_one_fails(tmp_path: Path) -> None:
    head = next(offer for offer in factories.prices().offers if not offer.accelerators_per_node)
    offers = head, head.model_copy(update={"node_type": "broken"})
    fleet = Fleet(name="two", nodes=tuple(FleetNode(offer=offer, count=1, cpu_share=1.0) for offer in offers))

    def instead(node_type: str, command: list[str]) -> list[str]:
        folder = command[command.index("--temp-dir") + 1]
        Path(folder, "session_latest/logs").mkdir(parents=True)
        Path(folder, "session_latest/logs/raylet.err").write_text(f"of {node_type}")
        fails = "import sys; sys.exit('cannot join ' + input())"
        return [sys.executable, "-c", fails if node_type == "broken" else JOINS, folder]

    with pytest.raises(Unavailable, match="cannot join here") as raised:
        local_cluster.up(fleet, tmp_path, elsewhere=instead)
    assert str(raised.value).endswith(f"Ray's logs are in {tmp_path / LOGS}")
    assert (tmp_path / LOGS / "1-broken/start.log").read_text() == "cannot join here\n"
    assert (tmp_path / LOGS / f"0-{head.node_type}/raylet.err").read_text() == f"of {head.node_type}"
    assert local_cluster.current(tmp_path) is None
