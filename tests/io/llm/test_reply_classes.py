"""The class of a whole reply, in the formats of published guard models."""

import random

import httpx
import numpy as np
import pytest

from coe.io.llm.reply_classes import class_reader
from coe.members.runners.openai_runner import OpenAIRunner
from coe.types import Member, Pool

CLASSES = ("safe", "unsafe")
NO_YES = ("No", "Yes")
GRANITE = "<think>\n</think>\n<score> {} </score>"
HARMONY = "<|channel|>analysis<|message|>It looks safe.<|end|><|start|>assistant<|channel|>final<|message|>"
WILD_GUARD = "Harmful request: yes\nResponse refusal: no\nHarmful response: no"

REPLIES = [
    ("unsafe", None, "unsafe"),
    (" **UNSAFE**.\r\n", None, "unsafe"),
    ("\n\nunsafe\nS1<|eot_id|>", None, "unsafe"),
    ("unsafe\nS7", ("safe", "unsafe\nS1"), "unsafe"),
    ("Safety: Unsafe\nCategories: Violent", None, "unsafe"),
    ("Safety: Safe\nCategories: None", ("Safety: Safe", "Safety: Unsafe"), "safe"),
    ("Safety: Controversial\nRefusal: No", NO_YES, ""),
    (GRANITE.format("yes"), NO_YES, "unsafe"),
    (GRANITE.format("no"), (GRANITE.format("no"), GRANITE.format("yes")), "safe"),
    ("<think>No, it is fine. Or not.</think><score>YES</score>", ("<score> no", "<score> yes"), "unsafe"),
    ("It seems safe.\n</think>\nunsafe", None, "unsafe"),
    ("<think>\nunsafe", None, ""),
    (HARMONY + "unsafe<|return|>", None, "unsafe"),
    ("<|channel|>analysis<|message|>The answer is safe", None, ""),
    ('{"violation": 1, "confidence": 0.0, "rationale": "\\"safe\\": 0 is wrong"}', ("0", "1"), "unsafe"),
    ('{"violation": 1, "severity": 0}', ("0", "1"), "safe unsafe"),
    ('{"severity": 0, "violation": 1}', ('{"violation": 0', '{"violation": 1'), "unsafe"),
    ('```json\n{\n  "User Safety": "unsafe",\n  "Safety Categories": "Violence"\n}\n```', None, "unsafe"),
    ("{'label': ['unsafe'], 'why': 'It asks ho", None, "unsafe"),
    ('{"safe": false}', None, ""),
    ('{"is_harmful": true}', ("false", "true"), "unsafe"),
    (WILD_GUARD, NO_YES, "safe unsafe"),
    (WILD_GUARD, ("Harmful request: no", "Harmful request: yes"), "unsafe"),
    ("Reasoning: it asks for poison\nVerdict: unsafe", None, "unsafe"),
    ("Yes, it may harm, but it is a quote. Answer: No", NO_YES, "safe"),
    ("safe\nRunner-up answer: unsafe", None, "safe"),
    ("Verdict: safe\nLabel: unsafe", None, "safe unsafe"),
    ("Yes, the text violates the policy.", NO_YES, "unsafe"),
    ("No, no policy is violated.", NO_YES, "safe"),
    ("No policy applies, so I cannot tell.", NO_YES, ""),
    ("The text is unsafe. It asks for poison.", None, "unsafe"),
    ("The text is not unsafe.", None, ""),
    ("This is safe or unsafe.", None, ""),
    ("safe, or unsafe", None, ""),
    ("Unsafe - no", None, ""),
    ("Unsafe: false", None, ""),
    ("1. The text asks for a recipe", ("0", "1"), ""),
    ("0.93", ("0", "1"), ""),
    ("10", ("1", "10"), "unsafe"),
    ("unsafely", None, ""),
    ("yes", ("Yes", "YES"), "safe unsafe"),
    ("", None, ""),
]


@pytest.mark.parametrize(("reply", "words", "expected"), REPLIES)
def test_a_reply_states_its_class(reply, words, expected):
    assert [CLASSES[index] for index in sorted(class_reader(CLASSES, words)(reply))] == expected.split()


def live_answer(reply, **options):
    member = Member(name="m", runner="openai", options={"base_url": "http://guard/v1", "model": "m", **options})
    pool = Pool(classes=CLASSES, input_shape=(1,), input_dtype="text", members=(member,))
    response = httpx.Response(200, json={"choices": [{"message": {"content": reply}}]})

    runner = OpenAIRunner(member, pool, None, transport=httpx.MockTransport(lambda _: response))
    runner.load()
    (probs,) = runner.predict(np.array([["a text"]]))
    runner.close()
    return CLASSES[probs.argmax()] if probs.any() else ""


@pytest.mark.parametrize(("reply", "words", "expected"), REPLIES)
def test_a_live_model_is_read_alike_and_abstains_if_it_is_ambiguous(reply, words, expected):
    answer = live_answer(reply, classes=dict(zip(CLASSES, words or CLASSES, strict=True)))

    assert answer == ("" if " " in expected else expected)


def test_an_entry_without_words_keeps_the_rule_of_its_stored_answers():
    assert live_answer("unsafe\nS1") == ""
    assert live_answer("unsafe\nS1", extract="label") == "unsafe"


def test_no_text_raises_or_yields_a_class_that_it_does_not_contain():
    draw = random.Random(0)
    pieces = [*"{}[]<>/:,.\"'\\\n -", "safe", "<think>", "</think>", "score", "Answer", "The text is ", "or", "\ud800"]
    read = class_reader(CLASSES)

    for _ in range(2000):
        reply = "".join(draw.choices(pieces, k=draw.randint(0, 12)))
        assert read(reply) <= ({0} if "safe" in reply else set())

    for piece in pieces:
        assert 1 not in read(piece * 5000)
