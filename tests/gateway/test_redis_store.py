"""The store in a real Redis: its keys, passwords, user names and TLS."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from redis import Redis

from coe.errors import InvalidInput, Unavailable
from coe.gateway.config import GatewayConfig
from coe.gateway.replication.store import store_of
from coe.io.storage import files
from coe.serving.cluster.local_cluster import free_port
from tests.gateway.redis_case import redis

PASSWORD = "open/s@same:1"


@pytest.mark.system
def test_texts_are_plain_strings_under_the_keys_of_earlier_releases(tmp_path: Path) -> None:
    with redis(tmp_path) as address, Redis.from_url(f"redis://{address}") as server:
        server.set("coe:routes/a.json", "größe")
        store = store_of(tmp_path / "a", address)
        assert (store.read("routes/a.json"), store.read("other")) == ("größe", None)
        assert not store.replace("routes/a.json", "stale", "lost")
        assert store.replace("routes/a.json", "größe", "é")
        assert (server.keys(), server.get("coe:routes/a.json")) == ([b"coe:routes/a.json"], "é".encode())
        assert store_of(tmp_path / "b", f"redis://{address}/1").read("routes/a.json") is None


@pytest.mark.parametrize(
    ("form", "settings"),
    [
        pytest.param("{}", ["--requirepass", PASSWORD], id="password"),
        pytest.param(
            "redis://shop@{}",
            ["--requirepass", "another", "--user", "shop", "on", f">{PASSWORD}", "~coe:*", "+get", "+set", "+eval"],
            id="user",
        ),
    ],
)
@pytest.mark.system
def test_only_the_right_password_opens_it(
    form: str, settings: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with redis(tmp_path, None, *settings) as address:
        for wrong in ("", "wrong"):
            monkeypatch.setenv("REDIS_PASSWORD", wrong)
            with pytest.raises(Unavailable, match=address):
                store_of(tmp_path / "a", form.format(address)).read("a")
        monkeypatch.setenv("REDIS_PASSWORD", f"{PASSWORD}\n")  # as in a secret that was made from a file
        assert store_of(tmp_path / "a", form.format(address)).replace("a", None, "text")


@pytest.mark.system
def test_a_password_that_the_server_repeats_is_not_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDIS_PASSWORD", PASSWORD)
    with redis(tmp_path, None, "--rename-command", "AUTH", "") as address, pytest.raises(Unavailable) as caught:
        store_of(tmp_path / "a", address).read("a")
    assert "'***'" in str(caught.value)
    assert PASSWORD not in str(caught.value)


@pytest.mark.system
def test_tls_needs_a_trusted_certificate_for_the_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    key, certificate, port = str(tmp_path / "key.pem"), str(tmp_path / "certificate.pem"), free_port()
    make = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    make += " -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*make.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
    tls = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-auth-clients", "no"]
    with redis(tmp_path, port, "--port", "0", "--tls-port", str(port), *tls) as address:
        with pytest.raises(Unavailable, match="certificate verify failed"):
            store_of(tmp_path / "a", f"rediss://{address}").read("a")
        monkeypatch.setenv("SSL_CERT_FILE", certificate)
        with pytest.raises(Unavailable, match="Hostname mismatch"):
            store_of(tmp_path / "a", f"rediss://localhost:{port}").read("a")
        store = store_of(tmp_path / "a", f"rediss://{address}")
        assert store.replace("a", None, "text")
        assert store.read("a") == "text"


@pytest.mark.parametrize("address", ["redis_1.internal:6379", "[::1]:6379", "redis://cache", "rediss://me@[::1]:1/2"])
def test_addresses_that_are_accepted(address: str, tmp_path: Path) -> None:
    store_of(tmp_path, files.validated("config", {"redis": address}, GatewayConfig).redis)  # does not connect


@pytest.mark.parametrize(
    "address", ["redis://:hunter2@a:1", "rediss://me:hunter2@a", "redis://a?password=hunter2", "hunter2@a:1", "a:99999"]
)
def test_other_addresses_are_refused_without_being_repeated(address: str) -> None:
    with pytest.raises(InvalidInput, match=r"redis: must be host:port.*REDIS_PASSWORD") as caught:
        files.validated("config", {"redis": address}, GatewayConfig)
    assert "hunter2" not in str(caught.value)


@pytest.mark.system
def test_projects_keep_their_routes_apart_and_the_first_keeps_the_stored_keys(tmp_path: Path) -> None:
    def store(project, route, *, is_named=False):
        config = GatewayConfig(project=project, is_project_named=is_named, routes={route: {}})
        return store_of(tmp_path / project, address, config.project_names)

    with redis(tmp_path) as address, Redis.from_url(f"redis://{address}") as server:
        server.set("coe:routes/a.json", "stored")
        assert store("shop", "a").read("routes/a.json") == "stored"
        assert store("shop", "edited").read("routes/a.json") == "stored"
        assert store("another-folder", "edited").read("routes/a.json") == "stored"

        assert store("blog", "other").replace("routes/a.json", None, "of the blog")
        assert store("staging", "a", is_named=True).read("routes/a.json") is None
        assert store("blog", "other").read("routes/a.json") == "of the blog"
        assert server.get("coe:routes/a.json") == b"stored"
