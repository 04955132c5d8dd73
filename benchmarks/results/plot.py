"""Draws the plots of RESULTS.md, in SVG."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from statistics import median

Rates = dict[str, dict[str, float]]
"""Requests per second, by load and server. Sadik is the first server of each load."""

PANEL_WIDTH, NAME_WIDTH, BAR_WIDTH_MAX, ROW_HEIGHT, MARGIN = 410, 95, 230, 19, 16
SADIK_COLOUR, OTHER_COLOUR = "#0072b2", "#b4bac2"


def label(x: float, y: float, words: str, *, bold: bool = False) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-weight="{700 if bold else 400}">{escape(words)}</text>'


def bars(x: int, y: int, rates: dict[str, float], rate_max: float) -> Iterator[str]:
    """One row for each server, with its name, its bar and its rate."""
    for row, (server, rate) in enumerate(rates.items()):
        line, width = y + row * ROW_HEIGHT, BAR_WIDTH_MAX * rate / rate_max
        colour = OTHER_COLOUR if row else SADIK_COLOUR
        yield label(x, line, server)
        yield f'<rect x="{x + NAME_WIDTH}" y="{line - 12}" width="{width:.1f}" height="15" fill="{colour}"/>'
        yield label(x + NAME_WIDTH + width + 6, line, f"{rate:,.0f}")


def draw(panels: dict[str, Rates]) -> str:
    """A column for each panel, and a row for each load. The bars of one load share their scale."""
    y = MARGIN + 12
    shapes = [label(MARGIN, y, "Requests per second. Each row of charts has its own scale.")]
    for load, servers in next(iter(panels.values())).items():
        y += 2 * ROW_HEIGHT
        rate_max = max(max(rates[load].values()) for rates in panels.values())
        for column, (title, rates) in enumerate(panels.items()):
            x = MARGIN + column * PANEL_WIDTH
            shapes.append(label(x, y, f"{load}, {title}", bold=True))
            shapes += bars(x, y + ROW_HEIGHT, rates[load], rate_max)
        y += len(servers) * ROW_HEIGHT
    return page(MARGIN + len(panels) * PANEL_WIDTH, y + MARGIN, shapes)


def draw_latencies(
    panels: Mapping[str, Sequence[tuple[float, float, bool]]], fault_s: tuple[float, float], late_s: float
) -> str:
    """A panel for each store, with the median of each tenth of a second, and a dot for each late request.

    Args:
        panels: For each request, the time at which it was due, its latency, and whether it has failed.
    """
    top, bottom, width = 62, 262, PANEL_WIDTH - 70

    def y_of(took_s: float) -> float:
        return bottom - (bottom - top) * min(max(math.log10(took_s * 1e4) / 5, 0), 1)

    legend = "One node is paused (grey). Line: median latency. Dots: late requests, red if they have failed."
    shapes = [label(MARGIN, MARGIN + 8, legend)]
    for column, (name, requests) in enumerate(panels.items()):
        left, scale = MARGIN + 50 + column * PANEL_WIDTH, width / requests[-1][0]
        failed = sum(has_failed for _, _, has_failed in requests)
        shapes.append(
            label(left, top - 10, f"{name}: {failed} of {len(requests):,} requests fail", bold=True)
        )
        first, last = (left + one * scale for one in fault_s)
        shapes.append(f'<path d="M{first:.0f} {top}H{last:.0f}V{bottom}H{first:.0f}z" fill="#eef0f2"/>')
        for took_s, words in ((0.001, "1 ms"), (0.01, "10 ms"), (0.1, "100 ms"), (1, "1 s"), (10, "10 s")):
            shapes.append(label(left - 50, y_of(took_s) + 4, words))
            shapes.append(f'<path d="M{left} {y_of(took_s):.0f}h{width}" stroke="{OTHER_COLOUR}"/>')
        shapes += [label(left + s * scale, bottom + 16, f"{s} s") for s in range(0, int(requests[-1][0]), 2)]
        tenths: dict[int, list[float]] = {}
        for due_s, took_s, has_failed in requests:
            tenths.setdefault(int(due_s * 10), []).append(took_s)
            if has_failed or took_s > late_s:
                place = f'cx="{left + due_s * scale:.0f}" cy="{y_of(took_s):.0f}"'
                shapes.append(f'<circle {place} r="2" fill="{"#d55e00" if has_failed else "#1f2328"}"/>')
        points = (f"{left + at / 10 * scale:.0f},{y_of(median(some)):.0f}" for at, some in tenths.items())
        shapes.append(f'<polyline points="{" ".join(points)}" fill="none" stroke="{SADIK_COLOUR}"/>')
    return page(MARGIN + max(2, len(panels)) * PANEL_WIDTH, bottom + 2 * MARGIN, list(dict.fromkeys(shapes)))


def draw_goodput(curves: Mapping[str, Mapping[float, float]]) -> str:
    """A line for each server: its answers in time by its offered load, both in units of its capacity."""
    quarters = math.ceil(4 * max(1, *(share for shares in curves.values() for share in shares.values())))
    left, bottom, width, height = MARGIN + 44, 250, 90, 200 * 4 / quarters
    shapes = [
        label(
            MARGIN, MARGIN + 8, "Requests answered in time, against the offered load. 100% is the capacity."
        )
    ]
    for share in (quarter / 4 for quarter in range(quarters + 1)):
        shapes.append(label(MARGIN, bottom - share * height + 4, f"{share:.0%}"))
        shapes.append(f'<path d="M{left} {bottom - share * height:.0f}h{5 * width}" stroke="#eef0f2"/>')
    shapes += [label(left + factor * width - 16, bottom + 18, f"{factor:.0%}") for factor in range(1, 6)]
    ends = []
    for row, (name, shares) in enumerate(curves.items()):
        places = [
            (left + factor * width, bottom - share * height) for factor, share in {0: 0, **shares}.items()
        ]
        points, colour = (
            " ".join(f"{x:.0f},{y:.0f}" for x, y in places),
            OTHER_COLOUR if row else SADIK_COLOUR,
        )
        shapes.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="3"/>')
        ends.append((places[-1][1], name))
    y = 0.0
    for end_y, name in sorted(ends):
        y = max(end_y, y + ROW_HEIGHT)
        shapes.append(label(left + 5 * width + 8, y, name, bold=True))
    return page(left + 5 * width + NAME_WIDTH + MARGIN, bottom + 2 * MARGIN, shapes)


def page(width: int, height: int, shapes: Sequence[str]) -> str:
    start = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13" fill="#1f2328">'
    )
    return "\n".join([start, '<rect width="100%" height="100%" fill="white"/>', *shapes, "</svg>\n"])
