"""The commands that create and load test an LLM gateway, against a mock provider."""

import json
from pathlib import Path

import pytest

from coe.cli.main import run
from tests.gateway.provider_case import Provider, running


@pytest.fixture(autouse=True)
def _starter_gateway(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert run(["init", "--llm"]) == 0
    capsys.readouterr()


def test_the_starter_gateway_passes_the_check(capsys):
    assert run(["check"]) == 0

    assert "gpt-5.5" in capsys.readouterr().out
    assert Path("play.py").is_file()


def test_init_overwrites_no_file(capsys):
    Path("coe.yaml").write_text("mine")

    assert run(["init", "--llm"]) == 2
    assert "already exists" in capsys.readouterr().err
    assert Path("coe.yaml").read_text() == "mine"


def test_bench_replays_each_logged_request_once_with_the_token(capsys):
    conversations = [[{"role": "user", "content": f"What is {number} + 1?"}] for number in range(3)]
    requests = [{"model": "other", "messages": messages, "stream": True} for messages in conversations]
    response = {"choices": [{"message": {"role": "assistant", "content": "2"}, "finish_reason": "stop"}]}
    lines = [json.dumps({"request": request, "response": response}) for request in requests]
    Path("requests.jsonl").write_text("\n".join(lines))
    provider = Provider({"gpt-5.5": "2"}, faults=[503], keys={"secret"})

    with running(provider) as url:
        assert run(f"bench --url {url} --token secret --requests requests.jsonl --load 100/s".split()) == 0

    sent = sorted((request.json for request in provider.seen), key=str)
    assert sent == [{"model": "gpt-5.5", "messages": messages} for messages in conversations]
    output = capsys.readouterr().out
    assert "2 of 3 requests answered" in output
    assert "1 failed: HTTP 503" in output


def test_bench_takes_the_peak_of_a_varying_load(capsys):
    with Path("coe.yaml").open("a") as file:
        file.write("promise: {p99: 5 s, load: {mean: 1/day, peak: 2/day}}\n")

    assert run(["bench", "--url", "http://127.0.0.1:1", "--seconds", "1"]) == 2

    assert f"is too short for a request at {2 / 86_400:g}/s" in capsys.readouterr().err


def test_bench_fails_if_no_request_is_answered(capsys):
    with running(Provider(keys={"secret"})) as url:
        assert run(f"bench --url {url} --load 100/s --seconds 0.1".split()) == 1

    assert "failed: HTTP 401" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "exit_code", "message"),
    [
        ("--load 1/s", 1, "no running service was found"),
        ("--url http://127.0.0.1:1", 2, "add --load 1/s"),
        ("--url 127.0.0.1:1 --load 1/s", 2, "--url: must be a URL"),
        ("--url http://127.0.0.1:1 --load 1/day --seconds 1", 2, "--seconds: is too short"),
    ],
)
def test_bench_explains_what_it_lacks(options, exit_code, message, capsys):
    assert run(["bench", *options.split()]) == exit_code
    assert message in capsys.readouterr().err
