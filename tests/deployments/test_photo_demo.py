"""The photos and the summary of `make demo-images`."""

import hashlib
import io
import zipfile

import httpx
import pytest

from coe.errors import InvalidInput, Unavailable
from deployments.photos import demo, sample_images


@pytest.fixture
def downloads(monkeypatch):
    """Serve an archive with two photos in place of GitHub, and return the requested URLs."""
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        for name, content in {"b.JPEG": "two", "a.JPEG": "one", "README.md": "text"}.items():
            archive.writestr(f"repository/{name}", content)

    urls = []

    def get(url, **_options):
        urls.append(url)
        return httpx.Response(200, content=file.getvalue(), request=httpx.Request("GET", url))

    monkeypatch.setattr(httpx, "get", get)
    return urls


def test_photos_are_downloaded_once(tmp_path, monkeypatch, downloads):
    monkeypatch.setattr(sample_images, "SHA256", hashlib.sha256(b"onetwo").hexdigest())

    sample_images.download(tmp_path / "photos")
    sample_images.download(tmp_path / "photos")

    assert sorted(path.name for path in (tmp_path / "photos").iterdir()) == ["a.JPEG", "b.JPEG"]
    assert len(downloads) == 1


@pytest.mark.usefixtures("downloads")
def test_other_photos_than_the_pinned_ones_are_not_written(tmp_path):
    with pytest.raises(Unavailable, match="PHOTOS=FOLDER"):
        sample_images.download(tmp_path / "photos")

    assert not (tmp_path / "photos").exists()


def test_copies_of_a_photo_count_once(tmp_path):
    (tmp_path / "cats").mkdir()
    for name, content in {"a.jpg": "one", "cats/a.jpg": "two", "copy.jpeg": "one", "._a.jpg": "metadata"}.items():
        (tmp_path / name).write_text(content)

    assert sorted(path.read_text() for path in sample_images.choose(tmp_path, 2, 9)) == ["one", "two"]
    with pytest.raises(InvalidInput, match="3 different JPEG files"):
        sample_images.choose(tmp_path, 3, 9)


def test_summary_compares_times_and_answers():
    plain = demo.Measurement(["cat"] * 100, 0.4)
    cascade = demo.Measurement(["dog"] + ["cat"] * 99, 0.1, escalated=20)

    text = demo.summary(plain, cascade, planned_cpu_s=0.11, planned_reach=0.15)

    assert "photos that escalate 20% 15%" in " ".join(text.split())
    assert "takes 25% of" in text
    assert "1 of 100 photos: 1.0% (95% interval: 0.0% to 5.4%)" in text
