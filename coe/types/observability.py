"""Records that a service keeps of its work: the files of its ledger, and traces."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal
from urllib.parse import urlsplit

from pydantic import ConfigDict, Field, field_validator

from coe.types.base import ExtendedModel, Fraction, FrozenModel, Positive, PositiveCount

OTLP_PATH = "/v1/traces"
"""The default path at which collectors accept OTLP over HTTP."""


class LedgerLimits(ExtendedModel):
    """Ledger rotation, retention and buffering. The defaults suit about 1,000 queries/s."""

    model_config = ConfigDict(strict=True)

    added: ClassVar[tuple[str, ...]] = (
        "sample",
        "parquet",
        "input_rows",
        "input_hours",
        "input_mib",
        "history_rows",
        "history_days",
    )
    kind: Literal["ledger_limits"] = "ledger_limits"
    version: Literal[1] = 1
    max_part_mib: PositiveCount = 256
    """File size at which the ledger rotates."""
    max_part_hours: Positive = 24.0
    """File age at which the ledger rotates."""
    compress: bool = False
    """Write gzip; a killed process damages at most the last group of records. Plain files can be read while they grow."""
    keep_days: Positive | None = None
    """At rotation, delete record files older than this. Hourly aggregates, and thus cost reports, are kept.
    By default, nothing is deleted.
    """
    max_waiting: PositiveCount = 100_000
    """Maximum records (about 400 bytes each) buffered while writes fail; further ones are dropped and counted."""
    sample: Annotated[float, Field(ge=1e-9, le=1)] = 1.0
    """Share of answers and calls to record individually, such as 0.01. Hourly aggregates count all of them."""
    parquet: str | None = None
    """Folder or bucket (`s3://`, `gs://`, `abfs://`) that receives the records as Parquet, and the aggregates, every
    five minutes. `coe report` reads all clusters' aggregates from it.
    """
    input_rows: Annotated[int, Field(ge=0)] = 0
    """Size of a random sample of live inputs to keep for `coe sample`, such as 10000. By default, no input is stored."""
    input_hours: Positive = 24.0
    """Age at which sampled inputs are deleted."""
    input_mib: PositiveCount = 128
    """Most memory and disk space for one router's sampled inputs. Large inputs make the sample smaller."""
    history_rows: Annotated[int, Field(ge=0)] = 0
    """Most sampled inputs to keep with the reference model's answers for retraining, such as 100000. By default, none."""
    history_days: Positive = 90.0
    """Age at which every command deletes a query from that history, and an export."""

    @property
    def one_in(self) -> int:
        """The number of answers or calls that a line stands for."""
        return round(1 / self.sample)

    @field_validator("sample")
    @classmethod
    def _is_one_in_a_whole_number(cls, sample: float) -> float:
        one_in = round(1 / sample)
        if abs(one_in * sample - 1) > 0.011:
            raise ValueError(f"must be the reciprocal of an integer, such as {1 / one_in:.3g}, got {sample:g}")
        return sample

    @field_validator("parquet")
    @classmethod
    def _is_a_place(cls, place: str | None) -> str | None:
        if place is None or place.startswith(("/", "~/")):
            return place
        url = urlsplit(place)
        if url.password is not None:
            raise ValueError(
                "must not contain credentials, because it is written to serve.yaml; give the nodes a role instead"
            )
        if url.scheme not in ("s3", "gs", "gcs", "abfs", "abfss", "hdfs", "file") or not (url.netloc or url.path[1:]):
            raise ValueError(
                f"must be a bucket (s3://bucket/folder, gs://bucket/folder) or an absolute path (/mnt/ledgers), got '{place}'"
            )
        return place


class Tracing(FrozenModel):
    """OpenTelemetry tracing. Omitted keys default to the OpenTelemetry environment variables."""

    model_config = ConfigDict(strict=True)

    kind: Literal["tracing"] = "tracing"
    version: Literal[1] = 1
    endpoint: Annotated[str, Field(min_length=1)] | None = None
    """OTLP/HTTP endpoint, such as `http://collector:4318/v1/traces`."""
    service_name: Annotated[str, Field(min_length=1)] | None = None
    """Service name on the spans."""
    sample: Fraction | None = None
    """Share of requests to trace, unless the caller made the sampling decision."""

    @field_validator("endpoint")
    @classmethod
    def _is_where_spans_are_taken(cls, endpoint: str | None) -> str | None:
        """Check the URL here, since the exporter accepts any and reports a wrong one only in the log of a running service."""
        if endpoint is None:
            return None
        url = urlsplit(endpoint)
        if url.scheme not in ("http", "https") or not url.hostname:
            raise ValueError(f"must be an OTLP/HTTP URL, such as http://collector:4318{OTLP_PATH}, got '{endpoint}'")
        if url.path in ("", "/"):
            raise ValueError(f"must include the path, got '{endpoint}'; most collectors use {OTLP_PATH}")
        return endpoint
