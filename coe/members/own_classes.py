"""The classes of a model for data without labels: from its options, its files, or the width of its output."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import numpy as np

from coe.io.data.labels import spelled
from coe.members.base import RUNNERS, Batch, Runner, make_runner
from coe.members.hub.classes import config_labels
from coe.members.hub.source import CONFIG, Source
from coe.members.scores import UnexpectedScore
from coe.members.threshold import POSITIVE
from coe.types import Member, Pool
from coe.utils.plugins import import_path


def own_classes(member: Member, pool: Pool, base_dir: Path, items: Batch) -> tuple[str, ...]:
    """The names in the model's own order, or numbers where it has none; empty where even their number is unknown.

    pool: describes the items; its classes are not read. No request is sent.
    """
    if isinstance(named := member.options.get("classes"), list | tuple | dict) and member.runner != "callable":
        return tuple(map(spelled, named))
    if member.score is not None:
        return _sides_of_threshold(member)
    if member.traits.is_remote:
        return ()
    if member.runner == "transformers":
        source = Source(member, base_dir)
        if source.options.head:
            head = Member(name=member.name, runner="sklearn", weights=source.options.head)
            return own_classes(head, pool, base_dir, items)
        if source.options.hypothesis or member.is_prompted:  # Its labels, such as entailment, are not topics.
            return ()
        source.check_pinned()
        source.check_task()
        if source.has_one_output:
            raise source.missing_threshold()
        labels = source.settings("config.json").get("id2label") or {}
        return tuple(dict.fromkeys(spelled(labels[number]) for number in sorted(labels, key=int)))
    factory = RUNNERS.get(member.runner)
    runner = import_path(factory, "runner") if isinstance(factory, str) else factory
    if isinstance(runner, type) and issubclass(runner, Runner) and (names := runner.own_classes(member, base_dir)):
        return names
    try:
        with closing(make_runner(member, pool, base_dir)) as loaded:
            loaded.load()
            _, width = np.shape(loaded.inner.predict(loaded.inputs(items)))
            return tuple(map(str, range(width)))
    except UnexpectedScore:
        raise
    except Exception:  # it may need the right classes
        return ()


def own_labels(member: Member, folder: Path) -> tuple[str, ...]:
    """Return the labels that a multi-label model's entry or its config names."""
    given = member.options.get("classes")
    if isinstance(given, list | tuple | dict) and member.traits.has_classes_option:
        return tuple(map(spelled, given))
    if not member.traits.loads_hub_model or {"head", "hypothesis"} & member.options.keys():
        return ()

    source = Source(member, folder)
    source.check_pinned()
    return config_labels(source.settings(CONFIG))


def names_its_labels(member: Member, folder: Path) -> bool:
    """Return whether a multi-label model's entry or config says which output is which label."""
    return "hypothesis" in member.options or bool(own_labels(member, folder))


def _sides_of_threshold(member: Member) -> tuple[str, str]:
    """Return the classes for scores below the threshold and for the others."""
    if not isinstance(member.threshold, dict):
        return "0", "1"
    name = next(iter(member.threshold))
    opposites = {positive: pair[0] for pair, positive in reversed(POSITIVE.items())}
    return opposites.get(name, f"not {name}"), name
