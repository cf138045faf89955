"""What the clients of a gateway may not do unless coe.yaml allows it, each with the line that does."""

from __future__ import annotations

from collections.abc import Iterator

from coe.gateway.config import GatewayConfig
from coe.io.storage import files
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
            "Clients that send their own provider API key pay for their requests and are not routed to cheap models. "
            "To route them too, set service: {access: {own_keys: true}}; to reject such keys, set it to false."
        )
    if access.tokens is None or f"/{PAGE[0]}" in access.endpoints:
        return
    if not any(token.role == "operator" for token in files.read(access.tokens, BearerTokens).tokens):
        yield (
            "No token has the operator role, so each client sees only its own requests on the dashboard, and no "
            "client can access files, batches or responses stored at the provider. To create an operator token: coe "
            "token new --name NAME --role operator --add FILE; to grant this access to every token: service: "
            f"{{access: {{endpoints: [{', '.join((*PAGE, *STORED))}]}}}}"
        )
