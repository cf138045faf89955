"""Common fixtures: golden files, renewed with `pytest --golden-renew`, and the starter project.

`coe/placement/solver/` is tested in `tests/placement/solver/`, and so on.
"""

from __future__ import annotations

import difflib
import gc
import inspect
import os
import sys
from collections.abc import Callable, Generator
from pathlib import Path

import httpx
import hypothesis
import pytest

pytest_plugins = [
    "tests.support.resume",
    "tests.support.tiers",
    "tests.support.skips",
    "tests.support.times",
    "tests.support.time_limit",
]

GOLDEN = Path(__file__).parent / "golden"

# `-n 2` keeps every core busy, and the arrays are small: more threads would only wait for each other. Read when numpy is loaded.
os.environ.setdefault("OMP_NUM_THREADS", "1")

# Tests and example scripts also call the Hub's libraries directly. `test_hub_files.py` tests the limit that `coe` sets.
os.environ["HF_HUB_ETAG_TIMEOUT"] = str(min(int(os.environ.get("HF_HUB_ETAG_TIMEOUT", "10")), 600))

# ONNX Runtime would report each of its sessions to Microsoft.
os.environ["ORT_DISABLE_TELEMETRY"] = "1"

# Prices that somebody has fetched on this machine belong to no test.
os.environ["XDG_DATA_HOME"] = str(Path(__file__).parent / "golden")

# Dozens of processes that tests start would each compile all of `coe` again, where this is set, as in many containers.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# a busy machine may pause a test for longer than any deadline; the same examples everywhere, so that no run is unlucky
hypothesis.settings.register_profile("few", max_examples=25, deadline=None, derandomize=True)
hypothesis.settings.register_profile("many", max_examples=400, deadline=None)
hypothesis.settings.load_profile("few")  # `pytest --hypothesis-profile many` looks longer, and elsewhere each time

# httpx gives up after 5 s, which a busy machine exceeds. It has no setting for its default, but all calls share one object.
_timeout = inspect.signature(httpx.request).parameters["timeout"].default
_timeout.connect = _timeout.read = _timeout.write = _timeout.pool = 60.0


def pytest_addoption(parser: pytest.Parser) -> None:
    """`--golden-renew` writes what the tests produce; read the difference before keeping it."""
    parser.addoption("--golden-renew", action="store_true", help="write the golden files anew instead of comparing")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector from searching the imported libraries again and again, which takes up to a second each time."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(50_000)  # at the default of 700 new objects, collections take a twentieth of the tests' time
        gc.enable()


@pytest.fixture
def golden(request: pytest.FixtureRequest) -> Callable[[str, str], None]:
    """`golden(name, text)` fails with a diff unless `tests/golden/<name>` holds exactly `text`."""
    renew = bool(request.config.getoption("--golden-renew"))

    def check(name: str, text: str) -> None:
        path = GOLDEN / name
        if renew:
            path.write_text(text, encoding="utf-8")
            return
        if not path.exists():
            pytest.fail(f"{path} is missing; run: pytest --golden-renew {request.node.nodeid}", pytrace=False)
        expected = path.read_text(encoding="utf-8")
        if text != expected:
            lines = difflib.unified_diff(expected.splitlines(), text.splitlines(), name, "now", lineterm="")
            renewal = f"if the change is meant: pytest --golden-renew {request.node.nodeid}"
            pytest.fail("\n".join((*lines, "", renewal)), pytrace=False)

    return check


@pytest.fixture(scope="session", autouse=True)
def _configuration(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Agreements that tests give do not land in the configuration folder of whoever runs them."""
    os.environ["XDG_CONFIG_HOME"] = str(tmp_path_factory.mktemp("configuration"))


@pytest.fixture(scope="session")
def starter(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The project of `coe init`, with a large model that takes a quarter of the time, checked once. Copy it to change it.

    Its models are timed, and all rules are searched, as in a project of one's own.
    """
    import coe
    from coe.project.starter import write_starter

    folder = tmp_path_factory.mktemp("starter")
    write_starter(folder)
    models = folder / "models.py"
    assert "20_000" in models.read_text()
    models.write_text(models.read_text().replace("20_000", "5_000"))
    lines = (folder / "coe.yaml").read_text().splitlines(keepends=True)
    stated = ("escalate_on:", "timings:", "{core:")
    (folder / "coe.yaml").write_text("".join(line for line in lines if not any(key in line for key in stated)))
    coe.open(folder).check()
    return folder
