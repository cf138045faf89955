"""The digits example is what it says: an ensemble in front of an accurate network, on CPUs and different GPUs."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

import coe
from coe.deploy.services.rollout import _lacks
from coe.deploy.up.up import _planned_nodes
from coe.ledger.report.views.summary_text import summary_lines
from coe.serving.cluster.local_cluster import ClusterState, NodeProcess
from docs import front_page
from docs.examples import is_current

pytestmark = pytest.mark.serving

EXAMPLE = Path(__file__).parents[2] / "deployments" / "digits"
MISSED = 4
"""How the demo ends where a promise was missed."""
RENEW = "run: python -m docs.front_page"


def amounts(text: str) -> set[str]:
    return set(re.findall(r"\$\d[\d,.]*\d", text))


@pytest.fixture(scope="module")
def demo() -> subprocess.CompletedProcess[str]:
    """The very program behind `make demo`, run with the environment of the tests."""
    return subprocess.run(
        [sys.executable, EXAMPLE / "demo.py"], capture_output=True, text=True, timeout=1200, check=False
    )


@pytest.fixture
def project(demo: subprocess.CompletedProcess[str]) -> coe.Project:
    """The example, as the demo has left it: nothing need be made again."""
    assert demo.returncode in {0, MISSED}, demo.stderr[-4000:] + demo.stdout[-2000:]
    return coe.open(EXAMPLE)


def test_the_demo_prints_one_screen_and_keeps_its_promises(demo: subprocess.CompletedProcess[str]) -> None:
    """Of accuracy always; of latency where the other tests leave the machine time for it, else the screen says so."""
    text = " ".join(demo.stdout.split())
    if demo.returncode == MISSED:
        assert re.search(r"Not met: latency: target [^;]*\. Adding placement", text), text
    else:
        assert demo.returncode == 0, demo.stderr[-4000:] + demo.stdout[-2000:]
        assert "All requirements were met." in text
    lines = demo.stdout.splitlines()
    assert "a month saved" in demo.stdout
    assert "if all agree" in demo.stdout
    assert re.search(r"Your placement: \$1,426 a month\. Cheapest: \$1,042, with", text)
    assert re.search(r"\(T4\) \S+ recurrent 1 x g6.xlarge \(L4\) \S+ conv, large 1 x m6i.large \S+ logistic", text)
    assert len(lines) <= 32
    assert max(map(len, lines)) <= 80
    assert "<svg" in (EXAMPLE / ".coe/report.html").read_text()


def test_the_readme_shows_the_output_of_the_demo(demo: subprocess.CompletedProcess[str]) -> None:
    """Percentages depend on the machine that trained the models. Dollars do not."""
    shown = front_page.shown_outputs(front_page.DIGITS_README)[front_page.DEMO_COMMAND]

    assert is_current(shown, demo.stdout, varies=True), RENEW
    assert amounts(shown) <= amounts(demo.stdout), RENEW


def test_the_demo_shows_the_summary_of_coe_check(demo: subprocess.CompletedProcess[str], project: coe.Project) -> None:
    assert "\n".join(summary_lines(project.check().summary)) in demo.stdout


def test_three_small_models_answer_where_they_agree_and_the_large_one_elsewhere(project: coe.Project) -> None:
    plan = project.plan()
    first, last = plan.cascade.tiers
    assert set(first.members) == {"logistic", "conv", "recurrent"}
    assert {project.pool.member(name).runner for name in first.members} == {"sklearn", "torch"}
    assert (first.rule, first.quorum) == ("vote", 3)
    assert last.members == ("large",)
    node_types = {p.node_type for p in plan.placements if p.member in first.members}
    assert node_types == {"m6i.large", "g4dn.xlarge", "g6.xlarge"}
    assert plan.solver.status == "proved"
    assert plan.cascade.certificate is not None
    assert plan.cascade.certificate.reference == "large"
    saved = coe.monthly(plan).saved
    assert saved is not None
    assert saved > 0


def test_only_the_planned_machines_are_started(project: coe.Project) -> None:
    plan = project.plan()
    started = {node.offer.node_type: node.count for node in _planned_nodes(plan).nodes}
    assert started == {node.node_type: node.count for node in plan.nodes}


def test_a_gpu_of_this_machine_is_timed(project: coe.Project) -> None:
    """By the same code on the processor, where there is none."""
    timed = runpy.run_path(str(EXAMPLE / "demo.py"))["on_own_gpu"](project, "L4")
    assert re.match(r"On this machine's real L4, large classifies 64 digits in [\d.]+ m?s\.", timed)


def test_a_cluster_that_was_started_for_fewer_machines_is_replaced(project: coe.Project) -> None:
    fleet = _planned_nodes(project.plan())
    names = [node.offer.node_type for node in fleet.nodes for _ in range(node.count)]
    nodes = tuple(NodeProcess(node_type=name, pid=number, started="") for number, name in enumerate(names, start=1))
    state = ClusterState(name="here", cluster_id="a", address="", temp_dir="", nodes=nodes)
    assert not _lacks(state, fleet)
    assert _lacks(state.model_copy(update={"nodes": nodes[:-1]}), fleet)


def test_the_file_is_short_enough_to_copy() -> None:
    lines = (EXAMPLE / "coe.yaml").read_text().splitlines()
    assert len(lines) <= 20


def test_the_example_cluster_files_are_those_of_its_networks(tmp_path: Path) -> None:
    """Apart from numbers and hashes, which depend on the machine that trained the networks."""

    def texts(folder: Path) -> dict[Path, str]:
        paths = (path for cloud in ("aws", "gcp") for path in (folder / cloud).iterdir())
        return {path.relative_to(folder): path.read_text() for path in paths}

    def outline(text: str) -> set[str]:
        """The keys and the names of models and machines."""
        return set(re.findall(r"[a-zA-Z_]{3,}(?=:\s)|models:\w+|\w+\.safetensors|\w+\.x?large\b|g2-standard-\d+", text))

    shown = EXAMPLE.parents[1] / "cluster_configs"
    runpy.run_path(str(shown / "write.py"))["write_all"](tmp_path)
    now, kept = ({name: outline(text) for name, text in texts(folder).items()} for folder in (tmp_path, shown))
    assert kept == now, "run: python cluster_configs/write.py"
    assert "models:large" in kept[Path("aws/serve.yaml")]
