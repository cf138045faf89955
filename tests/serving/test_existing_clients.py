"""The clients of Hugging Face, Text Embeddings Inference and OpenAI's moderations, against a real HTTP server."""

from __future__ import annotations

import base64
import io
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import numpy as np
import openai
import pytest
from huggingface_hub import InferenceClient
from huggingface_hub.errors import HfHubHTTPError
from PIL import Image
from scipy.special import expit, logit

from coe.io.storage import files
from coe.io.web.tokens import new_token, token_entry
from coe.members.scores import score_cut
from coe.router.cold_start import ColdStart
from coe.router.queries import MemberReply, Overloaded
from coe.types import Access, BearerTokens, Placement
from coe.types.clients import CATEGORIES, ClientSettings
from coe.types.pool import Column
from coe.types.records import Answer
from tests.serving.moderation_case import SCORES, ModerationRouter, changed
from tests.serving.web_case import TABLE, FakeRouter, Served, planned, served

pytestmark = pytest.mark.slow

RANKED = [{"label": label, "score": SCORES[label]} for label in ("toxic", "threat", "insult")]
HARMLESS = [{"label": label, "score": 0.01} for label in SCORES]
REQUESTS = [
    pytest.param("/", {"inputs": ["a", "b", "c"]}, id="inference-api"),
    pytest.param("/predict", {"inputs": [["a"], ["b"], ["c"]]}, id="tei"),
    pytest.param("/invocations", {"inputs": [["a"], ["b"], ["c"]]}, id="sagemaker"),
    pytest.param("/v1/moderations", {"input": ["a", "b", "c"]}, id="moderations"),
]
"""A request of three texts for each route."""
PATHS = pytest.mark.parametrize("headers", [{}, {"connection": "close"}], ids=["direct", "asgi"])


@pytest.fixture(autouse=True)
def _online(monkeypatch: pytest.MonkeyPatch) -> None:
    """In offline mode, the client refuses even the tests' own server."""
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", False)


@pytest.fixture(scope="module")
def moderation() -> Iterator[Served]:
    with served(router=with_settings(ModerationRouter(), max_length=512)) as service:
        yield service


def with_settings(router: FakeRouter, **settings: Any) -> FakeRouter:
    router.clients = ClientSettings(**settings)
    return router


def moderate(service: Served, texts: list[str]) -> list[openai.types.Moderation]:
    with openai.OpenAI(base_url=f"{service.url}/v1", api_key="none", _strict_response_validation=True) as client:
        return client.moderations.create(input=texts).results


def post(service: Served, path: str, body: Any, headers: dict[str, str] | None = None) -> httpx.Response:
    return httpx.post(service.url + path, json=body, headers=headers)


# --- Replies ----------------------------------------------------------------------------------------------------------


def test_the_inference_client_gets_ranked_labels(moderation: Served) -> None:
    client = InferenceClient(moderation.url, provider="hf-inference")
    top = client.text_classification("you idiot", top_k=2, function_to_apply="sigmoid")

    assert [(one.label, one.score) for one in top] == [("toxic", 0.9), ("threat", 0.4)]
    assert len(client.text_classification("hi")) == len(SCORES)
    assert client.health_check()
    assert list(client.get_endpoint_info()["model_type"]["classifier"]["label2id"]) == list(SCORES)


def test_the_example_of_the_guide_runs(capsys: pytest.CaptureFixture[str]) -> None:
    guide = (Path(__file__).parents[2] / "docs/api/http.md").read_text(encoding="utf-8")
    (code,) = re.findall(r"```python\n(from huggingface_hub.*?)```", guide, re.DOTALL)

    with served(is_text=True) as service:
        exec(code, {"URL": service.url})
    assert code.endswith(f"# {capsys.readouterr().out}")


def test_the_openai_client_gets_the_labels_as_categories(moderation: Served) -> None:
    with openai.OpenAI(base_url=f"{moderation.url}/v1", api_key="none") as client:
        flagged, harmless = client.moderations.create(input=["you idiot", "hi"], model="omni-moderation-latest").results
        (parts,) = client.moderations.create(input=[{"type": "text", "text": "idiot"}] * 2).results
        with pytest.raises(openai.BadRequestError, match="reads no images"):
            client.moderations.create(input=[{"type": "image_url", "image_url": {"url": "data:image/png;base64,"}}])

    assert (flagged.flagged, harmless.flagged, parts.flagged) == (True, False, True)
    assert [getattr(flagged.categories, label) for label in SCORES] == [True, False, True]
    assert {label: getattr(flagged.category_scores, label) for label in SCORES} == SCORES
    assert (flagged.categories.harassment, flagged.category_scores.harassment) == (False, 0)


