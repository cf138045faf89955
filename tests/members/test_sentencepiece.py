"""A Hugging Face folder whose only tokenizer file is SentencePiece's, as DeBERTa-v3 has it."""

import tomllib
from pathlib import Path

import pytest
import sentencepiece
import transformers

from coe.deploy import image
from coe.errors import InvalidInput
from coe.members.hub import checkpoint
from coe.members.hub.source import Source
from coe.members.parts import package_extras
from coe.types import Member, Pool
from tests.members import tiny_models

pytestmark = pytest.mark.slow

MEMBER = Member(name="m", runner="transformers", weights=".")
CONFIG = transformers.DebertaV2Config(vocab_size=32)


def test_the_tokenizer_loads_and_the_nodes_get_its_package(tmp_path, monkeypatch):
    CONFIG.save_pretrained(tmp_path)
    with (tmp_path / "spm.model").open("wb") as file:
        texts = iter(tiny_models.texts(100))
        sentencepiece.SentencePieceTrainer.train(
            sentence_iterator=texts, model_writer=file, vocab_size=28, hard_vocab_limit=False, minloglevel=2
        )
    extras = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"][
        "optional-dependencies"
    ]
    declared = [f"{package}; extra == 'transformers'" for package in extras["transformers"]]
    monkeypatch.setattr(image.metadata, "requires", lambda _: declared)

    tokenizer = checkpoint.read_tokenizer(Source(MEMBER, tmp_path), CONFIG)
    pool = Pool(classes=("a", "b"), members=(MEMBER,), input_shape=(1,), input_dtype="text")

    assert tokenizer.unk_token_id not in tokenizer(tiny_models.TEXTS[0], add_special_tokens=False)["input_ids"]
    assert f"sentencepiece=={sentencepiece.__version__}" in image.requirements(package_extras(MEMBER, pool))


def test_without_the_package_the_remedy_names_it(tmp_path, monkeypatch):
    CONFIG.save_pretrained(tmp_path)
    (tmp_path / "spm.model").write_bytes(b"unreadable without the package")
    monkeypatch.setattr(checkpoint, "find_spec", lambda _: None)

    with pytest.raises(InvalidInput, match="pip install sentencepiece"):
        checkpoint.read_tokenizer(Source(MEMBER, tmp_path), CONFIG)
