"""The shortcut through BERT's tokenizer gives the backend's IDs, or leaves a text to it."""

import string

import numpy as np
import pytest

from coe.members.hub.ascii_words import AsciiWords, has_shortcut

pytestmark = pytest.mark.slow

PIECES = ["[UNK]", "card", "Card", "cafe", "##s", "##card", "a", "##a", "B", "b", "1", "##1", "a" * 9, *".'_#$[]"]
PARTS = [*PIECES, *string.punctuation, *" " * 30, *"\t\n\r\x00\x0b\x0c\x1f\x7f", "CARD", "s", "é", "東", "new york"]


def bert(added=(), **settings):
    from tokenizers import Tokenizer, models, normalizers, pre_tokenizers

    vocabulary = {piece: number for number, piece in enumerate(PIECES)}
    backend = Tokenizer(models.WordPiece(vocabulary, unk_token="[UNK]", max_input_chars_per_word=8))
    backend.normalizer = normalizers.BertNormalizer(**settings)
    backend.pre_tokenizer = pre_tokenizers.BertPreTokenizer()
    backend.add_special_tokens(["[UNK]"])
    backend.add_tokens(list(added))
    return backend


@pytest.mark.parametrize("added", [(), ("new york",), ("Café",), ("Ćard",)])
@pytest.mark.parametrize("settings", [{}, {"lowercase": False}, {"clean_text": False, "strip_accents": False}])
def test_random_texts_get_the_ids_of_the_backend(settings, added):
    backend = bert(added, **settings)
    random = np.random.default_rng(0)
    texts = ["".join(PARTS[part] for part in random.integers(len(PARTS), size=n % 9)) for n in range(2000)]

    shortcut = AsciiWords(backend)
    taken = {text: ids for text in texts if (ids := shortcut.split(text)) is not None}

    assert len(taken) > 500
    assert taken == {text: backend.encode(text, add_special_tokens=False).ids for text in taken}


def test_a_tokenizer_with_another_part_has_no_shortcut():
    from tokenizers import pre_tokenizers

    backend = bert()
    assert has_shortcut(backend)

    backend.pre_tokenizer = pre_tokenizers.Whitespace()
    assert not has_shortcut(backend)
