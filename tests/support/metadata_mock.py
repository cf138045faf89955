"""The spot notices of AWS's and Google's metadata services, on a loopback port."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOKEN = "session-token"


class MetadataMock(ThreadingHTTPServer):
    """Set `ends_s` to a Unix time to announce an interruption, and `failures` to fail that many requests."""

    ends_s: float | None = None
    failures = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        is_valid = self.path == "/latest/api/token" and "X-aws-ec2-metadata-token-ttl-seconds" in self.headers
        self._respond(200 if is_valid else 400, TOKEN)

    def do_GET(self):
        ends_s = self.server.ends_s
        if self.path == "/computeMetadata/v1/instance/preempted":
            status = 200 if self.headers["Metadata-Flavor"] == "Google" else 403
            self._respond(status, "FALSE" if ends_s is None else "TRUE")
        elif self.headers["X-aws-ec2-metadata-token"] != TOKEN:
            self._respond(401, "")
        elif self.path != "/latest/meta-data/spot/instance-action" or ends_s is None:
            self._respond(404, "")
        else:
            moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ends_s))
            self._respond(200, json.dumps({"action": "terminate", "time": moment}))

    def _respond(self, status, body):
        if self.server.failures:
            self.server.failures -= 1
            status = 503
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@contextmanager
def metadata_mock() -> Iterator[MetadataMock]:
    """Run the mock in a thread."""
    with MetadataMock(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