def test_the_categories_are_those_of_the_openai_package() -> None:
    fields = openai.types.moderation.Categories.model_fields
    assert {field.alias or name for name, field in fields.items()} == set(CATEGORIES)


def test_a_category_has_the_highest_score_of_its_labels() -> None:
    categories = {"insult": ["harassment", "hate"], "toxic": "harassment", "threat": "violence"}
    with served(router=with_settings(ModerationRouter(), moderation=categories)) as service:
        (result,) = moderate(service, ["idiot"])

    scores = result.category_scores
    types = result.category_applied_input_types
    assert {name for name, is_set in result.categories if is_set} == {"harassment", "violence", "toxic", "threat"}
    assert (scores.harassment, scores.hate, scores.violence, scores.sexual) == (0.9, 0.2, 0.4, 0)
    assert (types.hate, types.sexual) == (["text"], [])


@pytest.mark.parametrize(("categories", "is_flagged"), [({"insult": "hate"}, False), ({"toxic": "other"}, True)])
def test_only_mapped_labels_flag(categories: dict[str, str], is_flagged: bool) -> None:
    with served(router=with_settings(ModerationRouter(), moderation=categories)) as service:
        (result,) = moderate(service, ["idiot"])

    assert result.flagged == is_flagged
    assert result.categories.model_extra == dict.fromkeys(categories, is_flagged)


def test_a_map_makes_any_text_classifier_a_moderation_model() -> None:
    texts = list(map(str, range(20)))
    router = with_settings(FakeRouter(planned(is_text=True)), moderation={"class-1": "hate"})
    with served(router=router) as service:
        answers = post(service, "/predict", {"items": [{"input": text} for text in texts]}).json()["answers"]
        flags = [result.categories.hate for result in moderate(service, texts)]

    assert flags == [answer["answer"] == "class-1" for answer in answers]
    assert any(flags)


def test_an_empty_text_does_not_fail_its_batch(moderation: Served) -> None:
    assert [result.flagged for result in moderate(moderation, ["", "idiot"])] == [False, True]
    assert post(moderation, "/v1/moderations", {"input": ""}).status_code == 200
    assert post(moderation, "/v1/moderations", {"input": []}).status_code == 400


def test_a_zero_shot_call_may_name_only_what_was_certified() -> None:
    router = with_settings(ModerationRouter(), hypothesis="It is {}.", descriptions={"toxic": "rude"})

    def scores(labels: list[str], **options: Any) -> list[tuple[str, float]]:
        reply = InferenceClient(service.url).zero_shot_classification(
            "idiot", labels, **{"multi_label": True} | options
        )
        return [(one.label, one.score) for one in reply]

    with served(router=router) as service:
        assert scores(["threat", "insult", "rude"]) == [("rude", 0.9), ("threat", 0.4), ("insult", 0.2)]
        assert scores(list(SCORES), hypothesis_template="It is {}.")[0] == ("toxic", 0.9)

        with pytest.raises(HfHubHTTPError, match="served labels .*rude.*insult.*threat"):
            scores(["threat", "insult"])
        with pytest.raises(HfHubHTTPError, match="multi_label: must be true"):
            scores(list(SCORES), multi_label=False)
        with pytest.raises(HfHubHTTPError, match="hypothesis_template: must be .*It is"):
            scores(list(SCORES), hypothesis_template="About {}.")


@pytest.mark.parametrize("options", [{"raw_scores": True}, {"parameters": {"function_to_apply": "none"}}])
def test_labels_have_logits_and_classes_do_not(moderation: Served, options: dict[str, Any]) -> None:
    ranked = post(moderation, "/predict", {"inputs": "idiot", **options}).json()
    assert ranked == [one | {"score": pytest.approx(logit(one["score"]), abs=1e-4)} for one in RANKED]

    with served(is_text=True) as service:
        assert post(service, "/predict", {"inputs": "1", **options}).status_code == 422


def test_info_and_ping_are_those_of_tei(moderation: Served) -> None:
    info = httpx.get(f"{moderation.url}/info").json()

    assert (info["max_input_length"], info["model_dtype"]) == (512, "float32")
    assert min(info["max_concurrent_requests"], info["max_batch_tokens"], info["tokenization_workers"]) >= 1
    assert httpx.get(f"{moderation.url}/ping").status_code == 200


