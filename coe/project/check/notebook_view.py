"""The HTML that a notebook shows for the result of `check`."""

from __future__ import annotations

import base64
from html import escape

from coe.placement.plan_plot import plan_plot
from coe.types import Plan


def check_html(text: str, plan: Plan) -> str:
    """Return the result's text with its table of tiers, and the plot of its plan."""
    # Inside an image, the plot's styles cannot affect the notebook. The classes keep MathJax away from dollar signs.
    plot = base64.b64encode(plan_plot(plan).encode()).decode()
    return (
        f'<pre class="tex2jax_ignore mathjax_ignore" style="white-space: pre-wrap">{escape(text)}</pre>'
        f'<img alt="Placement and node cost" style="max-width: 100%" src="data:image/svg+xml;base64,{plot}">'
    )
