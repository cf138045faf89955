"""Language models in a `coe.yaml`: prices from the list, a verdict from a log, and one address in front of them."""

from __future__ import annotations

import gzip
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import coe
from coe.cli.main import run
from coe.cost.tokens import TokenUsage, known_usd
from coe.errors import InvalidInput, Unavailable
from coe.gateway.project.bills import in_words, report
from coe.gateway.project.config import STATE, gateway_config
from coe.gateway.project.log_check import check_log
from coe.gateway.routes.config import route_from
from coe.gateway.routes.state import RouteState
from coe.ledger import write_ledger
from coe.types.records import NodeSpan
from tests.gateway.provider_case import Provider, running
from tests.project.gateway_case import CHEAP, project


def log(path: Path, calls: int) -> Path:
    """Requests for a number, a minute apart, each with 1,000 tokens in and 100 out."""
    usage = {"prompt_tokens": 1000, "completion_tokens": 100, "total_tokens": 1100}
    message = {"role": "assistant", "content": "The answer is 42"}
    reply = {"choices": [{"message": message, "finish_reason": "stop"}], "usage": usage}
    asked = "How much is {} times 1? End with: The answer is N."
    lines = []
    for number in range(calls):
        request = {"model": "gpt-4o", "messages": [{"role": "user", "content": asked.format(number)}]}
        lines.append(json.dumps({"request": request, "response": reply, "timestamp": 1.76e9 + 60 * number}))
    path.write_text("\n".join(lines) + "\n")
    return path


def test_prices_are_those_of_the_list(tmp_path: Path) -> None:
    price = gateway_config(project(tmp_path, "http://127.0.0.1:9")).models["dear"].price
    assert price is not None
    assert (price.usd_per_million_prompt_tokens, price.usd_per_million_completion_tokens) == (2.5, 10)


def test_a_price_of_ones_own_may_be_another_one_for_long_prompts(tmp_path: Path) -> None:
    longer = {"above_prompt_tokens": 9, "usd_per_million_prompt_tokens": 2, "usd_per_million_completion_tokens": 8}
    models = {
        "mini": {
            "openai": "own",
            "usd_per_million_prompt_tokens": 1,
            "usd_per_million_completion_tokens": 0,
            "usd_for_long_prompts": [longer],
        },
        "dear": {"openai": "gpt-5.5"},
    }
    routes = {"gpt-5.5": {"ask": ["mini"], "else": "dear"}}
    (tmp_path / "coe.yaml").write_text(json.dumps({"models": models, "routes": routes}))
    price = gateway_config(coe.open(tmp_path)).models["mini"].price
    assert known_usd(price, TokenUsage(10, 1)) == pytest.approx(28e-6)
    assert known_usd(price, TokenUsage(9, 1)) == pytest.approx(9e-6)


def test_a_slash_at_the_end_of_an_address_is_left_out(tmp_path: Path) -> None:
    """With it `coe check LOG` would ask for /v1//chat/completions."""
    found = project(tmp_path, "http://127.0.0.1:9")
    (tmp_path / "coe.yaml").write_text((tmp_path / "coe.yaml").read_text().replace("/v1", "/v1/"))
    assert gateway_config(coe.open(found.folder)).models["dear"].at == ("http://127.0.0.1:9/v1",)


def test_the_services_limits_and_tokens_are_the_gateways(tmp_path: Path) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    with (tmp_path / "coe.yaml").open("a") as file:
        file.write("  access: {tokens: tokens.yaml, requests_per_s: 5.0}\n")
    text = (tmp_path / "coe.yaml").read_text().replace("service: {port: 8123}", "service:\n  port: 8123")
    (tmp_path / "coe.yaml").write_text(text)
    access = gateway_config(coe.open(found.folder)).access
    assert (access.tokens, access.requests_per_s) == (str(tmp_path / "tokens.yaml"), 5.0)