@PATHS
@pytest.mark.parametrize(
    ("path", "body", "reply"),
    [
        ("/predict", {"inputs": "idiot"}, RANKED),
        ("/predict", {"truncate": True, "raw_scores": False, "inputs": ["idiot"]}, RANKED),
        ("/predict", {"inputs": [["hi"], ["idiot"]], "truncation_direction": "Right"}, [HARMLESS, RANKED]),
        ("/", {"inputs": "idiot", "parameters": {"top_k": None}, "options": {"wait_for_model": True}}, [RANKED]),
        ("/invocations", {"inputs": "idiot"}, RANKED),
        ("/", {"inputs": "idiot", "parameters": {"max_length": 512, "padding": True, "batch_size": 8}}, [RANKED]),
        (
            "/",
            {"inputs": "idiot", "parameters": {"candidate_labels": "insult, toxic,threat", "multi_label": True}},
            RANKED,
        ),
        ("/", {"inputs": ["hi", "idiot"]}, [HARMLESS, RANKED]),
        ("/", {"inputs": "idiot", "parameters": {"return_all_scores": False}}, [RANKED[:1]]),
    ],
)
def test_a_reply_has_the_shape_of_its_api(
    moderation: Served, path: str, body: Any, reply: Any, headers: dict[str, str]
) -> None:
    assert post(moderation, path, body, headers).json() == reply


def test_pairs_get_the_answer_of_predict() -> None:
    columns = (Column(name="question", type="str"), Column(name="passage", type="str"))
    with served(columns=columns) as service:
        (own,) = post(service, "/predict", {"items": [{"input": {"question": "7", "passage": "b"}}]}).json()["answers"]
        ranked = post(service, "/predict", {"inputs": ["7", "b"]}).json()

        assert ranked[0]["label"] == own["answer"]
        assert post(service, "/predict", {"inputs": [["7", "b"]] * 2}).json() == [ranked] * 2
        assert post(service, "/", {"inputs": {"text": "7", "text_pair": "b"}}).json() == [ranked]
        assert post(service, "/", {"inputs": "7"}).status_code == 422


def test_images_come_as_bytes_or_in_base64() -> None:
    file = io.BytesIO()
    Image.new("RGB", (8, 8)).save(file, "PNG")
    image = file.getvalue()

    with served(is_picture=True) as service:
        client = InferenceClient(service.url)
        from_bytes = client.image_classification(image)
        (from_base64,) = client.image_classification(image, top_k=1)
        batch = post(service, "/", {"inputs": [base64.b64encode(image).decode()] * 2}).json()
        (own,) = httpx.post(f"{service.url}/predict", content=image).json()["answers"]

        assert post(service, "/", {"inputs": "https://example.com/cat.png"}).status_code == 422
        assert httpx.post(service.url, content=b"no image").json()["error_type"] == "Validation"
    assert from_bytes[0].label == from_base64.label == batch[1][0]["label"] == own["answer"]


@pytest.mark.parametrize(("scale", "threshold"), [("sigmoid", 0.8), ("raw", 1.5)])
def test_a_single_score_is_one_label(scale: str, threshold: float) -> None:
    plan = changed(planned(is_text=True), {"score": scale, "threshold": {"toxic": threshold}}, classes=("ok", "toxic"))
    cut = score_cut(plan.pool.members[0], plan.pool)

    class Scorers(FakeRouter):
        async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
            assert cut is not None
            assert where.member
            return MemberReply(cut.probabilities(batch.astype(np.float32)), 0.001)  # a text is its own logit

    with served(router=Scorers(plan)) as service:
        sigmoids = post(service, "/predict", {"inputs": [["2.0"], ["-1.0"]]}).json()
        logits = post(service, "/predict", {"inputs": [["2.0"], ["-1.0"]], "raw_scores": True}).json()
        (default,) = InferenceClient(service.url).text_classification("2.0")
        results = post(service, "/v1/moderations", {"input": ["2.0", "-1.0"]}).json()["results"]

    assert [one["score"] for (one,) in sigmoids] == pytest.approx(expit([2, -1]), abs=1e-5)
    assert [one["score"] for (one,) in logits] == pytest.approx([2, -1], abs=1e-5)
    assert (default.label, default.score) == ("toxic", pytest.approx(2 if scale == "raw" else expit(2), abs=1e-5))
    assert [result["categories"]["toxic"] for result in results] == [True, False]


def test_a_fallback_has_the_scores_of_its_own_tier() -> None:
    rows = range(len(TABLE))
    with served(is_text=True) as service:
        service.router.down = set(service.router.plan.cascade.tiers[-1].members)
        own = post(service, "/predict", {"items": [{"input": str(row)} for row in rows]}).json()["answers"]
        ranked = post(service, "/", {"inputs": list(map(str, rows))}).json()

    assert any(answer["degraded"] for answer in own)
    assert [labels[0]["label"] for labels in ranked] == [answer["answer"] for answer in own]


# --- Errors -----------------------------------------------------------------------------------------------------------


