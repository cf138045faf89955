"""Models of the Hugging Face hub, as a user names them.

They download a model of 270 MB, and skip where the hub cannot be reached.
"""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.members.base import Checked, make_runner
from coe.members.remote import fetched
from coe.types import Member, Pool
from tests.members.hub_case import downloaded

pytest.importorskip("transformers", reason="needs pip install '.[transformers]'")
pytestmark = pytest.mark.network

MODEL = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
TEXTS = np.array([["a moving and funny film"], ["a dull, clumsy film"]])


@pytest.fixture(scope="module")
def commit() -> str:
    return downloaded(MODEL)


def newest() -> str:
    """The commit that messages recommend."""
    from huggingface_hub import HfApi

    return str(HfApi().model_info(MODEL).sha)


def runner(folder: Path, **options: str) -> Checked:
    member = Member(name="m", runner="transformers", model=MODEL, options=options)
    pool = Pool(classes=("POSITIVE", "NEGATIVE"), input_shape=(1,), input_dtype="text", members=(member,))
    return make_runner(member, pool, folder)


@pytest.mark.usefixtures("commit")
def test_the_refusal_of_an_unpinned_model_names_the_commit_to_write(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match=f"must be pinned to a commit.*write `revision: {newest()}`"):
        runner(tmp_path)


def test_a_model_of_the_hub_answers_by_the_names_of_its_classes(tmp_path: Path, commit: str) -> None:
    model = runner(tmp_path, revision=commit, engine="torch")
    model.load()
    found = model.predict(TEXTS)
    assert (found > 0.9).tolist() == [[True, False], [False, True]]


@pytest.mark.parametrize("is_noted", [True, False], ids=["fetched by coe", "fetched by others"])
def test_a_model_on_this_machine_needs_no_hub(
    tmp_path: Path, commit: str, is_noted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    from huggingface_hub import get_session

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    if is_noted:
        runner(tmp_path, revision=commit).inner.further_classes()
    away = Mock(side_effect=RuntimeError("no network"))
    monkeypatch.setattr(type(get_session()), "send", away)
    model = runner(tmp_path, revision=commit if is_noted else commit[:7], engine="torch")
    model.load()
    assert model.compare().startswith("matches its pipeline")
    assert away.call_count == (0 if is_noted else 1)


def test_the_base_of_an_adapter_must_be_pinned_too(tmp_path: Path, commit: str) -> None:
    peft = pytest.importorskip("peft", reason="needs pip install peft")
    import transformers

    from tests.members.tiny_models import answers

    base = transformers.AutoModelForSequenceClassification.from_pretrained(MODEL, revision=commit)
    peft.get_peft_model(base, peft.LoraConfig(task_type="SEQ_CLS", target_modules=["q_lin"])).save_pretrained(
        tmp_path / "m", save_embedding_layers=False
    )
    with pytest.raises(InvalidInput, match=f"write `base_revision: {newest()}`"):
        answers(tmp_path, "m")
    form = {"transformers": "m", "base_revision": commit, "engine": "torch"}
    assert answers(tmp_path, form, TEXTS[:, 0].tolist(), ("positive", "negative")).argmax(axis=1).tolist() == [0, 1]


def test_weights_may_lie_on_the_hub(commit: str) -> None:
    assert '"POSITIVE"' in fetched(f"hf://{MODEL}@{commit}/config.json").read_text()
