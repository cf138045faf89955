"""`make bench-data` verifies its downloads, resumes, and leaves no incomplete folder."""

from __future__ import annotations

import hashlib
import re
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from benchmarks import run
from benchmarks.datasets import build, dataset, download
from benchmarks.datasets.banking77 import BANKING77
from benchmarks.datasets.dataset import DataSet, Repository, read_subset

REPOSITORY = Repository("owner/name", "c" * 40, "MIT", "Samples by A. Author")
CONTENTS = {"first part.txt": b"one", "second.txt": b"two"}
COMMANDS = run.read_commands()


def concatenate(downloads, folder):
    (folder / "all.txt").write_bytes(b"".join(path.read_bytes() for path in downloads[REPOSITORY].values()))


@pytest.fixture(autouse=True)
def direct_connections(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(download, "RETRY_DELAYS_S", (0, 0))


@pytest.fixture
def sample(tmp_path, monkeypatch):
    """Make `sample` the only data set, and run in an empty directory."""
    lines = [f"{hashlib.sha256(content).hexdigest()} {len(content)} {path}\n" for path, content in CONTENTS.items()]
    (tmp_path / "sample.txt").write_text(f"# owner/name {REPOSITORY.commit}\n{''.join(lines)}")
    monkeypatch.setattr(dataset, "PINS", tmp_path)
    monkeypatch.setattr(build, "DATA_SETS", {"sample": DataSet("sample", (REPOSITORY,), concatenate)})
    monkeypatch.chdir(tmp_path)
    return run.DEFAULT_DATA / "sample"


@pytest.fixture
def mirror():
    """A server with the sample's files. `faults` has responses that come before the right one."""
    state = SimpleNamespace(requests=[], faults={path: [] for path in CONTENTS})

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            path = self.path.removeprefix(f"/owner/name/{REPOSITORY.commit}/").replace("%20", " ")
            state.requests.append(path)
            status, content = state.faults[path].pop(0) if state.faults[path] else (200, CONTENTS[path])
            self.send_response(status)
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        state.arguments = ["--mirror", f"http://127.0.0.1:{server.server_port}"]
        yield state
        server.shutdown()


def test_a_data_set_is_written_with_its_credits_where_the_benchmarks_look(sample, mirror):
    assert build.main(mirror.arguments) == 0

    assert (sample / "all.txt").read_bytes() == b"onetwo"
    assert "Samples by A. Author. License: MIT." in (sample / "SOURCE.md").read_text()


def test_an_existing_folder_is_left_alone(sample, mirror):
    sample.mkdir(parents=True)

    assert build.main(mirror.arguments) == 0
    assert mirror.requests == []
    assert list(sample.iterdir()) == []


@pytest.mark.parametrize(
    ("faults", "message"),
    [
        ([(200, b"changed")], "second.txt has the SHA-256"),
        ([(404, b"")], "second.txt (HTTP 404)"),
        ([(429, b"")] * 3, "(HTTP 429); run the command again later"),
    ],
)
def test_a_failed_download_leaves_no_folder_and_is_resumed(sample, mirror, capsys, faults, message):
    mirror.faults["second.txt"] += faults

    assert build.main(mirror.arguments) == 1
    assert message in capsys.readouterr().err
    assert not sample.exists()

    mirror.requests.clear()
    assert build.main(mirror.arguments) == 0
    assert mirror.requests == ["second.txt"]


def test_an_overloaded_server_is_retried(sample, mirror):
    mirror.faults["second.txt"] += [(429, b""), (503, b"")]

    assert build.main(mirror.arguments) == 0
    assert (sample / "all.txt").read_bytes() == b"onetwo"


def test_a_truncated_download_is_replaced(sample, mirror):
    cache = sample.parent / build.CACHE
    cache.mkdir(parents=True)
    (cache / hashlib.sha256(b"two").hexdigest()).write_bytes(b"t")

    assert build.main(mirror.arguments) == 0
    assert (sample / "all.txt").read_bytes() == b"onetwo"


def test_an_unreachable_server_is_reported_with_a_remedy(sample, capsys):
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        assert build.main(["--mirror", f"http://127.0.0.1:{closed_port.getsockname()[1]}"]) == 1

    assert re.match("sample: cannot download http.*check the network connection", capsys.readouterr().err)
    assert not sample.exists()


def test_a_failed_conversion_leaves_no_folder(sample, mirror):
    def fill_disk(_, folder):
        (folder / "half.txt").touch()
        raise OSError("No space left on device")

    build.DATA_SETS["sample"] = DataSet("sample", (REPOSITORY,), fill_disk)

    assert build.main(mirror.arguments) == 1
    assert not sample.exists()


def test_listing_downloads_nothing(sample, mirror, capsys):
    assert build.main(["--list", *mirror.arguments]) == 0
    assert "sample: 2 files" in capsys.readouterr().out
    assert not sample.parent.exists()


@pytest.mark.parametrize(
    ("name", "folders"),
    [
        ("cascades", ["vision_imagenet"]),
        ("heterogeneous", ["vision_imagenet", "prices_cloud", "throughput_mlperf"]),
        ("routing", ["llm_tools_bfcl"]),
        ("text_banking77", ["text_banking77"]),
        ("digits", []),
    ],
)
def test_a_name_selects_only_the_data_that_it_needs(name, folders):
    assert [data_set.name for data_set in build.select([name], COMMANDS)] == folders


def test_every_folder_that_a_benchmark_reads_can_be_built():
    assert {folder for command in COMMANDS for folder in command.folders} <= set(build.DATA_SETS)


@pytest.mark.parametrize("data_set", build.DATA_SETS.values(), ids=build.DATA_SETS)
def test_every_source_is_pinned_and_documented(data_set):
    page = (run.ROOT / "benchmarks/README.md").read_text(encoding="utf-8")
    files = data_set.read_pins()

    assert files
    assert all(re.fullmatch("[0-9a-f]{64}", file.sha256) for file in files)
    for repository in data_set.repositories:
        assert re.fullmatch("[0-9a-f]{40}", repository.commit)
        assert repository.name in page
        assert f"`{repository.commit[:8]}`" in page


def test_the_subsets_have_their_documented_sizes():
    sizes = {path.stem: len(read_subset(path.stem)) for path in dataset.SUBSETS.iterdir()}
    sizes["evouna"] = sizes.pop("evouna_nq") + sizes.pop("evouna_tq")
    readme = (run.ROOT / "benchmarks/README.md").read_text(encoding="utf-8")

    assert {name: size for name, size in sizes.items() if f" {size:,} " not in readme} == {}


def test_the_hub_example_downloads_the_pinned_questions() -> None:
    url = f"{download.GITHUB}/{BANKING77.name}/{BANKING77.commit}/banking_data/test.csv"
    assert f"curl -fO {url}\n" in (run.ROOT / "deployments/hub/README.md").read_text()
