"""Models that end are named in time."""

from __future__ import annotations

from datetime import date

from coe.cost.hosted import listed_price
from coe.gateway.config import LanguageModel
from coe.gateway.deprecations import last_days, warnings

FREE = {"usd_per_million_prompt_tokens": 0, "usd_per_million_completion_tokens": 0}


def test_a_model_is_named_from_a_month_before_its_provider_switches_it_off() -> None:
    listed = listed_price("gpt-4o", ["https://api.openai.com/v1"])
    assert listed is not None
    assert listed.ends == "2027-01-14"
    models = {
        "dear": LanguageModel(openai="gpt-4o", price=FREE),
        "proxied": LanguageModel(openai="gpt-4o", at="http://litellm:4000/v1", price=FREE),
        "own": LanguageModel(openai="qwen", at="http://vllm:8000/v1", usd_per_hour=1),
    }
    found = last_days(models)
    assert found == {"dear": date(2027, 1, 14)}
    assert warnings(found, date(2026, 12, 14)) == []
    soon, late = (warnings(found, day)[0] for day in (date(2026, 12, 15), date(2027, 1, 14)))
    assert soon == "models.dear will be retired by its provider on 2027-01-14: replace it with another model"
    assert "was due to be retired" in late
