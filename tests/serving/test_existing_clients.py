"""The clients of Hugging Face, Text Embeddings Inference and OpenAI's moderations, against a real HTTP server."""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import openai
import pytest
from huggingface_hub import InferenceClient
from huggingface_hub.errors import HfHubHTTPError
from PIL import Image

from coe.members.label_scores import SetCodec
from coe.router.queries import MemberReply
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.storage import files
from coe.types import Access, BearerTokens, Placement
from coe.types.label_sets import set_classes
from coe.types.pool import Column, LabelOutputs
from coe.web.tokens import new_token, token_entry
from tests.serving.web_case import FakeRouter, planned, served
from tests.threaded_server import listening

pytestmark = pytest.mark.slow

SCORES = {"toxic": 0.9, "insult": 0.2, "threat": 0.4}
OUTPUTS = LabelOutputs(names=tuple(SCORES), thresholds={"toxic": 0.5, "insult": 0.5, "threat": 0.3})


@contextmanager
def moderation_service(long_texts: str = "truncate", access: Access | None = None) -> Iterator[str]:
    """Serve models that give `SCORES` to texts with "idiot", and that read 50 characters."""
    plan = planned(is_text=True)
    changes = {"label_outputs": OUTPUTS, "options": {"long_texts": long_texts}}
    members = tuple(member.model_copy(update=changes) for member in plan.pool.members)
    labels = OUTPUTS.names
    pool = plan.pool.model_copy(update={"members": members, "labels": labels, "classes": set_classes(labels)})
    plan = plan.model_copy(update={"pool": pool})

    class Models(FakeRouter):
        async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
            texts = batch[:, 0].tolist()
            scores = [list(SCORES.values()) if "idiot" in text else [0.01] * 3 for text in texts]
            probs = SetCodec(pool.member(where.member), pool).encode(np.array(scores, dtype=np.float32))
            return MemberReply(probs, 0.001, truncated=[row for row, text in enumerate(texts) if len(text) > 50])

    router = Models(plan)
    service = Service(plan, access or Access(), router.ask, router.is_alive, list)
    with listening(application(service), lifespan="off") as address:
        yield f"http://{address}"


def test_every_client_gets_the_scores_of_all_labels() -> None:
    with moderation_service() as url, openai.OpenAI(base_url=f"{url}/v1", api_key="none") as client:
        ranked = InferenceClient(url).text_classification("you idiot", top_k=2)
        flagged, harmless = client.moderations.create(input=["you idiot", "hi"], model="omni-moderation-latest").results
        single = httpx.post(f"{url}/predict", json={"inputs": "you idiot"}).json()
        batch = httpx.post(f"{url}/predict", json={"inputs": [["hi"], ["you idiot"]]}).json()
        (own,) = httpx.post(f"{url}/predict", json={"items": [{"input": "you idiot"}]}).json()["answers"]

    assert [(one.label, one.score) for one in ranked] == [("toxic", 0.9), ("threat", 0.4)]
    assert (flagged.flagged, harmless.flagged) == (True, False)
    assert flagged.categories.model_extra == {"toxic": True, "insult": False, "threat": True}
    assert flagged.category_scores.model_extra == own["label_scores"] == SCORES
    assert {one["label"]: one["score"] for one in single} == SCORES
    assert batch[1] == single
    assert own["labels"] == ["toxic", "threat"]


def test_pairs_and_images_get_the_answer_of_predict() -> None:
    columns = (Column(name="question", type="str"), Column(name="passage", type="str"))
    with served(columns=columns) as service:
        ranked = httpx.post(f"{service.url}/predict", json={"inputs": ["7", "b"]}).json()
        as_object = httpx.post(service.url, json={"inputs": {"text": "7", "text_pair": "b"}}).json()
        own = httpx.post(f"{service.url}/predict", json={"items": [{"input": {"question": "7", "passage": "b"}}]})
    assert ranked == as_object
    assert ranked[0]["label"] == own.json()["answers"][0]["answer"]

    file = io.BytesIO()
    Image.new("RGB", (8, 8)).save(file, "PNG")
    with served(is_picture=True) as service:
        client = InferenceClient(service.url)
        everything = client.image_classification(file.getvalue())
        (top,) = client.image_classification(file.getvalue(), top_k=1)
        own = httpx.post(f"{service.url}/predict", content=file.getvalue(), headers={"content-type": "image/png"})
    assert everything[0].label == top.label == own.json()["answers"][0]["answer"]


@pytest.mark.parametrize(
    "body", [{"inputs": ""}, {"inputs": []}, {"inputs": ["a", "b"]}, {"inputs": "a", "raw_scores": True}]
)
def test_errors_have_the_format_of_text_embeddings_inference(body: dict[str, Any]) -> None:
    with served(is_text=True) as service:
        response = httpx.post(f"{service.url}/predict", json=body)
    assert (response.status_code, response.json()["error_type"]) == (422, "Validation")


def test_truncation_is_flagged_or_rejected() -> None:
    body = {"items": [{"input": "hi"}, {"input": "long " * 20}]}
    with moderation_service() as url:
        response = httpx.post(f"{url}/predict", json=body)
        assert httpx.post(f"{url}/predict", json={"inputs": "long " * 20, "truncate": False}).status_code == 413
    assert [answer.get("truncated") for answer in response.json()["answers"]] == [None, True]
    assert response.headers["x-coe-truncated"] == "1"

    with moderation_service("reject") as url:
        response = httpx.post(f"{url}/predict", json=body)
        assert httpx.post(f"{url}/v1/moderations", json={"input": "long " * 20}).status_code == 413
    assert response.status_code == 413
    assert ["error" in answer for answer in response.json()["answers"]] == [False, True]


def test_the_root_needs_a_token_although_its_page_is_open(tmp_path: Path) -> None:
    token = new_token()
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("team", token),)))
    with moderation_service(access=Access(tokens=str(tmp_path / "tokens.yaml"))) as url:
        assert InferenceClient(url, token=token).text_classification("hi")
        assert httpx.post(f"{url}/v1/moderations", json={"input": "hi"}).status_code == 401
        with pytest.raises(HfHubHTTPError, match="401"):
            InferenceClient(url, token="wrong").text_classification("hi")
