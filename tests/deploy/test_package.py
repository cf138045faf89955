"""The package of a project's code and weights: its content, its name, and that Ray unpacks it unchanged."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from ray._private.runtime_env.packaging import unzip_package

from coe.errors import InvalidInput, Unavailable
from coe.serving.cluster import package
from coe.serving.cluster.contents import contents
from coe.serving.cluster.package import left_out, publish, stage


@pytest.fixture
def project(tmp_path: Path) -> Path:
    folder = tmp_path / "project"
    for name in ("nets/small.py", "small.safetensors", "letters.csv", ".coe/plan.yaml", "env/pyvenv.cfg", "env/bin/x"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    return folder


def test_what_models_need_travels_and_ray_unpacks_it_as_it_was(project: Path, tmp_path: Path) -> None:
    staged = stage(project, project / ".coe/package", contents(project, ["nets.small:net", "small.safetensors"]))
    uri = publish(staged, str(tmp_path / "shared"))
    zipped = Path(uri.removeprefix("file://"))
    unzip_package(str(zipped), str(tmp_path / "node"), remove_top_level_directory=True, unlink_zip=False)
    there = {
        str(p.relative_to(tmp_path / "node")): p.read_text() for p in (tmp_path / "node").rglob("*") if p.is_file()
    }
    assert there == {name: name for name in ("nets/small.py", "small.safetensors")}


def test_a_link_travels_as_the_file_that_it_leads_to(project: Path, tmp_path: Path) -> None:
    (tmp_path / "large.safetensors").write_text("weights")
    (project / "large.safetensors").symlink_to("../large.safetensors")
    staged = stage(project, tmp_path / "another/machine", contents(project, ["large.safetensors"]))
    assert (staged / "large.safetensors").read_text() == "weights"


def test_what_stays_here_is_known_by_name(project: Path) -> None:
    """Whatever way a path is written."""
    travels = ["small.safetensors", "./nets", "nets/../nets/small.py"]
    stays = ["letters.csv", ".coe/plan.yaml", "../large.safetensors", "env/bin/x", "none"]
    assert left_out(project, [*travels, *stays], without=[project / "letters.csv"]) == stays


def test_the_name_follows_from_the_content_alone(project: Path, tmp_path: Path) -> None:
    def published() -> str:
        return publish(stage(project, tmp_path / "staged", contents(project, [])), str(tmp_path / "shared"))

    first = published()
    assert published() == first
    (project / "small.safetensors").write_text("other weights")
    assert published() != first
    assert len(list((tmp_path / "shared").iterdir())) == 2


def test_a_bucket_gets_the_same_code_once(project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket: dict[str, bytes] = {}
    written: list[str] = []

    class Upload(io.BytesIO):
        def __exit__(self, *_: object) -> None:
            written.append(self.uri)
            bucket[self.uri] = self.getvalue()

        uri = ""

    def opened(uri: str, mode: str) -> io.BytesIO:
        if mode == "rb" and uri not in bucket:
            raise OSError("NoSuchKey")
        file = Upload(bucket.get(uri, b"")) if mode == "rb" else Upload()
        file.uri = uri
        return io.BytesIO(bucket[uri]) if mode == "rb" else file

    monkeypatch.setattr(package, "opened", opened)
    staged = stage(project, tmp_path / "staged", contents(project, []))
    uri = publish(staged, "s3://models/coe")
    assert publish(staged, "s3://models/coe") == uri
    assert written == [uri]
    assert uri.startswith("s3://models/coe/coe-")
    monkeypatch.setattr(package, "opened", lambda _uri, _mode: (_ for _ in ()).throw(OSError("access denied")))
    with pytest.raises(Unavailable, match=r"cannot be written to s3://models/coe/coe-.*access denied"):
        publish(staged, "s3://models/coe")


def test_what_is_too_large_for_ray_is_told_another_way(project: Path, tmp_path: Path) -> None:
    with pytest.raises(
        InvalidInput, match=r"must be at most 0 MiB.*small.safetensors.*service: {code: s3://bucket/coe}"
    ):
        stage(project, tmp_path / "staged", contents(project, []), most_bytes=10)
    assert not (tmp_path / "staged").exists()
