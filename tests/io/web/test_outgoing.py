"""Both HTTP libraries choose the same proxy, and trust the same certificates."""

import asyncio
import os
import ssl
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import ip_address
from threading import Thread

import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coe.errors import InvalidInput
from coe.io.web.http_client import ConnectionLost, HttpConnectionPool
from coe.io.web.httpx_transport import OutgoingTransport
from coe.io.web.outgoing import MAX_CONNECT_S, proxy_for, tls_context


class Handler(BaseHTTPRequestHandler):
    """A server that greets, and a proxy that refuses."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", "2")
        self.end_headers()
        self.wfile.write(b"hi")

    def do_CONNECT(self):
        self.send_error(407, f"refused {self.path}")


@contextmanager
def serving(tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def get_with_httpx(url):
    with httpx.Client(transport=OutgoingTransport()) as client:
        try:
            return client.get(url).text
        except httpx.HTTPError as error:
            return str(error)


def get_with_aiohttp(url):
    async def get():
        pool = HttpConnectionPool(url)
        try:
            return (await (await pool.request(b"GET", b"/", (), timeout_s=60)).read()).decode()
        except ConnectionLost as error:
            return str(error)
        finally:
            await pool.close()

    return asyncio.run(get())


with_both_libraries = pytest.mark.parametrize("get", [get_with_httpx, get_with_aiohttp])


@pytest.fixture(autouse=True)
def _without_proxies(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("url", "variables", "proxy"),
    [
        ("https://models.invalid", {"HTTPS_PROXY": "a:1", "ALL_PROXY": "b:2"}, "http://a:1"),
        ("https://models.invalid", {"ALL_PROXY": "https://b:2"}, "https://b:2"),
        ("https://models.invalid", {"HTTP_PROXY": "a:1"}, None),
        ("https://models.invalid", {"HTTPS_PROXY": "a:1", "NO_PROXY": ".invalid"}, None),
        ("https://models.invalid:8443", {"HTTPS_PROXY": "a:1", "NO_PROXY": "models.invalid:8443"}, None),
        ("https://localhost", {"HTTPS_PROXY": "a:1"}, None),
        ("https://[::1]:8443", {"HTTPS_PROXY": "a:1"}, None),
        ("http://models.invalid", {"HTTP_PROXY": "a:1", "HTTPS_PROXY": "a:1", "ALL_PROXY": "a:1"}, None),
    ],
)
def test_only_https_to_another_machine_takes_a_proxy(monkeypatch, url, variables, proxy):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    assert proxy_for(url) == proxy


def test_a_socks_proxy_is_refused_without_its_password(monkeypatch):
    monkeypatch.setenv("ALL_PROXY", "socks5://me:secret@a:1")

    with pytest.raises(InvalidInput, match="ALL_PROXY: must be an HTTP proxy.*NO_PROXY=models.invalid") as refusal:
        proxy_for("https://models.invalid")
    assert "secret" not in str(refusal.value)


@with_both_libraries
def test_https_reaches_the_proxy_and_plain_http_passes_it(monkeypatch, get):
    with serving() as address:
        monkeypatch.setenv("ALL_PROXY", address)
        assert "407 refused models.invalid:443" in get("https://models.invalid")

    with serving() as other_address:  # the proxy has ended
        assert get(f"http://{other_address}") == "hi"


def write_certificates(folder):
    """Write `authority.pem`, which states no key usage, and the key and certificate of a server in `server.pem`."""
    key = ec.generate_private_key(ec.SECP256R1())
    authority, server = (x509.Name.from_rfc4514_string(f"CN={name}") for name in ("authority", "server"))
    now = datetime.now(UTC)

    def signed(name, extension):
        validity = now - timedelta(days=1), now + timedelta(days=1)
        builder = x509.CertificateBuilder(authority, name, key.public_key(), x509.random_serial_number(), *validity)
        certificate = builder.add_extension(extension, critical=True).sign(key, hashes.SHA256())
        return certificate.public_bytes(serialization.Encoding.PEM)

    plain = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    address = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    (folder / "authority.pem").write_bytes(signed(authority, x509.BasicConstraints(ca=True, path_length=None)))
    (folder / "server.pem").write_bytes(key.private_bytes(*plain) + signed(server, address))


@with_both_libraries
def test_a_private_authority_is_trusted_once_it_is_named(tmp_path, monkeypatch, get):
    write_certificates(tmp_path)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "server.pem")

    with serving(tls) as address:
        assert "certificate verify failed" in get(f"https://{address}")

        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
        assert get(f"https://{address}") == "hi"


def test_mozillas_authorities_are_trusted_unless_the_user_names_others(monkeypatch):
    assert not tls_context().get_ca_certs()  # the tests name a folder without any

    monkeypatch.setenv("SSL_CERT_FILE", "")
    monkeypatch.setenv("SSL_CERT_DIR", "")
    assert len(tls_context().get_ca_certs()) > 50


def test_a_long_timeout_does_not_prolong_the_wait_for_a_connection(monkeypatch):
    def reply_with_timeouts(_transport, request):
        return httpx.Response(200, json=request.extensions["timeout"])

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", reply_with_timeouts)
    with httpx.Client(transport=OutgoingTransport(), timeout=600) as client:
        timeouts_s = client.get("http://127.0.0.1").json()

    assert (timeouts_s["connect"], timeouts_s["read"]) == (MAX_CONNECT_S, 600)
