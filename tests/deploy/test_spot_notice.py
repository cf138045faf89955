"""Reading spot notices from a mock of the metadata services. `tests/serving/test_autoscaler.py` drains a real node."""

from __future__ import annotations

import time

import pytest

from coe.serving.cluster.spot_notice import READERS, wait_for_notice
from tests.support.metadata_mock import metadata_mock


@pytest.fixture
def metadata():
    with metadata_mock() as server:
        yield server


@pytest.mark.parametrize("provider", READERS)
def test_an_instance_without_a_notice_has_no_deadline(provider, metadata):
    assert READERS[provider](metadata.url) is None


def test_the_deadline_on_aws_is_the_announced_time(metadata):
    metadata.ends_s = int(time.time()) + 100
    assert READERS["aws"](metadata.url) == metadata.ends_s


def test_the_deadline_on_google_cloud_is_within_ten_seconds(metadata):
    metadata.ends_s = before_s = time.time()
    assert before_s < READERS["gcp"](metadata.url) < time.time() + 10


@pytest.mark.parametrize("provider", READERS)
def test_the_watcher_outlasts_errors_and_logs_them_once(provider, metadata, caplog):
    metadata.failures = 3
    metadata.ends_s = time.time() + 100

    assert wait_for_notice(provider, metadata.url, poll_s=0.001) > metadata.ends_s - 100
    assert len(caplog.messages) == 1
