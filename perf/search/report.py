"""Collects the samples of a run, and writes them as CSV, Markdown and an SVG plot."""

import csv
import math
import os
import platform
import re
import sys
from html import escape
from itertools import pairwise
from pathlib import Path
from statistics import median

from process import output

# Pairs of recall and queries per second, by ascending search width.
Curve = list[tuple[float, float]]

PERF = Path(__file__).resolve().parent.parent
COLOURS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")
PLOT_RECALL_MIN = 0.85


class Report:
    def __init__(self) -> None:
        # Section, figure, server: one value per round.
        self.sections: dict[str, dict[str, dict[str, list[float]]]] = {}
        self.curves: dict[str, Curve] = {}

    def add(self, section: str, figure: str, server: str, value: float) -> None:
        figures = self.sections.setdefault(section, {})
        figures.setdefault(figure, {}).setdefault(server, []).append(value)

    def median(self, section: str, figure: str, server: str) -> float:
        return median(self.sections[section][figure][server])

    def write(self, directory: Path, introduction: str, stem: str = "search") -> Path:
        directory.mkdir(parents=True, exist_ok=True)
        with (directory / f"{stem}.csv").open("w", newline="") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow(("section", "figure", "server", "round", "value"))
            for section, figures in self.sections.items():
                for figure, servers in figures.items():
                    for server, values in servers.items():
                        for number, value in enumerate(values, 1):
                            writer.writerow((section, figure, server, number, f"{value:.6g}"))
        parts = [introduction]
        if self.curves:
            (directory / f"{stem}.svg").write_text(plot(self.curves))
            parts.append(f"![Queries per CPU second against recall]({stem}.svg)")
        parts += [f"## {name}\n\n{table(figures)}" for name, figures in self.sections.items()]
        page = directory / f"{stem}.md"
        page.write_text("\n\n".join(parts) + "\n")
        return page


def machine() -> str:
    """Returns a sentence that names the CPUs, the kernel and the revision of this checkout."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    cpus = f"{os.cpu_count()} CPUs ({model[1] if model else platform.machine()})"
    revision = output("git", "-C", str(PERF), "describe", "--always", "--dirty", "--exclude=*")
    return f"{cpus}, kernel {platform.release()}; revision {revision or 'unknown'}."


def progress(message: str) -> None:
    print(message, file=sys.stderr)


def rate_at(curve: Curve, recall: float) -> float | None:
    """Interpolates the logarithm of the rate. Returns None if the curve ends below `recall`."""
    if curve[0][0] >= recall:
        return curve[0][1]
    for (low, low_rate), (high, high_rate) in pairwise(curve):
        if low < recall <= high:
            return low_rate * math.pow(high_rate / low_rate, (recall - low) / (high - low))
    return None


def table(figures: dict[str, dict[str, list[float]]]) -> str:
    servers = list(dict.fromkeys(server for row in figures.values() for server in row))
    rows = [["", *servers], ["---"] + ["---:"] * len(servers)]
    for figure, row in figures.items():
        rows.append([figure.replace("|", "\\|"), *(cell(row.get(name, [])) for name in servers)])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def cell(values: list[float]) -> str:
    if not values:
        return ""
    digits = 0 if abs(median(values)) >= 100 else 2 if abs(median(values)) > 1 else 4
    low, middle, high = (f"{pick(values):.{digits}f}" for pick in (min, median, max))
    return middle if low == high else f"{middle} ({low}–{high})"


def plot(curves: dict[str, Curve]) -> str:
    """Draws the rate on a logarithmic axis against the recall."""
    curves = {name: [p for p in curve if p[0] >= PLOT_RECALL_MIN] for name, curve in curves.items()}
    rates = [rate for curve in curves.values() for _, rate in curve] or [1.0]
    low, high = min(rates) / 1.2, max(rates) * 1.2

    def x(recall: float) -> float:
        return round(80 + 600 * (recall - PLOT_RECALL_MIN) / (1 - PLOT_RECALL_MIN), 1)

    def y(rate: float) -> float:
        return round(380 - 360 * math.log(rate / low) / math.log(high / low), 1)

    def text(at_x: float, at_y: float, anchor: str, content: str, colour: str = "black") -> str:
        style = f'text-anchor="{anchor}" fill="{colour}"'
        return f'<text x="{at_x}" y="{at_y}" {style}>{escape(content)}</text>'

    shapes = ['<rect width="720" height="430" fill="white"/>']
    for recall in (PLOT_RECALL_MIN, 0.9, 0.95, 0.99, 1):
        shapes.append(f'<path d="M{x(recall)} 20V380" stroke="#ddd"/>')
        shapes.append(text(x(recall), 398, "middle", f"{recall:g}"))
    for rate in (digit * 10**power for power in range(7) for digit in (1, 2, 5)):
        if low <= rate <= high:
            shapes.append(f'<path d="M80 {y(rate)}H680" stroke="#ddd"/>')
            shapes.append(text(74, y(rate) + 4, "end", f"{rate:,}"))
    shapes.append(text(380, 420, "middle", "recall"))
    shapes.append(
        f'<g transform="rotate(-90)">{text(-200, 18, "middle", "queries per CPU second")}</g>'
    )
    for number, (name, curve) in enumerate(curves.items()):
        colour = COLOURS[number % len(COLOURS)]
        points = " ".join(f"{x(recall)},{y(rate)}" for recall, rate in curve)
        shapes.append(f'<polyline points="{points}" fill="none" stroke="{colour}"/>')
        shapes += [f'<circle cx="{x(a)}" cy="{y(b)}" r="3" fill="{colour}"/>' for a, b in curve]
        shapes.append(text(92, 368 - 18 * (len(curves) - 1 - number), "start", name, colour))
    head = 'xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 430"'
    body = "\n".join(shapes)
    return f'<svg {head} font-family="sans-serif" font-size="13">\n{body}\n</svg>\n'
