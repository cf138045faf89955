"""The probe accepts the installed uvicorn, and notices internals that have changed."""

import pytest

from coe.serving.cluster import private_api
from coe.serving.http import protocol_probe
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.protocol_probe import passes_probe
from coe.serving.http.serve_bypass import ServeProtocol


@pytest.mark.parametrize("protocol", [ServeProtocol, DirectProtocol])
def test_our_protocols_pass(protocol):
    assert passes_probe(protocol)


@pytest.mark.parametrize("member", ["url", "flow", "cycle", "timeout_keep_alive_task", "server_state"])
def test_a_renamed_member_fails(member, monkeypatch):
    def is_missing(_self):
        raise AttributeError(member)

    monkeypatch.setattr(protocol_probe, "TIMEOUT_S", 0.5)
    changed = type("Changed", (DirectProtocol,), {member: property(is_missing, lambda *_: None)})

    assert not passes_probe(changed)


def test_a_hook_that_is_no_longer_called_fails():
    changed = type(
        "Changed", (DirectProtocol,), {"on_headers_complete": private_api.HttpToolsProtocol.on_headers_complete}
    )

    assert not passes_probe(changed)
