"""Models that their provider switches off within a month, for the operator."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import date, timedelta

from coe.cost.hosted import last_day
from coe.gateway.config import LanguageModel

IN_TIME = timedelta(days=30)


def last_days(models: Mapping[str, LanguageModel]) -> dict[str, date]:
    """Name of a model -> the day on which its provider switches it off, where that is announced."""
    days = {name: last_day(model.openai, model.at) for name, model in models.items()}
    return {name: date.fromisoformat(day) for name, day in days.items() if day is not None}


def warnings(last: Mapping[str, date], today: date) -> list[str]:
    """A sentence for each model that has to be replaced soon, or does not answer any more."""
    return [
        f"models.{name} {'will be retired' if today < day else 'was due to be retired'} by its provider on {day}: "
        "replace it with another model"
        for name, day in last.items()
        if today >= day - IN_TIME
    ]
