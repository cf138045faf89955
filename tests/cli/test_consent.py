"""The question before a folder's code runs and its keys are sent: who is asked, what is known, and that nobody waits."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from coe.opening import kind_of
from coe.project.consent import agree, agree_to_folder, new_actions
from coe.project.folder import ProjectFolder

PROGRAM = Path(sys.executable).parent / "coe"
MODELS = "open({0!r}, 'a').write('ran ')\nraise ImportError('only a mark')\n"
TEMPLATE = """
models: {{first: "own_models:answer", second: {second}}}
data: rows.csv
machines: [aws/c7i.large]
promise: {{p99: 200 ms, load: 10/s}}
"""
ENDPOINT = "{{endpoint: {at}/v2/models/m, key: {key}}}"


@pytest.fixture(autouse=True)
def configuration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The user's own configuration folder."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "configuration"))
    monkeypatch.delenv("COE_AGREE", raising=False)
    return tmp_path / "configuration"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A project whose code leaves a mark and then fails."""
    made = tmp_path / "theirs"
    made.mkdir()
    (made / "own_models.py").write_text(MODELS.format(str(tmp_path / "ran")))
    (made / "coe.yaml").write_text(TEMPLATE.format(second='"own_models:other"'))
    (made / "rows.csv").write_text("a,label\n" + "".join(f"{n},{n % 2}\n" for n in range(100)))
    return made


def on_terminal(folder: Path, answer: str, *words: str) -> str:
    """What `coe check` says to somebody who answers its question so."""
    ours, theirs = pty.openpty()
    os.write(ours, answer.encode())
    command = [PROGRAM, *(words or ("check",)), folder]
    with subprocess.Popen(command, stdin=theirs, stderr=theirs, stdout=subprocess.DEVNULL) as child:
        os.close(theirs)
        said = b""
        while child.poll() is None or not said.endswith(b"\n"):
            try:
                said += os.read(ours, 2**16)
            except OSError:  # the child has ended
                break
    os.close(ours)
    return said.decode()


def marks(folder: Path) -> int:
    """How often the folder's code has run."""
    file = folder.parent / "ran"
    return len(file.read_text().split()) if file.exists() else 0


@pytest.mark.slow
def test_a_folder_is_asked_about_once_and_again_when_its_code_changes(folder: Path) -> None:
    said = on_terminal(folder, "\n")
    assert "runs own_models:answer, own_models:other.\r\nThis code runs with your permissions." in said
    assert "nothing was run or sent" in said
    assert marks(folder) == 0
    assert "Continue?" in on_terminal(folder, "y\n")
    assert marks(folder) == 1
    assert "Continue?" not in on_terminal(folder, "")
    (folder / "beside.py").write_text("")
    assert "Continue?" in on_terminal(folder, "n\n", "plan")
    assert marks(folder) == 2


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["always", "coe init"])
def test_in_a_folder_of_ones_own_nothing_is_asked_whatever_changes(folder: Path, answer: str) -> None:
    if answer == "always":
        on_terminal(folder, "a\n")
    else:
        text = (folder / "coe.yaml").read_text()
        (folder / "coe.yaml").unlink()
        subprocess.run([PROGRAM, "init", folder], check=True, capture_output=True)
        (folder / "coe.yaml").write_text(text)
    (folder / "own_models.py").write_text((folder / "own_models.py").read_text() + "# changed")
    assert "Continue?" not in on_terminal(folder, "")
    folder.rename(folder.with_name("mine"))
    folder.mkdir()
    (folder / "coe.yaml").write_text(TEMPLATE.format(second='"own_models:other"'))
    (folder / "own_models.py").write_text("# somebody else's, in its place")
    assert "Continue?" in on_terminal(folder, "n\n")


@pytest.mark.slow
def test_a_secret_of_another_service_is_sent_nowhere_unasked(folder: Path) -> None:
    """Not even to this machine, nor without a terminal: no model has such a key."""
    second = ENDPOINT.format(at="http://127.0.0.1:9", key="AWS_SECRET_ACCESS_KEY")
    (folder / "coe.yaml").write_text(TEMPLATE.format(second=second))
    environment = {**os.environ, "AWS_SECRET_ACCESS_KEY": "mine"}
    done = subprocess.run(
        [PROGRAM, "check", folder], stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment
    )
    assert done.returncode == 2
    assert "would send AWS_SECRET_ACCESS_KEY, which is not a model's API key" in " ".join(done.stderr.split())
    assert marks(folder) == 0


