"""What earlier releases had and this one has otherwise, kept here so that all else in `coe` knows only today's forms.

    files       files of 0.1.0 in today's form
    modules     modules of earlier releases, at their places of today
    cli/legacy/          the commands of 0.1.0, which went from file to file
    deployments/app.py   the application that a serve.yaml of 0.1.0 names

`docs/compatibility.md` says what is promised. Files of today have more keys than those of 0.2.0, and are written without them
where they have their default: see `coe.types.base.ExtendedModel`.
"""

from __future__ import annotations

from collections.abc import Sequence

FILE_VERBS = (
    *("predict", "profile", "search", "calibrate", "train-gate", "explain", "diff"),
    *("gears", "build", "rehearse", "validate", "prices", "cluster"),
)
"""Verbs that only 0.1.0 had."""
OWN_OPTION = {"plan": "--pool", "simulate": "--predictions", "bench": "--data", "report": "--plan"}
"""Verb that is another one today -> an option that it always had, and has no more."""


def goes_by_files(arguments: Sequence[str]) -> bool:
    """True for a command line of release 0.1.0 that today's verbs would not understand."""
    verb = next((word for word in arguments if not word.startswith("-")), "")
    own = OWN_OPTION.get(verb)
    return verb in FILE_VERBS or (own is not None and any(word.partition("=")[0] == own for word in arguments))