@pytest.mark.parametrize(
    ("entry", "told"),
    [
        ("{model: gpt-4o-mini, key: KEY}", "mini: must be an LLM.*, got an entry with model, key"),
        ("[{openai: gpt-4o-mini, key: KEY}]", "mini: must be a file name, or a mapping"),
        ("{openai: gpt-4o-mini, key: KEY}", "mini.key: must be the name of an environment variable"),
        ("{openai: gpt-4o-mini, key: [KEY]}", "mini.key: must be the name of an environment variable"),
        ("{openai: gpt-4o-mini, at: 'https://user:KEY@host/v1'}", r"mini.at\[0\]: must be a base URL such as"),
        ("{openai: gpt-4o-mini, at: {url: 'https://host/KEY'}}", r"mini.at\[0\]: must be a base URL such as"),
    ],
)
def test_a_key_in_the_file_is_refused_and_not_repeated(tmp_path: Path, entry: str, told: str) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    text = (tmp_path / "coe.yaml").read_text().replace("{openai: gpt-4o-mini, at: http://127.0.0.1:9/v1}", entry)
    (tmp_path / "coe.yaml").write_text(text.replace("KEY", "sk-proj-hidden"))
    with pytest.raises(InvalidInput, match=told) as refusal:
        gateway_config(coe.open(found.folder))
    assert "hidden" not in str(refusal.value)


def test_a_model_without_a_price_is_refused_with_the_remedy(tmp_path: Path) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    (tmp_path / "coe.yaml").write_text((tmp_path / "coe.yaml").read_text().replace("gpt-4.1-nano", "my-own-model"))
    with pytest.raises(InvalidInput, match=r"models.nano: has no price.*add usd_per_million_prompt_tokens"):
        gateway_config(coe.open(found.folder))


@pytest.mark.parametrize(
    ("entry", "told"),
    [
        (
            "{openai: my-own, at: URL, usd_per_million_prompt_tokens: 1}",
            "usd_per_million_prompt_tokens alone is an incomplete price; add usd_per_million_completion_tokens, which may be 0",
        ),
        (
            "{groq: openai/gpt-oss-120b, key: GROQ_API_KEY}",
            "write `openai` instead of `groq`, and add: at: 'https://api.groq.com/openai/v1', key: GROQ_API_KEY",
        ),
    ],
    ids=["half a price", "a provider's name"],
)
def test_an_entry_that_lacks_a_part_is_told_which(tmp_path: Path, entry: str, told: str) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    text = (tmp_path / "coe.yaml").read_text().replace("{openai: gpt-4.1-nano, at: http://127.0.0.1:9/v1}", entry)
    (tmp_path / "coe.yaml").write_text(text.replace("URL", "http://127.0.0.1:9/v1"))
    with pytest.raises(InvalidInput, match="models.nano: ") as refusal:
        gateway_config(coe.open(found.folder))
    assert told in str(refusal.value)


