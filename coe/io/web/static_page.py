"""Pages that are sent as one file, and the rules that let a browser run nothing but their own script.

The live pages of service and gateway begin their style and script with the same `shared.css` and `shared.js`.
"""

from __future__ import annotations

import base64
import hashlib
import re
from importlib.resources import files


def page(package: str) -> tuple[str, str]:
    """A package's live page and its content security policy: its script and style by their hashes, requests to its own host."""
    html = (files(package) / "static" / "live.html").read_text(encoding="utf-8")
    for name in ("shared.css", "shared.js"):
        shared = (files(__package__) / "static" / name).read_text(encoding="utf-8")
        html = html.replace(f"/* {name} */\n", shared)
    script, style = (_hash(html, tag) for tag in ("script", "style"))
    rules = (
        "default-src 'none'",
        f"script-src '{script}'",
        f"style-src '{style}'",
        "connect-src 'self'",
        "img-src data:",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    )
    return html, "; ".join(rules)


def _hash(html: str, tag: str) -> str:
    """The hash that browsers compute of the content of a tag."""
    found = re.search(f"<{tag}>(.*?)</{tag}>", html, re.DOTALL)
    assert found is not None
    return "sha256-" + base64.b64encode(hashlib.sha256(found[1].encode()).digest()).decode()
