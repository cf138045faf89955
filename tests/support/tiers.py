"""A pytest plugin that puts each test into a tier, and distributes the tests among processes.

`make test` runs the tests that are not `slow`. The markers `long`, `serving`, `network` and `system` imply `slow`.
The slow tests that `deferred.txt` lists are marked `deferred`, and CI leaves them out.
"""

from __future__ import annotations

import os
import re
import sys
import zlib
from pathlib import Path

import pytest

from tests.support.resume import name_of

DEFERRED_FILE = Path(__file__).parents[1] / "deferred.txt"
SLOW_NEEDS = ("long", "serving", "network", "system")
SLOW_FILE = re.compile(rf"^pytestmark = .*\bmark\.({'|'.join(('slow', *SLOW_NEEDS))})\b", re.MULTILINE)
OWN_CERTIFICATES = {name: os.environ.get(name) for name in ("SSL_CERT_FILE", "SSL_CERT_DIR")}
NO_CERTIFICATES = {"SSL_CERT_FILE": "", "SSL_CERT_DIR": str(Path(__file__).parents[1] / "golden")}

_current_markers: set[str] = set()


def require_marker(name: str) -> None:
    """Fail unless the running test has this marker. Helpers call it to keep what they need out of the fast tier."""
    assert name in _current_markers, f"this test needs `@pytest.mark.{name}`"


def is_fast_tier(config: pytest.Config) -> bool:
    """Return whether this run is that of `make test`."""
    return config.option.markexpr == "not slow"


def read_deferred() -> set[str]:
    """Return the names of the deferred tests. A name without parameters stands for all cases of its function."""
    lines = DEFERRED_FILE.read_text(encoding="utf-8").splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The fast tier does not import files that are slow as a whole: their libraries take seconds to load."""
    if is_fast_tier(config) and collection_path.match("test_*.py"):
        return True if SLOW_FILE.search(collection_path.read_text(encoding="utf-8")) else None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Add the implied markers, and give each test exactly one xdist group (xdist would join the names of several).

    Tests on Ray come first, in one process, and of these the ones with a cluster of their own, so that the shared one is not
    up meanwhile. The other processes take the rest, a group at a time. The guide's examples are the longest group, so they
    come next: at the end, they would leave the other processes idle.
    """
    deferred = read_deferred()
    for item in items:
        fixtures = set(getattr(item, "fixturenames", ()))
        if "fleet_cluster" in fixtures:
            item.add_marker(pytest.mark.serving)
        markers = {marker.name for marker in item.iter_markers()}
        if "starter" in fixtures or markers.intersection(SLOW_NEEDS):
            item.add_marker(pytest.mark.slow)
        if "long" not in markers and {name_of(item), name_of(item).partition("[")[0]} & deferred:
            item.add_marker(pytest.mark.deferred)
        if "xdist_group" not in markers:
            item.add_marker(pytest.mark.xdist_group(_group(item, fixtures, markers)))

    items.sort(key=_position)


def _group(item: pytest.Item, fixtures: set[str], markers: set[str]) -> str:
    """Return the name of the tests that run in one process with this one, so that no fixture is made twice."""
    if "serving" in markers:
        return "cluster"
    if "starter" in fixtures:
        return "starter"
    if "long" not in markers:
        return str(item.path)

    # A long test stays only with those that share an instance of a fixture. Each process has the session's anyway.
    definitions = item._fixtureinfo.name2fixturedefs
    shared = sorted(name for name in definitions if definitions[name][-1].scope not in ("function", "session"))
    if not shared:
        return f"{item.path}-{zlib.crc32(item.nodeid.encode())}"  # older xdist misreads a name with brackets

    indices = item.callspec.indices if hasattr(item, "callspec") else {}
    return "-".join([str(item.path), *(str(indices[name]) for name in shared if name in indices)])


def _position(item: pytest.Item) -> tuple[bool, bool, bool]:
    is_serving = item.get_closest_marker("serving") is not None
    return not is_serving, "fleet_cluster" in item.fixturenames, "run_example_page" not in item.fixturenames


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Let only `network` tests download, and give tests on Ray, which have latency objectives, priority on the CPUs."""
    _current_markers.clear()
    _current_markers.update(marker.name for marker in item.iter_markers())
    _trust(OWN_CERTIFICATES if "network" in _current_markers else NO_CERTIFICATES)
    if "PYTEST_XDIST_WORKER" in os.environ and "serving" not in _current_markers and os.nice(0) == 0:
        os.nice(5)


def _trust(certificates: dict[str, str | None]) -> None:
    """Set the certificate authorities. Without any, HTTPS downloads fail, and a new HTTP client saves 30 ms of reading them."""
    if all(os.environ.get(name) == value for name, value in certificates.items()):
        return
    for name, value in certificates.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    if hub := sys.modules.get("huggingface_hub"):
        hub.close_session()  # its client keeps the authorities that it was made with
