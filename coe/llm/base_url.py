"""The address of a server that speaks OpenAI's protocol, as coe.yaml names it.

>>> azure = OpenAIAddress("https://me.openai.azure.com/openai/deployments/mini?api-version=2024-10-21")
>>> azure.target("/chat/completions")
'/openai/deployments/mini/chat/completions?api-version=2024-10-21'
>>> azure.key_header("secret")
('api-key', 'secret')
"""

from __future__ import annotations

from urllib.parse import urlsplit

CHAT = "/chat/completions"
MESSAGES = "/messages"
"""The path of Anthropic's protocol, which other servers speak, too."""


class OpenAIAddress:
    """One address. It may end with a query, as Azure's do, and with the path of chat completions, as pages for copying do."""

    def __init__(self, address: str) -> None:
        url = urlsplit(address)
        self.origin = f"{url.scheme}://{url.netloc.rpartition('@')[2]}".lower()
        """Scheme, host and port: the server that gets a request."""
        self._server = f"{url.scheme}://{url.netloc}"
        self._path, self._query = url.path.rstrip("/").removesuffix(CHAT), url.query

    def target(self, target: str) -> str:
        """The path and query of a request. target: those below the address."""
        if not self._query:
            return self._path + target
        return f"{self._path}{target}{'&' if '?' in target else '?'}{self._query}"

    def url(self, target: str) -> str:
        """The whole URL of a request."""
        return self._server + self.target(target)

    def key_header(self, key: str, target: str = CHAT) -> tuple[str, str]:
        """The header that carries a key. Azure's addresses with a version of its interface, and Anthropic's own protocol, do not
        take the usual one."""
        if "api-version=" in self._query:
            return "api-key", key
        is_anthropics = self.origin.endswith(".anthropic.com") and target.startswith(MESSAGES)
        return ("x-api-key", key) if is_anthropics else ("authorization", f"Bearer {key}")