@PATHS
@pytest.mark.parametrize(
    ("body", "status", "error_type"),
    [
        ({"inputs": ""}, 400, "Empty"),
        ({"inputs": []}, 400, "Empty"),
        ({"inputs": 3}, 422, "Validation"),
        ({"inputs": ["a", "b"]}, 422, "Validation"),
        ({"inputs": ["a", "b", "c"]}, 422, "Validation"),
        ({"inputs": "a", "parameters": {"max_length": 128}}, 422, "Validation"),
        ({"inputs": "a", "parameters": {"candidate_labels": [1, {}, "toxic"]}}, 422, "Validation"),
        ({"inputs": "a", "truncate": "no"}, 422, "Validation"),
        ({"inputs": "a", "truncation_direction": "left"}, 422, "Validation"),
        ({"inputs": "a", "parameters": {"function_to_apply": "softmax"}}, 422, "Validation"),
        ({"inputs": "a", "parameters": {"top_k": 0}}, 422, "Validation"),
        ({"inputs": "long " * 20, "truncate": False}, 413, "Validation"),
    ],
)
def test_mistakes_get_the_errors_of_tei(
    moderation: Served, body: Any, status: int, error_type: str, headers: dict[str, str]
) -> None:
    response = post(moderation, "/predict", body, headers)
    assert (response.status_code, response.json()["error_type"]) == (status, error_type)


@PATHS
@pytest.mark.parametrize("path", ["/", "/predict"])
def test_failures_get_the_errors_of_tei(path: str, headers: dict[str, str]) -> None:
    def failure() -> tuple[int, str, bool]:
        response = post(service, path, {"inputs": "1"}, headers)
        return response.status_code, response.json()["error_type"], "retry-after" in response.headers

    with served(is_text=True) as service:
        service.router.abstaining = set(service.router.plan.cascade.members)
        assert failure() == (424, "Backend", False)

        service.router.fault = ColdStart("large", 5)
        assert failure() == (503, "Unhealthy", True)

        service.router.fault = Overloaded(2)
        assert failure() == (429, "Overloaded", True)
        assert post(service, "/predict", {"items": [{"input": "1"}]}, headers).status_code == 503


def test_services_without_texts_or_categories_say_so() -> None:
    with served() as service:
        assert "errors" in post(service, "/predict", {"inputs": "a"}).json()
        assert "must have the key 'items'" in post(service, "/", {"inputs": "a"}).json()["error"]
    with served(is_text=True) as service:
        assert "`moderation: " in post(service, "/v1/moderations", {"input": "a"}).json()["error"]["message"]


# --- Tokens, limits and the ledger ------------------------------------------------------------------------------------


@PATHS
@pytest.mark.parametrize(("path", "body"), REQUESTS)
def test_tokens_rate_limits_and_the_ledger_apply(tmp_path: Path, path: str, body: Any, headers: dict[str, str]) -> None:
    token = new_token()
    files.write(tmp_path / "tokens.yaml", BearerTokens(tokens=(token_entry("team", token),)))
    access = Access(tokens=str(tmp_path / "tokens.yaml"), requests_per_s=0.001, burst=1)
    authorized = headers | {"authorization": f"Bearer {token}"}

    with served(access, router=ModerationRouter()) as service:
        statuses = [post(service, path, body, own).status_code for own in (headers, authorized, authorized)]
        assert httpx.get(f"{service.url}/info").status_code == 401
        with pytest.raises(HfHubHTTPError, match="401"):
            InferenceClient(service.url, token="wrong").text_classification("hi")

    assert statuses == [401, 200, 429]
    assert sum(isinstance(record, Answer) for record in service.router.records) == 3


@pytest.mark.parametrize("access", [Access(max_items=2), Access(max_body_bytes=20)], ids=["items", "bytes"])
@pytest.mark.parametrize(("path", "body"), REQUESTS)
def test_size_limits_apply(path: str, body: Any, access: Access) -> None:
    with served(access, router=ModerationRouter()) as service:
        assert post(service, path, body).status_code == 413
        assert service.router.asked == 0


@pytest.mark.parametrize(("path", "body"), REQUESTS)
def test_a_web_page_cannot_call_a_local_service(moderation: Served, path: str, body: Any) -> None:
    assert post(moderation, path, body, {"origin": "https://example.com"}).status_code == 403


def test_a_large_body_is_parsed_in_the_other_process(moderation: Served) -> None:
    texts = [["idiot " * 100_000]] * 2
    assert post(moderation, "/predict", {"inputs": texts}).json() == [RANKED] * 2
    assert post(moderation, "/predict", {"inputs": [*texts, 3]}).json()["error_type"] == "Validation"