@pytest.mark.parametrize("key", ["GITHUB_TOKEN", "DBRX_API_KEY", "MODELS_PASSWORD", "AWS_BEARER_TOKEN_BEDROCK"])
def test_keys_that_models_do_have_are_no_secrets_of_others(
    folder: Path, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(key, "a key")
    (folder / "coe.yaml").write_text(f"models: {{a: {{openai: m, at: 'https://models.example/v1', key: {key}}}}}")
    found = new_actions(folder, kind_of(ProjectFolder(folder)).actions)
    assert found.keys == ((key, "https://models.example"),)
    assert found.secrets_of_others == ()


@pytest.mark.slow
@pytest.mark.parametrize("way", ["no terminal", "--yes", "COE_AGREE"])
def test_nobody_waits_for_an_answer_that_was_given_or_cannot_come(
    folder: Path, way: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if way == "no terminal":
        done = subprocess.run([PROGRAM, "check", folder], stdin=subprocess.DEVNULL, capture_output=True, text=True)
        said = done.stderr
        assert said.splitlines()[0] == f"{folder}/coe.yaml runs own_models:answer, own_models:other"
    elif way == "--yes":
        said = on_terminal(folder, "", "check", "--yes")
    else:
        monkeypatch.setenv("COE_AGREE", "1")
        said = on_terminal(folder, "")
    assert "Continue?" not in said
    assert marks(folder) == 1


@pytest.mark.parametrize(
    ("key", "at", "is_asked"),
    [
        ("MODELS_KEY", "https://models.example", True),
        ("MODELS_KEY", "https://api.openai.com", True),
        ("OPENAI_API_KEY", "https://api.openai.com.models.example", True),
        ("OPENAI_API_KEY", "http://api.openai.com", True),
        ("OPENAI_API_KEY", "https://api.openai.com", False),
        ("OPENAI_API_KEY", "https://eu.api.openai.com", False),
        ("MODELS_KEY", "http://127.0.0.1:8000", False),
        ("MODELS_KEY", "http://localhost:8000", False),
        ("NOT_SET", "https://models.example", False),
    ],
)
@pytest.mark.parametrize("kind", ["endpoint", "openai", "long form", "routes"])
def test_a_key_for_an_address_is_a_question_unless_it_belongs_there(
    folder: Path, key: str, at: str, is_asked: bool, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MODELS_KEY", "a secret")
    monkeypatch.setenv("OPENAI_API_KEY", "a key")
    form = {
        "endpoint": f"{{endpoint: '{at}/v2/models/m', key: {key}}}",
        "openai": f"{{openai: m, at: '{at}/v1', key: {key}}}",
        "long form": f"{{runner: endpoint, options: {{url: '{at}/v2/models/m', key: {key}}}}}",
        "routes": f"{{openai: m, at: ['{at}/v1'], key: {key}}}",
    }[kind]
    routes = "routes: {m: {ask: [a], else: a}}" if kind == "routes" else ""
    (folder / "coe.yaml").write_text(f"models: {{a: {form}}}\n{routes}")
    found = new_actions(folder, kind_of(ProjectFolder(folder)).actions)
    assert found.keys == (((key, at),) if is_asked else ())
    agree(found)
    assert not new_actions(folder, kind_of(ProjectFolder(folder)).actions)


@pytest.mark.parametrize(
    ("text", "functions"),
    [
        ("models: {a: a.onnx}", ()),
        ("models: {a: {runner: 'own_models:Runner'}}", ("own_models:Runner",)),
        ("models: {a: {torch: 'subprocess:getoutput', options: {cmd: date}}}", ("subprocess:getoutput",)),
        ("models: {a: {sklearn: a.skops, trusted: [own_models.Step]}}", ("own_models.Step",)),
        (
            "models: {a: {openai: m}}\nroutes: {m: {ask: [a], else: a, judge: 'own_models:judge'}}",
            ("own_models:judge",),
        ),
    ],
)
def test_every_way_to_name_code_is_seen(folder: Path, text: str, functions: tuple[str, ...]) -> None:
    (folder / "a.onnx").touch()
    (folder / "a.skops").touch()
    (folder / "coe.yaml").write_text(text)
    assert new_actions(folder, kind_of(ProjectFolder(folder)).actions).functions == functions


def test_a_user_without_a_home_can_work(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder / "file").touch()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder / "file"))
    agree_to_folder(folder)
    assert new_actions(folder, kind_of(ProjectFolder(folder)).actions).functions
