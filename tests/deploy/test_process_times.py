"""A local cluster recognizes its processes by the start times that earlier releases stored."""

import os
import sys
from pathlib import Path

from coe.serving.cluster import local_cluster
from tests.support.skips import needs_linux


@needs_linux("/proc")
def test_a_start_time_on_linux_is_that_of_the_kernel():
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()

    assert local_cluster._started(os.getpid()) == fields[19]


def test_a_start_time_elsewhere_has_the_format_of_ps(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")

    assert local_cluster._format_start_time(1_767_583_509.7, 0.0) == "Mon Jan  5 03:25:09 2026"
