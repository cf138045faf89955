"""The gateway's HTTP client against a server that is written out byte by byte."""

from __future__ import annotations

import asyncio
import base64
import ssl
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from coe.io.web.http_client import ConnectionLost, HttpConnectionPool, TimedOut


@pytest.mark.parametrize("length", [(), ((b"content-length", b"200000"),)], ids=["chunked", "of a known length"])
def test_connection_is_not_reused_after_a_partial_upload(length: tuple[tuple[bytes, bytes], ...]) -> None:
    """A server may refuse an upload before its end. On the same connection it would take the next request for the rest of it."""
    heads: list[bytes] = []

    async def refuse_at_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 413 Too Large\r\ncontent-length: 0\r\n\r\n")
        await reader.read(-1)  # the connection stays open until the client closes it
        writer.close()

    async def half_a_file() -> AsyncIterator[bytes]:
        yield b"a" * 100_000
        await asyncio.sleep(0.2)  # the refusal comes meanwhile
        yield b"a" * 100_000

    async def ask_twice() -> list[int]:
        server = await asyncio.start_server(refuse_at_once, "127.0.0.1", 0)
        pool = HttpConnectionPool(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        upload = await pool.request(b"POST", b"/v1/files", length, half_a_file(), timeout_s=60)
        await upload.read()
        other = await pool.request(b"GET", b"/v1/models", (), timeout_s=60)
        await pool.close()
        server.close()
        return [upload.status, other.status]

    assert asyncio.run(ask_twice()) == [413, 413]
    assert [head.split()[1] for head in heads] == [b"/v1/files", b"/v1/models"]


NAME = "models.invalid"
"""A name that leads nowhere: only a proxy can find its server."""


def certificate(folder: Path) -> Path:
    """A file with a key and a certificate for `NAME`, signed by itself."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, NAME)])
    now = datetime.now(UTC)
    signed = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(days=1), now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(NAME)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    plain = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    path = folder / "server.pem"
    path.write_bytes(key.private_bytes(*plain) + signed.public_bytes(serialization.Encoding.PEM))
    return path


@pytest.mark.parametrize("user", ["", "me:p%40ss@"], ids=["open", "with a password"])
def test_https_uses_the_configured_proxy(user: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(file)
    heads: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi")

    async def asked() -> bytes:
        server = await asyncio.start_server(answer, "127.0.0.1", 0, ssl=tls)

        async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                while data := await reader.read(2**16):
                    writer.write(data)
            finally:
                writer.close()

        async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            heads.append(await reader.readuntil(b"\r\n\r\n"))
            there, back = await asyncio.open_connection(*server.sockets[0].getsockname())
            writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            await asyncio.gather(carry(reader, back), carry(there, writer))

        proxy = await asyncio.start_server(connect, "127.0.0.1", 0)
        monkeypatch.setenv("HTTPS_PROXY", f"http://{user}127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
        pool = HttpConnectionPool(f"https://{NAME}")
        text = await (await pool.request(b"GET", b"/v1/models", (), timeout_s=5)).read()
        await pool.close()
        proxy.close()
        server.close()
        return text

    assert asyncio.run(asked()) == b"hi"
    to_proxy, to_server = heads
    assert to_proxy.startswith(f"CONNECT {NAME}:443 HTTP/1.1\r\n".encode())
    assert (b"Proxy-Authorization: Basic " + base64.b64encode(b"me:p@ss") in to_proxy) == bool(user)
    assert to_server.startswith(b"GET /v1/models HTTP/1.1\r\n")
    assert b"roxy" not in to_server


def test_proxy_rejection_reports_its_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
        writer.close()

    async def ask() -> None:
        proxy = await asyncio.start_server(refuse, "127.0.0.1", 0)
        monkeypatch.setenv("HTTPS_PROXY", f"127.0.0.1:{proxy.sockets[0].getsockname()[1]}")  # as some write it
        pool = HttpConnectionPool(f"https://{NAME}")
        try:
            await pool.request(b"GET", b"/", (), timeout_s=5)
        finally:
            await pool.close()
            proxy.close()

    with pytest.raises(
        ConnectionLost, match=r"the proxy 127.0.0.1 rejected the connection: 407 Proxy Authentication Required"
    ):
        asyncio.run(ask())


def read_stream(*, is_dropped):
    """Return what a reader gets that is behind when its server closes the connection, or when the pool is closed."""

    async def read():
        sent = asyncio.Event()

        async def answer(reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nusage\r\n")
            await sent.wait()
            if is_dropped:
                await reader.read()
            writer.close()

        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        pool = HttpConnectionPool(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        response = await pool.request(b"GET", b"/", (), timeout_s=600)
        sent.set()
        if is_dropped:
            await pool.close()
        while response._response.content.exception() is None:
            await asyncio.sleep(0.001)

        chunk = await response.next_chunk()
        with pytest.raises(ConnectionLost, match="the connection was closed"):
            await response.next_chunk()

        await pool.close()
        server.close()
        return chunk

    return asyncio.run(asyncio.wait_for(read(), 30))


@pytest.mark.parametrize("is_dropped", [False, True], ids=["closed by the server", "dropped"])
def test_a_broken_stream_delivers_what_has_arrived_and_ends(is_dropped):
    assert read_stream(is_dropped=is_dropped) == b"usage"


def exchange(reply, *, closes=False, body=b"{}", times=1):
    """Return the heads that a server got, and the chunks and errors that its client saw."""
    heads, seen = [], []

    async def answer(reader, writer):
        with suppress(asyncio.IncompleteReadError):
            while True:
                heads.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(reply)
                if closes:
                    break
                if not reply:
                    await asyncio.sleep(60)
        writer.close()

    async def ask():
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        pool = HttpConnectionPool(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        try:
            for _ in range(times):
                async for chunk in await pool.request(b"POST", b"/a%2Fb/../c?d=%20", (), body, timeout_s=0.3):
                    seen.append(chunk)
        except ConnectionLost as error:
            seen.append(error)
        finally:
            await pool.close()
            server.close()

    asyncio.run(ask())
    return heads, seen


def test_nothing_of_the_operator_or_of_another_client_is_added_to_a_request(tmp_path, monkeypatch):
    (tmp_path / "netrc").write_text("machine 127.0.0.1 login me password secret\n")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    reply = b"HTTP/1.1 307 Moved\r\nlocation: /other\r\nset-cookie: a=b\r\ncontent-length: 2\r\n\r\nhi"

    heads, seen = exchange(reply, body=b"", times=2)

    assert seen == [b"hi", b"hi"]
    for head in heads:
        line, *headers = head.lower().strip().split(b"\r\n")
        assert line == b"post /a%2fb/../c?d=%20 http/1.1"
        assert {header.split(b":")[0] for header in headers} == {b"host", b"accept-encoding", b"content-length"}


@pytest.mark.parametrize("reply", [b"", b"not HTTP\r\n\r\n", b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhi"])
def test_a_broken_reply_is_an_error_that_may_be_billed_and_is_not_repeated(reply):
    heads, seen = exchange(reply, closes=True)

    assert len(heads) == 1
    assert type(seen[-1]) is ConnectionLost
    assert seen[-1].may_have_arrived


@pytest.mark.parametrize("size", [2, 30_000_000], ids=["tiny", "stalled"])
def test_a_silent_server_times_out(size):
    _, (error,) = exchange(b"", body=bytes(size))

    assert isinstance(error, TimedOut)
    assert error.may_have_arrived


@pytest.mark.parametrize("error", [LookupError, asyncio.CancelledError])
def test_a_failing_upload_is_not_blamed_on_the_server(error):
    async def body():
        yield b"a"
        await asyncio.sleep(0.01)
        raise error

    with pytest.raises(error):
        exchange(b"", body=body())
