"""Draws the headlines as pairs of bars, in SVG. Each pair has a scale of its own."""

from html import escape

from tables import Headline, quantity

WIDTH = 720
MARGIN = 16
BARS_LEFT = 110
BAR_WIDTH_MAX = 500
BAR_HEIGHT = 14
LINE_HEIGHT = 19
PAIR_HEIGHT = 70
OURS, THEIRS = "#1f6feb", "#9aa4af"


def draw(headlines: list[Headline]) -> str:
    height = 2 * MARGIN + PAIR_HEIGHT * len(headlines)
    pairs = [pair(line, MARGIN + PAIR_HEIGHT * place + BAR_HEIGHT) for place, line in enumerate(headlines)]

    # An opaque background keeps the text readable on a dark page.
    return f"""<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"
 font-family="system-ui, sans-serif" font-size="13" fill="#1f2328">
<rect width="100%" height="100%" rx="6" fill="#fff"/>
{"".join(pairs)}</svg>
"""


def pair(line: Headline, baseline: int) -> str:
    direction = "more is better" if line.unit == "/s" else "less is better"
    title = f'<tspan font-weight="600">{escape(line.title)}</tspan> ({direction})'
    parts = [f'<text x="{MARGIN}" y="{baseline}">{title}</text>']

    for name, value, colour in [("Kontiki", line.ours, OURS), (line.peer, line.theirs, THEIRS)]:
        baseline += LINE_HEIGHT
        width = round(BAR_WIDTH_MAX * value / max(line.ours, line.theirs))
        top = baseline - BAR_HEIGHT + 2
        parts += [
            f'<text x="{MARGIN}" y="{baseline}">{name}</text>',
            f'<rect x="{BARS_LEFT}" y="{top}" width="{width}" height="{BAR_HEIGHT}" fill="{colour}"/>',
            f'<text x="{BARS_LEFT + width + 6}" y="{baseline}">{quantity(value, line.unit)}</text>',
        ]

    return "".join(f"{part}\n" for part in parts)
