"""Signs that a server generates tokens. Its `/health` is none: that says 200 where the engine hangs, and times out under load."""

from __future__ import annotations

import re
import threading

import httpx

from coe.members.servers.status import Endpoint

METRICS_S = 2.0
_COUNTER = re.compile(
    r"^(?:vllm:(?:iteration_tokens_total_sum|generation_tokens_total)|sglang:(?:realtime|generation)_tokens_total"
    r"|llamacpp:n_decode_total)(?:\{.*\})? +([0-9.]+(?:[eE][+-]?\d+)?)",
    re.MULTILINE,
)


class Probe(threading.Thread):
    """A request for one token. It waits as long as the server lives, since it may stand behind many others."""

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(daemon=True)
        self.endpoint = endpoint
        """With the server's own name for its model, where it has refused the given one."""
        self.has_token, self.status, self.reply = False, 0, ""
        self.start()

    def run(self) -> None:
        """Ask, and keep the result."""
        try:
            with _client(self.endpoint, None) as client:
                self._ask(client)
                if self.status in (400, 404):
                    (only,) = client.get(f"{self.endpoint.url}/models").json()["data"]
                    self.endpoint = self.endpoint.model_copy(update={"served_as": str(only["id"])})
                    self._ask(client)
        except (httpx.HTTPError, ValueError, LookupError, TypeError) as error:
            self.reply = self.reply or str(error)

    def _ask(self, client: httpx.Client) -> None:
        request = {"model": self.endpoint.served_as, "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 1}
        response = client.post(f"{self.endpoint.url}/chat/completions", json=request)
        self.status = response.status_code
        self.reply = f"HTTP {self.status} {' '.join(response.text.split())[:300]}"
        self.has_token = self.status == 200 and bool(response.json()["choices"])

    @property
    def is_refused(self) -> bool:
        """True for a response that waiting will not change. Servers that load or are busy say 503 or 429."""
        return not self.has_token and self.status not in (0, 408, 425, 429, 500, 502, 503, 504)


def token_counters(endpoint: Endpoint) -> list[str]:
    """The counters in a server's metrics that grow while it generates; empty where it has none, or does not respond."""
    try:
        with _client(endpoint, METRICS_S) as client:
            return _COUNTER.findall(client.get(f"{endpoint.url.removesuffix('/v1')}/metrics").text)
    except httpx.HTTPError:
        return []


def _client(endpoint: Endpoint, timeout_s: float | None) -> httpx.Client:
    """A client for plain HTTP on this machine: without a proxy, and without the time that certificates take to load."""
    headers = {"authorization": f"Bearer {endpoint.key}"}
    return httpx.Client(headers=headers, timeout=timeout_s, trust_env=False, verify=False)
