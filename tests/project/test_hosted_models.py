"""Hosted language models as classifiers in a `coe.yaml`: their cost is shown and approved before they are called."""

from __future__ import annotations

from pathlib import Path

import pytest

import coe
from coe.errors import InvalidInput
from tests.gateway.provider_case import Provider, running
from tests.project.hosted_projects import FILE


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Labelled texts."""
    rows = [f"My invoice number {n} is wrong,{'billing' if n % 10 else 'technical'}" for n in range(400)]
    (tmp_path / "tickets.csv").write_text("\n".join(["text,label", *rows]) + "\n")
    return tmp_path


def test_nothing_is_spent_without_consent(folder: Path) -> None:
    (folder / "coe.yaml").write_text(FILE.replace("URL", "http://127.0.0.1:9/v1"))
    with pytest.raises(InvalidInput, match=r"would send real requests that cost about \$0\.\d\d; approve them"):
        coe.open(folder).check()


def test_price_for_prompts_alone_does_not_make_completions_free(folder: Path) -> None:
    text = FILE.replace("URL", "http://127.0.0.1:9/v1").replace("max_tokens: 5", "usd_per_million_prompt_tokens: 1", 1)
    (folder / "coe.yaml").write_text(text)
    with pytest.raises(InvalidInput, match="models.mini: .*an incomplete price; add usd_per_million_completion_tokens"):
        assert coe.open(folder).prices
    text = text.replace("prompt_tokens: 1", "prompt_tokens: 1, usd_per_million_completion_tokens: 0")
    (folder / "coe.yaml").write_text(text)
    assert coe.open(folder).prices.api("gpt-4o-mini").usd_per_million_prompt_tokens == 1


@pytest.mark.slow
def test_cheap_model_is_planned_if_it_is_as_accurate(folder: Path) -> None:
    provider, told = Provider(answers={"gpt-4o-mini": "billing", "gpt-4o": "billing"}), []
    with running(provider) as url:
        (folder / "coe.yaml").write_text(FILE.replace("URL", f"{url}/v1"))
        plan = coe.open(folder, go_on=lambda text: not told.append(text)).plan()
    assert "requests to gpt-4o-mini, about $" in told[0]
    assert [p.api for p in plan.placements] == ["gpt-4o-mini", "gpt-4o"]
    assert plan.cascade.has_audit_tier
    assert plan.api("gpt-4o-mini").usd_per_million_prompt_tokens == 0.15
    assert len(told) == 2, "once for the answers, once for their times"


@pytest.mark.slow
def test_new_price_or_model_does_not_pay_for_cached_predictions_again(folder: Path) -> None:
    provider, told = Provider(answers={"gpt-4o-mini": "billing", "gpt-4o": "billing", "other": "billing"}), []
    with running(provider) as url:
        text = FILE.replace("URL", f"{url}/v1")
        (folder / "coe.yaml").write_text(text)
        coe.open(folder, go_on=lambda _: True).profiles()
        price = "usd_per_million_prompt_tokens: 1, usd_per_million_completion_tokens: 1"
        own = f"  own: {{openai: other, at: {url}/v1, {price}}}"
        (folder / "coe.yaml").write_text(
            text.replace("[aws/c7i.large]", "[aws/c7i.xlarge]").replace("data:", f"{own}\ndata:")
        )
        provider.seen.clear()
        coe.open(folder, go_on=lambda text: not told.append(text)).profiles()
    assert set(provider.models()) == {"other"}
    assert "gpt-4o" not in "".join(told)


@pytest.mark.slow
def test_switching_to_differs_does_not_pay_for_the_reference_models_answers_again(folder):
    provider = Provider(answers={"gpt-4o-mini": "billing", "gpt-4o": "billing"})
    with running(provider) as url:
        text = FILE.replace("URL", f"{url}/v1") + "students: false\n"
        (folder / "coe.yaml").write_text(text)
        labeled = coe.open(folder, go_on=lambda _: True).predictions()

        provider.seen.clear()
        (folder / "coe.yaml").write_text(text.replace("accuracy: within 5% of dear", "differs: 5% from dear"))
        unlabeled = coe.open(folder, go_on=lambda _: True).predictions()

    assert "gpt-4o" not in provider.models()
    assert len(unlabeled) == len(labeled)
    assert {unlabeled.classes[label] for label in unlabeled.labels} == {"billing"}
