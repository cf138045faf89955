"""Metrics in Prometheus' text format."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, generate_latest
from prometheus_client.core import Metric

CONTENT_TYPE: str = CONTENT_TYPE_LATEST


def as_text(families: Iterable[Metric]) -> bytes:
    """Metrics in Prometheus' text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Scrape(families))
    text: bytes = generate_latest(registry)
    return text


class _Scrape:
    """One scrape in the form of a collector for prometheus_client."""

    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        """Every metric once."""
        return self._families

    def describe(self) -> Iterable[Metric]:
        """Nothing: the registry lives for one scrape."""
        return ()
