"""Pages that are sent as one file, and the rules that let a browser run nothing but their own script.

A line such as `/* shared.js */` in a package's `static/live.html` stands for that file: the package's own, or else the
one beside this module, which the pages of the service and the gateway share.
"""

from __future__ import annotations

import base64
import hashlib
import re
from importlib.resources import files

_INCLUDE = re.compile(r"^/\* (\w+\.(?:css|js)) \*/\n", re.MULTILINE)


def page(package: str, *, allows_other_styles: bool = False) -> tuple[str, str]:
    """Return a package's live page and its content security policy.

    The policy admits the page's script and style by their hashes, and requests to its own host. With
    `allows_other_styles`, it admits any inline style, so that the page can show another document in its place.
    """

    def included(match: re.Match[str]) -> str:
        own = files(package) / "static" / match[1]
        path = own if own.is_file() else files(__package__) / "static" / match[1]
        return path.read_text(encoding="utf-8")

    html = _INCLUDE.sub(included, (files(package) / "static" / "live.html").read_text(encoding="utf-8"))
    style = "unsafe-inline" if allows_other_styles else _hash(html, "style")
    rules = (
        "default-src 'none'",
        f"script-src '{_hash(html, 'script')}'",
        f"style-src '{style}'",
        "connect-src 'self'",
        "img-src data:",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    )
    return html, "; ".join(rules)


def _hash(html: str, tag: str) -> str:
    """Return the hash that browsers compute of the content of a tag."""
    found = re.search(f"<{tag}>(.*?)</{tag}>", html, re.DOTALL)
    assert found is not None
    return "sha256-" + base64.b64encode(hashlib.sha256(found[1].encode()).digest()).decode()
