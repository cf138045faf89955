"""Logs of language models in the forms that people have them: one content, one verdict, before there is any coe.yaml."""

from __future__ import annotations

import csv
import gzip
import io
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from coe.cli.main import run

Call = dict[str, Any]


def call(number: int) -> Call:
    """A sum that models can agree on, or for every third request a story."""
    prose = number % 3 == 0
    asked = f"Tell a story about {number}." if prose else f"What is {number} + 1? End with: The answer is N."
    said = "Once upon a time there was a number. " * 8 if prose else f"I add one. The answer is {number + 1}."
    return {
        "request": {"model": "gpt-5.5", "messages": [{"role": "user", "content": asked}]},
        "response": {
            "id": f"chatcmpl-{number}",
            "model": "gpt-5.5",
            "created": 1_790_000_000 + 600 * number,
            "choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": said}}],
            "usage": {"prompt_tokens": 1000, "completion_tokens": 500, "total_tokens": 1500},
        },
    }


CALLS = [call(number) for number in range(300)]


def lines(entries: list[Any]) -> bytes:
    return "".join(json.dumps(entry) + "\n" for entry in entries).encode()


def spend(each: Call) -> Call:
    """A row of LiteLLM's spend logs."""
    return {"model": "gpt-5.5", "spend": 0.02, "proxy_server_request": each["request"], "response": each["response"]}


def table(rows: list[Call]) -> bytes:
    """As `psql` copies them: objects as JSON in a cell."""
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, list(rows[0]))
    writer.writeheader()
    writer.writerows({k: json.dumps(v) if isinstance(v, dict) else v for k, v in row.items()} for row in rows)
    return text.getvalue().encode()


def halves() -> tuple[bytes, bytes]:
    """The files of a batch at OpenAI, whose replies come in an order of their own."""
    asked = [{"custom_id": f"r{n}", "method": "POST", "body": each["request"]} for n, each in enumerate(CALLS)]
    said = [
        {"id": f"b{n}", "custom_id": f"r{n}", "response": {"status_code": 200, "body": each["response"]}, "error": None}
        for n, each in enumerate(CALLS)
    ]
    return lines(asked), lines(said[::-1])


FORMS: dict[str, Callable[[], dict[str, bytes]]] = {
    "JSON lines": lambda: {"log.jsonl": lines(CALLS)},
    "gzipped": lambda: {"log.jsonl.gz": gzip.compress(lines(CALLS))},
    "from Windows": lambda: {"log.jsonl": b"\xef\xbb\xbf" + lines(CALLS).replace(b"\n", b"\r\n")},
    "one list": lambda: {"log.json": json.dumps([spend(each) for each in CALLS], indent=1).encode()},
    "a server's answer": lambda: {"log.json": json.dumps({"data": [spend(each) for each in CALLS]}).encode()},
    "a table": lambda: {"log.csv": table([spend(each) for each in CALLS])},
    "a batch": lambda: dict(zip(("asked.jsonl", "said.jsonl"), halves(), strict=True)),
}


@pytest.mark.parametrize("form", FORMS)
def test_every_form_has_the_same_overview(
    form: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, content in (written := FORMS[form]()).items():
        (tmp_path / name).write_bytes(content)
    assert run(["check", *written]) == 0
    told = capsys.readouterr().out
    assert "a month for gpt-5.5, 67% of it for comparable responses (300 requests in the log)." in told


def test_the_overview_ends_with_a_coe_yaml_that_works(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OPENAI_API_KEY", "sk-1")
    monkeypatch.setenv("GEMINI_API_KEY", "g-1")
    monkeypatch.setenv("COE_AGREE", "1")
    (tmp_path / "log.jsonl").write_bytes(lines(CALLS))
    assert run(["check", "log.jsonl"]) == 0
    text = "models:" + capsys.readouterr().out.partition("models:")[2]
    assert list(yaml.safe_load(text)["routes"]) == ["gpt-5.5"]
    (tmp_path / "coe.yaml").write_text(text)
    assert run(["check"]) == 0
    assert "gpt-5.5: mini and flash first" in capsys.readouterr().out


def test_half_of_a_batch_says_what_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "said.jsonl").write_bytes(halves()[1])
    assert run(["check", "said.jsonl"]) == 2
    assert "pass both" in capsys.readouterr().err
