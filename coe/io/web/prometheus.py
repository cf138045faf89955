"""Metrics in Prometheus' text format."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

CONTENT_TYPE: str = CONTENT_TYPE_LATEST

Readings = Iterable[tuple[str, Mapping[Any, float | None] | float | None]]
"""Names of metrics, each with its value, or with its values by label (by a tuple, for several labels). None is left out."""


class Definition(NamedTuple):
    """The type, help text and label names of a metric."""

    family: type[CounterMetricFamily | GaugeMetricFamily]
    text: str
    labels: tuple[str, ...]


def counter(text: str, *labels: str) -> Definition:
    """The definition of a counter."""
    return Definition(CounterMetricFamily, text, labels)


def gauge(text: str, *labels: str) -> Definition:
    """The definition of a gauge."""
    return Definition(GaugeMetricFamily, text, labels)


def families(table: Mapping[str, Definition], readings: Readings, **common: str) -> Iterator[Metric]:
    """The readings as the metrics that `table` defines. common: labels that every sample has first."""
    for name, values in readings:
        definition = table[name]
        family = definition.family(name, definition.text, labels=(*common, *definition.labels))
        for labels, value in values.items() if isinstance(values, Mapping) else [((), values)]:
            if value is not None:
                family.add_metric((*common.values(), *([labels] if isinstance(labels, str) else labels)), float(value))
        yield family


def as_text(metrics: Iterable[Metric]) -> bytes:
    """Metrics in Prometheus' text format."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Scrape(metrics))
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
