"""The address of a server that speaks OpenAI's protocol, as coe.yaml names it.

>>> azure = OpenAIAddress("https://me.openai.azure.com/openai/deployments/mini?api-version=2024-10-21")
>>> azure.target("/chat/completions")
'/openai/deployments/mini/chat/completions?api-version=2024-10-21'
>>> azure.key_header("secret")
('api-key', 'secret')
"""

from __future__ import annotations

import re
from urllib.parse import quote, unquote, urlsplit

CHAT = "/chat/completions"
MESSAGES = "/messages"
"""The path of Anthropic's protocol, which other servers speak, too."""
_DEPLOYMENT = re.compile(r"(.*/openai)/deployments/([^/]+)")
_OF_DEPLOYMENTS = ("/chat/", "/completions", "/embeddings", "/audio/", "/images/")
"""Azure has these paths below a deployment, and all others beside the deployments."""


class OpenAIAddress:
    """One address. It may end with a query, as Azure's do, and with the path of chat completions, as pages for copying do."""

    def __init__(self, address: str) -> None:
        url = urlsplit(address)
        self.origin = f"{url.scheme}://{url.netloc.rpartition('@')[2]}".lower()
        """Scheme, host and port: the server that gets a request."""
        self._server = f"{url.scheme}://{url.netloc}"
        self._path, self._query = url.path.rstrip("/").removesuffix(CHAT), url.query
        azure = _DEPLOYMENT.fullmatch(self._path)
        self._root = self._path if azure is None else azure[1]
        self.deployment = None if azure is None else unquote(azure[2])
        """The deployment that an address at Azure names: there the path chooses the model."""
        self.base = self.origin + self._root
        """The address without that deployment."""

    def target(self, target: str, deployment: str | None = None) -> str:
        """The path and query of a request. target: those below the address.   deployment: at Azure, another than its own."""
        path = self._path if target.startswith(_OF_DEPLOYMENTS) else self._root
        if deployment and path != self._root:
            path = f"{self._root}/deployments/{quote(deployment, safe='', errors='replace')}"
        if not self._query:
            return path + target
        return f"{path}{target}{'&' if '?' in target else '?'}{self._query}"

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
