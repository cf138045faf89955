"""Records that a service keeps of its work: the files of its ledger, and traces."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal
from urllib.parse import urlsplit

from pydantic import ConfigDict, Field, field_validator

from coe.types.base import ExtendedModel, Fraction, FrozenModel, Positive, PositiveCount

OTLP_PATH = "/v1/traces"
"""The default path at which collectors accept OTLP over HTTP."""


class LedgerLimits(ExtendedModel):
    """Limits of a ledger: the size and lifetime of its files, and the records that may wait while the disk accepts none; the part
    `ledger` of the deployment's arguments. The defaults suit about 1,000 queries per second.

    At that rate a router writes some 160 KB/s: a file lasts for half an hour, a day takes 14 GB, or 5.4 GB compressed.
    """

    model_config = ConfigDict(strict=True)

    added: ClassVar[tuple[str, ...]] = ("sample", "parquet")
    kind: Literal["ledger_limits"] = "ledger_limits"
    version: Literal[1] = 1
    max_part_mib: PositiveCount = 256
    """A file that has reached this size is closed, and the next one begun."""
    max_part_hours: Positive = 24.0
    """A file of this age is closed, too, so that the files of a quiet service can be archived day by day."""
    compress: bool = False
    """Write gzip, with a gzip member of its own for each group of records, so that a killed process damages no more than the last
    group. Off by default: plain lines are readable up to the last whole one, and every tool can read them as they grow."""
    keep_days: Positive | None = None
    """Files of lines that were last written this long ago are deleted when a new file is begun, each with a line in the log and
    in the ledger. Their hourly sums stay, and so does the bill. None deletes nothing."""
    max_waiting: PositiveCount = 100_000
    """The most records that wait in memory (some 400 bytes each) while nothing can be written; others are counted and lost."""
    sample: Annotated[float, Field(ge=1e-9, le=1)] = 1.0
    """The share of answers and calls that get a line, chosen at random, such as 0.01. The hourly sums count all of them."""
    parquet: str | None = None
    """A folder or bucket (`s3://bucket/folder`, `gs://…`, `abfs://…`) that gets the lines as Parquet, and the sums, every five
    minutes. `coe report` reads the sums of all clusters from there."""

    @property
    def one_in(self) -> int:
        """The number of answers or calls that a line stands for."""
        return round(1 / self.sample)

    @field_validator("sample")
    @classmethod
    def _is_one_in_a_whole_number(cls, sample: float) -> float:
        one_in = round(1 / sample)
        if abs(one_in * sample - 1) > 0.011:
            raise ValueError(f"must be one in a whole number, such as {1 / one_in:.3g}, got {sample:g}")
        return sample

    @field_validator("parquet")
    @classmethod
    def _is_a_place(cls, place: str | None) -> str | None:
        if place is None or place.startswith(("/", "~/")):
            return place
        url = urlsplit(place)
        if url.password is not None:
            raise ValueError("must hold no key, since it is written into serve.yaml; give the machines a role instead")
        if url.scheme not in ("s3", "gs", "gcs", "abfs", "abfss", "hdfs", "file") or not (url.netloc or url.path[1:]):
            raise ValueError(
                f"must be a bucket (s3://bucket/folder, gs://bucket/folder) or a whole path (/mnt/ledgers), got '{place}'"
            )
        return place


class Tracing(FrozenModel):
    """The destination of OpenTelemetry's spans; the part `tracing` of the deployment's arguments. Fields left out take their
    values from OpenTelemetry's environment variables."""

    model_config = ConfigDict(strict=True)

    kind: Literal["tracing"] = "tracing"
    version: Literal[1] = 1
    endpoint: Annotated[str, Field(min_length=1)] | None = None
    """The URL that receives OTLP over HTTP, such as http://collector:4318/v1/traces."""
    service_name: Annotated[str, Field(min_length=1)] | None = None
    sample: Fraction | None = None
    """Share of requests that are traced, among those whose sender has not decided it."""

    @field_validator("endpoint")
    @classmethod
    def _is_where_spans_are_taken(cls, endpoint: str | None) -> str | None:
        """Check the URL here, since the exporter accepts any and reports a wrong one only in the log of a running service."""
        if endpoint is None:
            return None
        url = urlsplit(endpoint)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise ValueError(
                f"must be the URL of OTLP over HTTP, such as http://collector:4318{OTLP_PATH}, got '{endpoint}'"
            )
        if url.path in ("", "/"):
            raise ValueError(f"must name the path too, got '{endpoint}'; most collectors take {OTLP_PATH}")
        return endpoint
