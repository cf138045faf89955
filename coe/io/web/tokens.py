"""Bearer tokens: how they are generated, and how they are verified against a file of their hashes."""

from __future__ import annotations

import hashlib
import hmac
import logging
import secrets
from pathlib import Path

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.types import BearerToken, BearerTokens
from coe.types.access import Only, Role

log = logging.getLogger("coe.router")

TOKEN_BYTES = 32
TOKEN_PREFIX = "coe_"
"""Distinguishes a token, even a revoked one, from a provider's key, so that it is never sent to a provider."""


def new_token() -> str:
    """Generate a random 256-bit token that is safe in URLs and headers."""
    return TOKEN_PREFIX + secrets.token_urlsafe(TOKEN_BYTES)


def token_entry(name: str, token: str, role: Role | None = None, only: Only | None = None) -> BearerToken:
    """Return a token's entry for the token file, which stores only its hash."""
    return BearerToken(name=name, sha256=hashlib.sha256(token.encode()).hexdigest(), role=role, only=only)


class TokenList:
    """The tokens in a file, which is reloaded whenever it changes. To revoke a token, remove its line.

    If the file becomes unreadable, the error is logged and the previous tokens stay valid, so that a bad edit does not
    lock clients out.

    Raises:
        InvalidInput: The file is missing or invalid at construction. A service does not start without its tokens.
    """

    def __init__(self, path: str | Path) -> None:
        self._path = Path(path)
        self._loaded_version = self._file_version()
        self._entries = files.read(self._path, BearerTokens).tokens
        self._revoked_hashes: set[str] = set()  # of tokens removed since construction

    def client_name(self, authorization: str | None) -> str | None:
        """Return the name of the token in an `Authorization` header, or None if the token is missing or unknown."""
        entry = self.entry(authorization)
        return None if entry is None else entry.name

    def entry(self, authorization: str | None) -> BearerToken | None:
        """Return the entry of the token in an `Authorization` header, or None if the token is missing or unknown."""
        scheme, _, token = (authorization or "").partition(" ")
        if scheme.lower() != "bearer":
            return None

        self._reload_if_changed()
        digest = _digest(token)

        # Compare with every entry, so that the time taken does not reveal the match.
        match = None
        for entry in self._entries:
            if hmac.compare_digest(entry.sha256, digest):
                match = entry
        return match

    def was_revoked(self, token: str) -> bool:
        """Return whether a token used to be valid. Such a token is not a provider's key, even without our prefix."""
        return bool(self._revoked_hashes) and _digest(token) in self._revoked_hashes

    def _reload_if_changed(self) -> None:
        version = self._file_version()
        if version == self._loaded_version:
            return
        self._loaded_version = version

        previous_hashes = {entry.sha256 for entry in self._entries}
        try:
            self._entries = files.read(self._path, BearerTokens).tokens
        except InvalidInput as error:
            log.error("cannot reload the tokens, so the previous ones remain valid: %s", error)

        current_hashes = {entry.sha256 for entry in self._entries}
        self._revoked_hashes = (self._revoked_hashes | previous_hashes) - current_hashes

    def _file_version(self) -> tuple[int, ...]:
        """Return values that change whenever the file does, or an empty tuple if it is missing."""
        try:
            status = self._path.stat()
        except OSError:
            return ()
        return status.st_mtime_ns, status.st_size, status.st_ino


def _digest(token: str) -> str:
    """Hash a token as a client sent it."""
    return hashlib.sha256(token.strip().encode("utf-8", "surrogateescape")).hexdigest()
