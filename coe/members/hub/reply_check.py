"""The check that our answers are those that a language model writes, and the entry that would make them so."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from coe.errors import Problem, Remedy
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.checks.logged_answers import compared_rows
from coe.members.hub.label_tokens import UnusableWord
from coe.members.hub.language_model import LanguageModel
from coe.members.hub.replies import PROBES, ReplySample

GENERATED_ROWS = 16
SHOWN_CHARACTERS = 120
MAX_TRIED_STARTS = 2
EMPTY_THINKING = "<think>\n\n</think>\n\n"


def check_replies(task: LanguageModel, items: Sequence[str]) -> list[str]:
    """Generate replies to some of these texts, on which our answers take turns, and return the warnings.

    Raises:
        InvalidInput: The model writes other classes than we answer. With greedy decoding, also if it writes none.
    """
    answers = task.classify_preprocessed(task.encode(items)).answers
    assert answers is not None
    items = [items[row] for row in compared_rows(answers)[:GENERATED_ROWS]]

    sample = task.sample_replies(items)
    if sample.verdict == "confirmed":
        return []

    source = task.source
    rule, found = _describe(task, items, sample)
    remedy = _remedy(task, items, sample)
    is_wrong = sample.verdict == "refuted" if task.labels.is_greedy else sample.shows_wrong_answers
    if is_wrong and source.options.decoding != "likelihood":
        anyway = Remedy("; to score the words regardless, add ", ModelKeys(decoding="likelihood"))
        raise source.invalid(rule, found, Remedy(remedy, anyway))
    return [f"{Problem(source.where, rule, found, remedy)}."]


def _describe(task: LanguageModel, items: Sequence[str], sample: ReplySample) -> tuple[str, str]:
    if sample.is_covered:
        rule = f"writes another class than its scores give on {len(sample.differing)} of {len(items)} texts"
    else:
        rule = f"gives the words in `classes` only {sample.coverage.mean():.2%} of the probability of its reply"

    row = sample.example
    answer = task.pool.classes[sample.answers[row]]
    reply = _quoted(task.labels.start.rstrip(" ") + sample.replies[row])
    return rule, f"the reply {reply} to {_quoted(items[row])}, which is scored as '{answer}'"


def _quoted(text: str) -> str:
    return json.dumps(text[:SHOWN_CHARACTERS] + "..." * (len(text) > SHOWN_CHARACTERS), ensure_ascii=False)


def _remedy(task: LanguageModel, items: Sequence[str], sample: ReplySample) -> str:
    """Return the first entry with which the scores give the classes that the model wrote, or general advice."""
    for keys, changes in _candidates(task, sample):
        with suppress(UnusableWord):
            labels = replace(task.labels, **changes)
            if not task.has_room(labels.tree(), [*items, *PROBES]):
                continue

            tree = task.learn_replies(labels)
            if not task.has_room(tree, items):
                continue

            tried = ReplySample(sample.replies, sample.mentions, *task.score_replies(items, tree))
            pairs = zip(tried.mentions, tried.answers, strict=True)
            if tried.is_covered and all(mention is None or mention.class_index == ours for mention, ours in pairs):
                return Remedy("write ", keys, " in its entry")

    return "set `classes` to the words that it writes, or ask in `prompt` for one of them and nothing else"


def _candidates(task: LanguageModel, sample: ReplySample) -> Iterator[tuple[ModelKeys, dict[str, Any]]]:
    """Yield keys for the model's entry, each with its change to the `LabelTokens`."""
    given = task.labels.start.rstrip(" ")
    mentions = [mention for mention in sample.mentions if mention is not None]

    starts = Counter(given + mention.form.start for mention in mentions if mention.form.start)
    tried = [start for start, _ in starts.most_common(MAX_TRIED_STARTS)]

    # These skip the reasoning of a model that has not reached its answer.
    tried += [task.chat.reply_start] if task.chat.reply_start else []
    tried += [EMPTY_THINKING] if any("<think>" in reply for reply in sample.replies) else []
    for start in tried:
        yield ModelKeys(reply_start=start), {"start": start}

    # Each class may have a start of its own. Other words would also change a prompt that lists them.
    if mentions and "{classes}" not in str(task.source.options.prompt):
        written = {mention.class_index: mention.text for mention, _ in reversed(Counter(mentions).most_common())}
        words = [written.get(index, word) for index, word in enumerate(task.labels.words)]
        yield ModelKeys(classes=dict(zip(task.pool.classes, words, strict=True))), {"words": words}
