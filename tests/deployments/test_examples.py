"""The examples in `deployments`: each is a folder with a short `coe.yaml`, its result and how to serve it."""

from __future__ import annotations

import itertools
import runpy
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import pytest
import yaml

from coe.api import Project
from coe.gateway.gateway import Gateway
from coe.gateway.project.config import gateway_config
from coe.project.starter import write_starter
from tests.gateway.provider_case import running
from tests.members.hub_case import downloaded

EXAMPLES = Path(__file__).parents[2] / "deployments"
FOLDERS = sorted(path.parent for path in EXAMPLES.glob("*/coe.yaml"))
NO_DATA = 77


def test_there_is_an_example_for_each_kind_of_model() -> None:
    assert [folder.name for folder in FOLDERS] == [
        "digits",
        "edge",
        "hub",
        "language-models",
        "own-servers",
        "photos",
        "reviews",
        "texts",
        "zero-shot",
    ]


@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_an_example_is_short_and_its_guide_serves_it(folder: Path) -> None:
    assert len((folder / "coe.yaml").read_text().splitlines()) <= 20
    assert Project(folder).name == folder.name
    assert "coe up" in (folder / "README.md").read_text()


def test_a_starter_with_language_models_is_the_example(tmp_path: Path) -> None:
    for name in write_starter(tmp_path / "new", llm=True):
        written = (tmp_path / "new" / name).read_text().removeprefix("name: new\n")
        assert written == (EXAMPLES / "language-models" / name).read_text()


@pytest.mark.slow
def test_an_example_without_its_data_says_so_in_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("COE_DATA", str(tmp_path))
    assert runpy.run_path(str(EXAMPLES / "texts" / "models.py"))["main"]() == NO_DATA
    told = capsys.readouterr().err
    remedy = f"make bench-data ONLY=text_banking77 DATA={tmp_path}"
    assert told == f"{tmp_path / 'text_banking77'} does not exist; in the checkout, run: {remedy}\n"


@pytest.mark.network
def test_the_encoder_of_texts_gives_probabilities_and_tells_alike_from_other(tmp_path: Path) -> None:
    shutil.copy(EXAMPLES / "texts" / "models.py", tmp_path)
    random = np.random.default_rng(0)
    np.savez(tmp_path / "encoder.npz", weights=random.normal(size=(77, 384)), bias=np.zeros(77))
    example = runpy.run_path(str(tmp_path / "models.py"))
    downloaded(example["ENCODER"]["pretrained_model_name_or_path"])
    card, lost, rate = example["encoded"](["Where is my card?", "My card has not come", "What is the exchange rate?"])
    assert card @ lost > 0.5 > card @ rate
    found = example["encoder"](np.array([["Where is my card?"], ["My card has not come"]]))
    assert found.shape == (2, 77)
    assert found.sum(axis=1) == pytest.approx([1, 1])


@pytest.mark.long
@pytest.mark.network
@pytest.mark.xdist_group("hub")
def test_the_example_of_the_hub_is_trained_and_certified(tmp_path: Path) -> None:
    """With the smallest encoder that is larger than the first in place of the large one, and made-up requests."""
    pytest.importorskip("sentence_transformers", reason="needs pip install '.[embeddings]'")
    folder = shutil.copytree(EXAMPLES / "hub", tmp_path / "hub")
    told, larger = yaml.safe_load((folder / "coe.yaml").read_text()), "sentence-transformers/all-MiniLM-L12-v2"
    told["models"]["large"] |= {"embeddings": larger, "revision": downloaded(larger), "engine": "torch"}
    told["promise"]["accuracy"] = "within 15% of large"
    told["timings"] = {"small": {"core": {1: "5 ms", 64: "320 ms"}}, "large": {"core": {1: "40 ms", 64: "2560 ms"}}}
    (folder / "coe.yaml").write_text(yaml.safe_dump(told, sort_keys=False))
    requests = itertools.product(("stop", "show", "check", "change"), ("card", "loan", "transfer"), range(20))
    (folder / "all.csv").write_text("text,label\n" + "".join(f"{do} {what} {n},{what}\n" for do, what, n in requests))
    runpy.run_path(str(folder / "train.py"))["main"](str(folder / "all.csv"))
    check = Project(folder).check()
    assert [line.partition(" matches SentenceTransformer")[0] for line in check.comparisons] == ["small", "large"]
    assert check.plan.cascade.tiers[0].members == ("small",)
    assert check.plan.stats.accuracy > 0.95


@pytest.fixture
def played() -> Iterator[dict[str, Any]]:
    """The names defined by `play.py`, while its models answer on a free port."""
    example = runpy.run_path(str(EXAMPLES / "language-models" / "play.py"))
    with ThreadingHTTPServer(("127.0.0.1", 0), example["Models"]) as provider:
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        yield {**example, "url": f"http://127.0.0.1:{provider.server_port}/v1"}
        provider.shutdown()


@pytest.mark.slow
def test_the_played_language_models_are_compared_and_priced(played: dict[str, Any], tmp_path: Path) -> None:
    told = yaml.safe_load((EXAMPLES / "language-models" / "coe.yaml").read_text())
    for model in told["models"].values():
        assert model["at"] == f"http://127.0.0.1:{played['PORT']}/v1"
        model["at"] = played["url"]
    (tmp_path / "coe.yaml").write_text(yaml.safe_dump(told))
    gateway = Gateway(gateway_config(Project(tmp_path)))
    with running(gateway) as url, httpx.Client(base_url=url) as client, ThreadPoolExecutor(4) as threads:

        def ask(number: int) -> str:
            question = f"What is {number} + 25? End with: The answer is N."
            request = {"model": "gpt-5.5", "messages": [{"role": "user", "content": question}]}
            reply = client.post("/v1/chat/completions", json=request).raise_for_status().json()
            content: str = reply["choices"][0]["message"]["content"]
            return content

        said = list(threads.map(ask, range(60)))
        live = client.get("/live.json").json()
    assert sum(text.endswith(f" {number + 25}.") for number, text in enumerate(said)) >= 58
    ((task,),) = [route["tasks"] for route in live["routes"]]
    assert (task["status"], task["asks"]) == ("watching", ["mini", "flash"])
    assert task["agreeing"] > 0.6
