"""The data and the summary of `make demo-text`."""

import hashlib
import importlib
import io
import threading
import zipfile
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from coe.errors import InvalidInput, Unavailable

DEMO = Path(__file__).parents[2] / "deployments" / "reviews"
FILES = {
    "amazon_cells_labelled.txt": b'Good case.\t1\n"Cheap" it is not.\t0\n',
    "imdb_labelled.txt": "A script\u0085was there one?  \t0\ngood  case.  \t1\n".encode(),
    "yelp_labelled.txt": "The crêpe was thin.\t1\n".encode(),
}


@pytest.fixture
def sentences(monkeypatch):
    monkeypatch.syspath_prepend(DEMO)
    module = importlib.import_module("sentences")
    monkeypatch.setattr(module, "SHA256", {name: hashlib.sha256(text).hexdigest() for name, text in FILES.items()})
    return module


def archive(files):
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as file:
        for name, text in files.items():
            file.writestr(f"sentiment labelled sentences/{name}", text)
    return content.getvalue()


@contextmanager
def serving(body, status=200):
    """Yield the URL of a loopback server with one response, and the list of the paths requested from it."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/sentences.zip", requests
        finally:
            server.shutdown()


def test_the_archive_is_downloaded_once_and_read_without_labels_or_duplicates(sentences, tmp_path):
    with serving(archive(FILES)) as (url, requests):
        sentences.download(tmp_path, url)
        sentences.download(tmp_path, url)

    assert len(requests) == 1
    expected = ["good  case.", '"Cheap" it is not.', "A script\u0085was there one?", "The crêpe was thin."]
    assert sentences.read(tmp_path) == expected
    assert list(sentences.read_labeled(tmp_path).values()) == [True, False, False, True]


def test_a_damaged_file_is_downloaded_again(sentences, tmp_path):
    with serving(archive(FILES)) as (url, _):
        sentences.download(tmp_path, url)
        (tmp_path / "yelp_labelled.txt").write_text("The cr")
        sentences.download(tmp_path, url)

    assert (tmp_path / "yelp_labelled.txt").read_bytes() == FILES["yelp_labelled.txt"]


@pytest.mark.parametrize(
    ("body", "status", "reason"),
    [
        (archive(FILES | {"yelp_labelled.txt": b"Other.\t1\n"}), 200, "yelp_labelled.txt in .* SHA-256"),
        (archive({}), 200, "no item named"),
        (b"<html>", 200, "not a zip file"),
        (b"", 503, "503"),
    ],
    ids=["changed", "incomplete", "no-archive", "server-error"],
)
def test_a_failed_download_writes_nothing_and_names_the_alternative(sentences, tmp_path, body, status, reason):
    with serving(body, status) as (url, _), pytest.raises(Unavailable, match=f"{reason}.*SENTENCES=FOLDER"):
        sentences.download(tmp_path, url)

    assert not list(tmp_path.iterdir())


def test_a_local_folder_may_hold_the_unpacked_archive(sentences, tmp_path):
    with pytest.raises(InvalidInput, match="must contain amazon_cells_labelled.txt"):
        sentences.read(tmp_path)

    zipfile.ZipFile(io.BytesIO(archive(FILES))).extractall(tmp_path)

    assert len(sentences.read(tmp_path)) == 4


@pytest.mark.usefixtures("sentences")
def test_the_summary_has_the_exact_interval_of_the_differing_share():
    demo = importlib.import_module("deployments.reviews.demo")
    pipeline = demo.Measurement([0] * 100, cpu_s=0.08)
    alone = demo.Measurement([0] * 100, cpu_s=0.04, planned_cpu_s=0.05)
    cascade = demo.Measurement([1] + [0] * 99, cpu_s=0.02, planned_cpu_s=0.021)

    text = demo.summary(pipeline, alone, cascade)

    assert "1 of 100 sentences: 1.0% (95% interval: 0.0% to 5.4%)" in text
    assert text.splitlines()[4].split()[-4:] == ["20.0", "ms", "21.0", "ms"]
