"""The gateway before a real server and real weights: streams, tokens and time-outs as they are."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import openai
import pytest
from openai import OpenAI

from coe.gateway.config import read_config
from coe.gateway.gateway import Gateway
from tests.gateway.gateway_case import CHEAP, DEAR, Case, ledger
from tests.gateway.provider_case import Provider, running
from tests.members.hub_case import REVISIONS
from tests.serving.llm_case import language_model

pytestmark = pytest.mark.network

NAME = "HuggingFaceTB/SmolLM2-135M-Instruct"
MODEL = f"{NAME}@{REVISIONS[NAME]}"


@pytest.mark.long
@pytest.mark.serving
def test_a_real_server_is_asked_by_an_ensemble_and_by_the_model_that_it_replaces(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All three are the same small model, so they agree."""
    monkeypatch.setattr("coe.gateway.voting.PATIENCE", 30.0)  # the server answers two at once in twice the time
    with language_model(NAME) as server:
        at = {"openai": MODEL, "at": f"{server}/v1"}
        models = {"small": at | {"price": CHEAP}, "other": at | {"price": CHEAP}, "dear": at | {"price": DEAR}}
        routes = {"gpt-4o": {"ask": ["small", "other"], "else": "dear", "answers": "number"}}
        gateway = Gateway(read_config({"models": models, "routes": routes, "folder": str(tmp_path), "is_local": True}))
        with running(gateway) as url:
            case = Case(url, gateway, Provider())
            client = OpenAI(base_url=f"{url}/v1", api_key="any")

            def ask(number: int, **options: Any) -> Any:
                asked = {"role": "user", "content": f"Copy this line: The answer is {number}."}
                return client.chat.completions.create(
                    model="gpt-4o", messages=[asked], max_tokens=24, temperature=0, **options
                )

            for number in (42, 17, 58):  # the first one shows that such prompts get a number
                reply = ask(number)
                assert str(number) in reply.choices[0].message.content
                case.settle()
            (proof,) = case.route.state.proofs.values()
            assert (proof.seen, proof.tallies[0].early, proof.tallies[0].worse) == (2, 2, 0)
            proof.status = "saving"
            case.route.chance = lambda: 0.5
            reply = ask(42)
            assert (reply.coe["agreed"], reply.coe["tier"]) == (2, 1)
            pieces = [c.choices[0].delta.content or "" for c in ask(17, stream=True) if c.choices]
            assert "17" in "".join(pieces)
            with pytest.raises(openai.APITimeoutError):
                client.with_options(timeout=1.2, max_retries=0).chat.completions.create(
                    model="gpt-4o", messages=[{"role": "user", "content": "Tell a very long story."}], max_tokens=1500
                )
            case.settle()
    calls = [line for line in ledger(tmp_path) if line[0] == "B"]
    told = [call for call in calls if call[8] == "ok"]
    assert len(told) == 1 + 2 * 3 + 2 * 2
    assert all(call[11] > 10 and 0 < call[12] <= 24 for call in told)
    assert {(call[8], call[13]) for call in calls if call not in told} == {("cancelled", 1)}
