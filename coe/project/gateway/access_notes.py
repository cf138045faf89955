"""What the clients of a gateway may not do unless coe.yaml allows it, each with the line that does."""

from __future__ import annotations

from collections.abc import Iterator

from coe.gateway.config import GatewayConfig
from coe.storage import files
from coe.types import BearerTokens

PAGE = ("live.json", "judgements", "saving")
"""The endpoints behind the gateway's page."""
STORED = ("files", "batches", "responses")
"""Those for what is stored at the provider."""


def access_notes(config: GatewayConfig) -> Iterator[str]:
    """A sentence for each right that nobody has, as long as coe.yaml does not say whether that is meant."""
    access = config.access
    takes_keys = not (access.anyone or (config.is_local and access.tokens is None))
    if takes_keys and access.own_keys is None:
        yield (
            "Clients that send a provider's key of their own pay for themselves, and get no cheap answers. To give them these: "
            "service: {access: {own_keys: true}}; to refuse such keys: false"
        )
    if access.tokens is None or f"/{PAGE[0]}" in access.endpoints:
        return
    if not any(token.role == "operator" for token in files.read(access.tokens, BearerTokens).tokens):
        yield (
            "No token has the role operator, so the page shows each client only its own requests, and none reaches files, "
            "batches and replies that are stored at the provider. For a token that may: coe token new --name NAME "
            "--role operator --add FILE; to open all this to every token: "
            f"service: {{access: {{endpoints: [{', '.join((*PAGE, *STORED))}]}}}}"
        )
