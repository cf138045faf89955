"""A model whose `tokenizer.json` and tokenizer class give different tokens runs only with the key that chooses one."""

import json

import numpy as np
import pytest

pytest.importorskip("transformers", reason="needs pip install '.[transformers]'")

import skops.io
import transformers
from tokenizers import Tokenizer, normalizers

from coe.errors import InvalidInput
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.shorthand import member_from
from coe.members.students.logistic import logistic_regression
from coe.types import Pool
from tests.members.hub_case import close
from tests.members.tiny_models import NAMES, TEXTS, alone, answers, saved

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("hub")]

ENTRY = {"transformers": "m", "engine": "torch"}


def with_another_file(folder):
    """Add a step to `tokenizer.json` that the class lacks, and return the tokenizer of that file."""
    backend = Tokenizer.from_file(str(folder / "tokenizer.json"))
    backend.normalizer = normalizers.Sequence([normalizers.Replace("not", "very"), backend.normalizer])
    backend.save(str(folder / "tokenizer.json"))
    return transformers.PreTrainedTokenizerFast(tokenizer_object=backend, pad_token="[PAD]")


def test_each_remedy_gives_the_tokens_that_it_names(tmp_path):
    model, of_class = saved(tmp_path / "m")
    of_file = with_another_file(tmp_path / "m")
    assert alone(model, of_file) != close(alone(model, of_class))

    with pytest.raises(InvalidInput, match=r"other tokens.*'not'.*'very'.*`tokenizer: file`.*`tokenizer: class`"):
        answers(tmp_path, ENTRY)

    assert answers(tmp_path, ENTRY | {"tokenizer": "file"}) == close(alone(model, of_file))
    assert answers(tmp_path, ENTRY | {"tokenizer": "class"}) == close(alone(model, of_class))


def test_a_class_with_another_algorithm_follows_the_file(tmp_path):
    model, tokenizer = saved(tmp_path / "m", "roberta")
    settings = {"tokenizer_class": "RobertaTokenizerFast", "pad_token": "[PAD]"}
    (tmp_path / "m/tokenizer_config.json").write_text(json.dumps(settings))

    assert answers(tmp_path, ENTRY | {"tokenizer": "file"}) == close(alone(model, tokenizer))


def test_a_sentence_encoder_follows_the_file(tmp_path):
    library = pytest.importorskip("sentence_transformers", reason="needs pip install '.[embeddings]'")
    saved(tmp_path / "bert")
    encoder = library.SentenceTransformer(str(tmp_path / "bert"), device="cpu")
    encoder.save(str(tmp_path / "m"), create_model_card=False)
    with_another_file(tmp_path / "m")

    vectors = encoder.encode([text.replace("not", "very") for text in TEXTS], batch_size=1)
    head = logistic_regression(1).fit(vectors, np.resize(NAMES, len(TEXTS)))
    skops.io.dump(head, tmp_path / "head.skops")
    entry = {"embeddings": "m", "head": "head.skops", "engine": "torch"}

    with pytest.raises(InvalidInput, match="`tokenizer: file`"):
        answers(tmp_path, entry)
    assert answers(tmp_path, entry | {"tokenizer": "file"}) == close(head.predict_proba(vectors))


def test_a_setting_that_overrides_the_file_in_every_version_is_no_conflict(tmp_path):
    model, tokenizer = saved(tmp_path / "m")
    path = tmp_path / "m/tokenizer.json"
    content = json.loads(path.read_text())
    content["normalizer"]["lowercase"] = False
    path.write_text(json.dumps(content))
    texts = [text.title() for text in TEXTS]

    assert answers(tmp_path, ENTRY, texts) == close(alone(model, tokenizer, texts))


def test_a_released_model_keeps_the_tokens_of_its_certificate(tmp_path):
    model, of_class = saved(tmp_path / "m")
    with_another_file(tmp_path / "m")
    member = member_from("m", ENTRY, tmp_path)
    member = member.model_copy(update={"sha256": fingerprint(member, tmp_path)})

    runner = make_runner(member, Pool(classes=NAMES, input_shape=(1,), input_dtype="text", members=(member,)), tmp_path)
    runner.load()

    assert runner.predict(np.array(TEXTS)[:, None]) == close(alone(model, of_class))
