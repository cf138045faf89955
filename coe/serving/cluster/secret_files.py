"""Recognizes files that may hold keys, tokens or passwords, by their name or their content."""

from __future__ import annotations

import re
from pathlib import Path

from coe.io.web.api_keys import holds_key

MAX_SEARCHED_BYTES = 2**20
"""The size above which a file's content is not searched."""
COPY_SUFFIXES = r"(\.(gz|bz2|xz|zst|zip|bak|old|\d+))*"
"""A pattern for the endings that compression, backups and rotation add to a file's name."""

_SECRET_NAME = re.compile(
    r"env|.*\.env(\..*)?"
    r"|tokens\.ya?ml"
    rf"|.*\.(pem|key|p8|p12|pfx|jks|keystore|kdbx|ppk|gpg|har|tfvars){COPY_SUFFIXES}"
    r"|id_(rsa|dsa|ecdsa|ed25519).*"
    r"|.*(credential|secret|passw(or)?d|api[_-]?key|auth_token|netrc|kubeconfig|\.tfstate).*",
    re.IGNORECASE,
)
_SECRET_CONTENT = re.compile(
    rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY"
    rb"|\"(private_key|client_secret|refresh_token)\"\s*:"
    rb"|(?i:aws_secret_access_key)"
    rb"|^[\"{ ]*kind\"?:\s*[\"']?tokens\b"
    rb"|\b(sk-|hf_|gh[opsu]_|github_pat_|glpat-|xox[abp]-|AKIA|AIza)[A-Za-z0-9_-]{16,}",
    re.MULTILINE,
)


def has_secret_name(path: Path) -> bool:
    """Return whether a file is named like one with secrets. For a link, both names count."""
    return any(map(_SECRET_NAME.fullmatch, (path.name, path.resolve().name)))


def may_hold_secrets(path: Path) -> bool:
    """Return whether a file is suspect. That is enough to leave out a file that no model is known to need."""
    if has_secret_name(path):
        return True

    content = path.read_bytes() if path.stat().st_size <= MAX_SEARCHED_BYTES else b""
    return _SECRET_CONTENT.search(content) is not None or holds_key(content.decode("latin-1"))
