"""The color palette of all plots, and a canvas for standalone SVG documents.

Colors are CSS variables, so a plot follows the reader's light or dark theme. The same data give the same bytes.
"""

from __future__ import annotations

from html import escape
from typing import Literal

PALETTE: dict[str, tuple[str, str]] = {
    "ink": ("#1c2330", "#e8ebf2"),
    "soft": ("#5d6779", "#9aa5b8"),
    "line": ("#dde2ea", "#333c4d"),
    "idle": ("#dfe3ea", "#3a4354"),
    "router": ("#9aa4b5", "#6b778d"),
    "tier1": ("#2f6fde", "#6ea3ff"),
    "tier2": ("#e08a1e", "#f3ad4e"),
    "tier3": ("#8a4fcf", "#b48af0"),
    "tier4": ("#c2417c", "#ee82b0"),
    "single": ("#4a5568", "#aab4c6"),
    "good": ("#17845b", "#4cc793"),
    "bad": ("#c9352b", "#ff7b70"),
    "paper": ("#ffffff", "#171c26"),
}
"""The color of each CSS variable in the light theme and in the dark theme."""

TIERS = ("tier1", "tier2", "tier3", "tier4")
WIDTH_PX = 720
MARGIN_PX = 16
FONT_PX = 12
CHARACTER_EM = 0.62
"""A generous average width of a character, because the reader's font is not known."""

Anchor = Literal["start", "middle", "end"]


def palette_css(root: str = ":root") -> str:
    """Return the palette as CSS custom properties of the elements that `root` selects."""
    light = "".join(f"--{name}:{color};" for name, (color, _) in PALETTE.items())
    dark = "".join(f"--{name}:{color};" for name, (_, color) in PALETTE.items())
    return f"{root}{{color-scheme:light dark;{light}}}@media (prefers-color-scheme:dark){{{root}{{{dark}}}}}"


def tier_color(tier: int) -> str:
    """Return the palette's name for the color of a tier, counted from 0."""
    return TIERS[tier % len(TIERS)]


def text_width_px(text: str, font_px: float = FONT_PX) -> float:
    """Estimate the width of a line of text."""
    return len(text) * font_px * CHARACTER_EM


def max_characters(width_px: float, font_px: float = FONT_PX) -> int:
    """Estimate how many characters fit into a width."""
    return int(width_px / (font_px * CHARACTER_EM))


def shortened(text: str, width_px: float, font_px: float = FONT_PX) -> str:
    """Return the text, cut off with an ellipsis if it does not fit into the width."""
    limit = max_characters(width_px, font_px)
    if len(text) <= limit:
        return text
    return text[: limit - 1] + "…" if limit > 1 else ""


def paint(attribute: str, color: str) -> str:
    """Return a fill or stroke that follows the theme, with the light color for viewers without CSS variables."""
    light, _ = PALETTE[color]
    return f'{attribute}="{light}" class="{attribute}-{color}"'


def theme_style() -> str:
    """Return the style element that makes the colors of `paint` follow the theme."""
    rules = "".join(f".fill-{name}{{fill:var(--{name})}}.stroke-{name}{{stroke:var(--{name})}}" for name in PALETTE)
    return f"<style>{palette_css('svg')}@supports (fill:var(--ink)){{{rules}}}</style>"


class Canvas:
    """An SVG document of fixed width. Coordinates are pixels from the top left, and colors are names in `PALETTE`."""

    def __init__(self) -> None:
        self._elements: list[str] = []

    def add_text(
        self,
        x: float,
        y: float,
        text: str,
        color: str = "ink",
        *,
        font_px: float = FONT_PX,
        anchor: Anchor = "start",
        bold: bool = False,
    ) -> None:
        """Add a line of text that is vertically centered at `y`."""
        baseline = y + 0.35 * font_px
        weight = ' font-weight="bold"' if bold else ""
        self._elements.append(
            f'<text x="{x:.1f}" y="{baseline:.1f}" font-size="{font_px:g}" text-anchor="{anchor}"{weight} '
            f"{paint('fill', color)}>{escape(text)}</text>"
        )

    def add_box(self, x: float, y: float, width: float, height: float, color: str, tooltip: str = "") -> None:
        """Add a rectangle whose top left corner is at `x` and `y`."""
        title = f"<title>{escape(tooltip)}</title>" if tooltip else ""
        self._elements.append(
            f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" rx="2" '
            f"{paint('fill', color)}>{title}</rect>"
        )

    def add_line(
        self, points: list[tuple[float, float]], color: str, *, width: float = 1.0, dashed: bool = False
    ) -> None:
        """Add straight lines through the points."""
        coordinates = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
        dashes = ' stroke-dasharray="7 4"' if dashed else ""
        self._elements.append(
            f'<polyline points="{coordinates}" fill="none" stroke-width="{width:g}"{dashes} {paint("stroke", color)}/>'
        )

    def add_marker(self, x: float, y: float, outline: str, color: str) -> None:
        """Add a shape at a point. `outline` is SVG path data around the origin."""
        self._elements.append(f'<path transform="translate({x:.1f} {y:.1f})" d="{outline}" {paint("fill", color)}/>')

    def document(self, height_px: float, description: str) -> str:
        """Return the self-contained document. Screen readers announce `description`."""
        lines = [
            f'<svg xmlns="http://www.w3.org/2000/svg" class="plot" role="img" aria-label="{escape(description)}" '
            f'width="{WIDTH_PX}" height="{height_px:.0f}" viewBox="0 0 {WIDTH_PX} {height_px:.0f}" '
            'font-family="system-ui, sans-serif">',
            theme_style(),
            f'<rect width="100%" height="100%" {paint("fill", "paper")}/>',
            *self._elements,
            "</svg>",
        ]
        return "\n".join(lines) + "\n"