def test_check_says_whom_the_routes_ask_and_at_which_prices(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    project(tmp_path, "http://127.0.0.1:9")
    assert run(["check", str(tmp_path)]) == 0
    printed = capsys.readouterr()
    assert "gpt-4o: mini and nano first, then dear; at most 3% of responses may be worse\n" in printed.out
    assert (
        "dear  gpt-4o: $2.5 per million input tokens, $10 per million output tokens, retired by its provider on 2027-01-14\n"
        in printed.out
    )
    assert f"next: coe up {tmp_path} --local, or cd {tmp_path} && coe check requests.jsonl" in printed.err
    assert run(["check", str(tmp_path), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["routes"]["gpt-4o"]["else"] == "dear"


def test_verbs_for_classifiers_say_that_there_are_none(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    project(tmp_path, "http://127.0.0.1:9")
    assert run(["plan", str(tmp_path)]) == 2
    assert f"an LLM gateway, not classifiers; list its routes with `coe check {tmp_path}`" in capsys.readouterr().err


def test_the_report_says_what_its_ledger_lacks(tmp_path: Path) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    folder = found.cache.path(STATE)
    route = route_from("gpt-4o", {"ask": ["mini"], "else": "dear"}, {"mini": {}, "dear": {}})
    (folder / "routes").mkdir(parents=True)
    (folder / "routes" / "gpt-4o.json").write_text(RouteState(route).dump())
    written = folder / "ledger" / "monday.jsonl"
    write_ledger(
        written, "route", 0.0, [NodeSpan("llama", 1, 0.8, 0.0, 3600.0), NodeSpan("llama", 1, 0.8, 3600.0, 7200.0)]
    )
    lines = written.read_text().splitlines(keepends=True)
    written.write_text("".join(lines[:2] + lines[3:]))
    assert "monday: 1 records were removed from monday.jsonl." in in_words(report(found))


@pytest.mark.slow
def test_a_log_says_what_the_route_would_have_saved(tmp_path: Path) -> None:
    """One cheap reply is missing, since the provider sent an error with status 200."""
    provider, told = Provider(answers=CHEAP, faults=["error"]), []
    with running(provider) as url:
        found = check_log(project(tmp_path, url), log(tmp_path / "log.jsonl", 400), go_on=lambda t: not told.append(t))
    assert "will cost about $" in told[0]
    assert len(provider.seen) == 800
    assert "a month saved" in found.sentence
    assert found.month.saved is not None
    assert found.month.saved > 0.8


def surveyed(folder: Path, file: Path) -> str:
    """What is said about a log before anything is asked."""
    told: list[str] = []
    with pytest.raises(Unavailable, match="no requests were sent"):
        check_log(project(folder, "http://127.0.0.1:9"), file, go_on=lambda text: bool(told.append(text)))
    return told[0]


@pytest.mark.parametrize(
    "write",
    [
        pytest.param(lambda text: text.encode("utf-8-sig"), id="byte-order mark"),
        pytest.param(lambda text: text.encode("utf-16"), id="UTF-16"),
        pytest.param(lambda text: text.replace("\n", "\r\n").encode(), id="Windows"),
        pytest.param(lambda text: gzip.compress(text.encode()), id="gzipped"),
        pytest.param(
            lambda text: json.dumps([json.loads(line) for line in text.splitlines()], indent=1).encode(), id="list"
        ),
        pytest.param(lambda text: (text + text[:50]).encode(), id="in use"),
        pytest.param(lambda text: (text + '{"a": "\u2028"}\n').encode(), id="a separator of lines within a text"),
        pytest.param(lambda text: (text + '{"response": "%s"}\n' % ("[" * 99_999)).encode(), id="nested text"),
    ],
)
def test_a_log_is_read_as_people_save_it(tmp_path: Path, write: Callable[[str], bytes]) -> None:
    file = log(tmp_path / "log.jsonl", 40)
    plain = surveyed(tmp_path, file)
    assert "40 of 40 requests" in plain
    file.write_bytes(write(file.read_text()))
    assert surveyed(tmp_path, file) == plain


@pytest.mark.parametrize("line", ["[" * 99_999, "{", "text"])
def test_a_line_of_a_log_that_is_no_json_is_named(tmp_path: Path, line: str) -> None:
    file = log(tmp_path / "log.jsonl", 3)
    file.write_text(f"{file.read_text()}{line}\n")
    with pytest.raises(InvalidInput, match=r"log.jsonl:4: is not JSON.* one JSON object per line"):
        surveyed(tmp_path, file)


def likes_cheap(request: Any, cheap: Any, expensive: Any) -> str:  # noqa: ARG001
    return "same" if cheap["content"] == "The answer is 7" else "worse"


@pytest.mark.slow
@pytest.mark.parametrize("judge", ["large", "tests.project.test_gateway_project:likes_cheap", None])
def test_the_routes_judge_is_asked_about_a_log_too(tmp_path: Path, judge: str | None) -> None:
    """Cheap models agree on another answer, always; only a judge can tell that it is no worse."""
    provider = Provider(answers={**dict.fromkeys(CHEAP, "The answer is 7"), "gpt-4.1": "Better: neither"})
    with running(provider) as url:
        found = project(tmp_path, url)
        text = (tmp_path / "coe.yaml").read_text()
        text = text.replace("\nroutes:", f"\n  large: {{openai: gpt-4.1, at: {url}/v1}}\nroutes:")
        (tmp_path / "coe.yaml").write_text(text.replace("3%}", f"3%, judge: '{judge}'}}" if judge else "3%}"))
        checked = check_log(coe.open(found.folder), log(tmp_path / "log.jsonl", 250), go_on=lambda _: True)
    assert ("a month saved" in checked.sentence) == (judge is not None)


def test_nothing_is_asked_without_consent(tmp_path: Path) -> None:
    provider = Provider(answers=CHEAP)
    with running(provider) as url, pytest.raises(Unavailable, match="no requests were sent"):
        check_log(project(tmp_path, url), log(tmp_path / "log.jsonl", 50), go_on=lambda _: False)
    assert not provider.seen


def test_who_gets_the_prompts_is_said_before_the_first_request(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """By `coe check`; `coe up` tells the same notes."""
    found = project(tmp_path, "http://127.0.0.1:9")
    text = (tmp_path / "coe.yaml").read_text().replace("worse:", "judge: strong, worse:")
    (tmp_path / "coe.yaml").write_text(
        text.replace("routes:", "  strong: {openai: gpt-4.1, at: http://judge:1/v1}\nroutes:")
    )
    assert run(["check", str(found.folder)]) == 0
    told = (
        "every comparable request is also sent to: mini at 127.0.0.1:9, nano at 127.0.0.1:9. If the responses differ, "
    )
    assert f"{told}it is also sent to the judge: strong at judge:1." in capsys.readouterr().out


def test_the_gateways_files_are_kept_as_long_as_the_project_says(tmp_path: Path) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    text = (tmp_path / "coe.yaml").read_text()
    (tmp_path / "coe.yaml").write_text(text.replace("{port: 8123}", "{ledger: {keep_days: 30, compress: true}}"))
    limits = gateway_config(coe.open(found.folder)).ledger
    assert (limits.keep_days, limits.compress) == (30, True)


def test_settings_of_classifiers_are_refused(tmp_path: Path) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    text = (tmp_path / "coe.yaml").read_text()
    settings = "{grpc_port: 9000, tracing: {}, audits: {share: 0.1, usd_per_hour: 1}, access: {max_items: 5}}"
    (tmp_path / "coe.yaml").write_text(text.replace("{port: 8123}", settings))
    with pytest.raises(InvalidInput) as refused:
        gateway_config(coe.open(found.folder))
    keys = [problem.where.partition("service.")[2] for problem in refused.value.problems]
    assert keys == ["grpc_port", "audits", "tracing", "access.max_items"]


def test_a_client_that_no_gateway_knows_cannot_be_forgotten(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    found = project(tmp_path, "http://127.0.0.1:9")
    assert run(["forget", "shop", str(found.folder)]) == 2
    assert (
        "has no data for that client, got shop; run this command in the project folder on the gateway's node"
        in capsys.readouterr().err
    )


@pytest.mark.slow
def test_the_file_of_a_key_is_never_packed(tmp_path: Path) -> None:
    from coe.project.code_packages import travelling

    model = "{openai: gpt-5.5, key: ./azure.txt}"
    (tmp_path / "coe.yaml").write_text(f"models: {{a: {model}, b: {model}}}\nroutes: {{r: {{ask: [a], else: b}}}}\n")
    for name in ("azure.txt", "labels.txt"):
        (tmp_path / name).write_text("0123abcd")
    assert travelling(coe.open(tmp_path), ["azure.txt"]).travelling == (Path("labels.txt"),)


@pytest.mark.parametrize(("options", "message"), [([], "an LLM gateway, not classifiers"), (["--page"], "--page")])
def test_a_gateway_without_servers_cannot_be_simulated(tmp_path, capsys, options, message):
    project(tmp_path, "http://127.0.0.1:9")

    assert run(["simulate", str(tmp_path), *options]) == 2
    assert message in capsys.readouterr().err


@pytest.mark.slow
def test_the_check_command_estimates_the_savings_on_a_log(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    log(Path("log.jsonl"), 150)
    provider = Provider(answers=CHEAP)

    with running(provider) as url:
        project(tmp_path, url)
        assert run(["check", "log.jsonl", "--yes", "--requests-per-month", "1000000"]) == 0

    # At the log's lengths, a million requests cost $3,500 with gpt-4o and $350 with both cheap models.
    # The mock reports fewer tokens, so the cheap models cost less than that.
    saved = re.match(r"About \$([\d,]+) a month", capsys.readouterr().out)[1]
    assert 3500 - 350 <= int(saved.replace(",", "")) < 3500
    assert len(provider.seen) == 2 * 150


def test_a_log_cannot_be_checked_while_its_self_hosted_model_is_down(tmp_path):
    project(tmp_path, "http://127.0.0.1:9")
    hosted = "{openai: gpt-4o-mini, at: http://127.0.0.1:9/v1}"
    text = (tmp_path / "coe.yaml").read_text().replace(hosted, "{serve: 'server --port {port}', gpus: 0}")
    (tmp_path / "coe.yaml").write_text(text + "machines: {here: 0.5}\n")

    with pytest.raises(Unavailable, match="mini must be running to be queried; first run: coe up --local"):
        check_log(coe.open(tmp_path), log(tmp_path / "log.jsonl", 3), go_on=lambda _: False)
