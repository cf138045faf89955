"""The exception that a message of Ray's is about, and a deployment's wait for a hung replica."""

from __future__ import annotations

from contextlib import nullcontext
from unittest import mock

import pytest

from coe.errors import Stale
from coe.members.code import check_unchanged
from coe.serving.cluster import smoke_check
from coe.serving.cluster.service import _reason
from coe.serving.cluster.smoke_check import exception_in
from coe.types import Member
from tests.serving.test_hosted import planned
from tests.support.service.disturbances import with_workload

TRACEBACK = """\x1b[36mray::ServeReplica:shop:small@here.handle_request()\x1b[39m (pid=77, ip=127.0.0.1)
  File "/srv/records.py", line 2, in <listcomp>
    def one(batch): return [json.loads(text)["age"] for text in batch[:, 0]]
json.decoder.JSONDecodeError: Expecting value: line 1 column 1 (char 0)
"""
WRAPPER = 'RuntimeError: Traceback (most recent call last):\n  File "replica.py", line 1, in load\n    load()\n'
ONNX_FAILURE = "onnxruntime.capi.onnxruntime_pybind11_state.Fail: [ONNXRuntimeError] : 1 : FAIL : no such file"


@pytest.mark.parametrize(
    ("message", "exception"),
    [
        (TRACEBACK, "json.decoder.JSONDecodeError: Expecting value: line 1 column 1 (char 0)"),
        (f"{WRAPPER}{ONNX_FAILURE}\nNote: see the log\n", ONNX_FAILURE),
        (f"{TRACEBACK}\nDuring handling, another exception occurred:\n\n{WRAPPER}shop.no_stock\n", "shop.no_stock"),
        ("RuntimeError: broken\n  and more of it\n", "RuntimeError: broken"),
        ("the node is gone\n", "the node is gone"),
        ("", ""),
    ],
)
def test_the_exception_is_found(message: str, exception: str) -> None:
    assert exception_in(message) == exception


def test_a_failed_start_shows_all_lines_of_our_own_error(tmp_path) -> None:
    with pytest.raises(Stale) as raised:
        check_unchanged(Member(name="large", runner="callable", model="json:loads", sha256="0" * 64), tmp_path)

    assert "`coe check`" in str(raised.value)
    assert _reason(f"{WRAPPER}coe.errors.Stale: {raised.value}\nand more\n") == f"{raised.value}\nand more"


@pytest.mark.parametrize(("restarts", "waits_s"), [(False, []), (True, [smoke_check.CALL_S, None])])
def test_a_deployment_waits_for_a_running_call_only_if_its_replica_would_be_restarted(monkeypatch, restarts, waits_s):
    plan = with_workload(planned(), restarts_hung_replicas=restarts)
    handle = mock.Mock(deployment_name="small")
    waited_s = []

    def wait_for_calls(_handle, timeout_s=None):
        waited_s.append(timeout_s)
        return timeout_s is None

    monkeypatch.setattr(smoke_check.ray, "is_initialized", lambda: True)
    monkeypatch.setattr(smoke_check, "_model_handles", lambda *_: nullcontext([(plan.placements[0], handle)]))
    monkeypatch.setattr(smoke_check, "running_replicas", lambda _: {"small": ["replica"]})
    monkeypatch.setattr(smoke_check, "_wait_for_calls", wait_for_calls)

    smoke_check.wait_for_hung_replicas("shop", plan, print)

    assert waited_s == waits_s
