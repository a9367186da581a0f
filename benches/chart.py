#!/usr/bin/env python3
"""Prints the chart of the failovers as SVG, from the tables of the parts `sentinel` and `sharding`.

Usage: benches/chart.py FILE...    their result files, or benches/README.md
"""

import re
import sys
from dataclasses import dataclass
from pathlib import Path

WIDTH = 760
BARS_LEFT = 170
# The longest bar leaves room for its label.
BARS_WIDTH = 480
BAR_HEIGHT = 16
# The chart has its own background: the theme of the page around it may differ from the theme of the browser.
STYLE = """
text { font: 13px system-ui, "DejaVu Sans", sans-serif; fill: #1f2328 }
.page { fill: #fff } .title { font-weight: bold } .hive { fill: #0969da } .other { fill: #afb8c1 }
.loss { fill: #cf222e }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .page { fill: #0d1117 } .hive { fill: #58a6ff } .other { fill: #6e7681 } .loss { fill: #ff7b72 }
}
"""
SENTINEL_FAULTS = {
    "Redis dies": "Redis killed",
    "Redis restarts empty": "Redis killed, back empty at once",
    "pod dies": "node killed",
    "machine dies": "silent partition of the master",
}

Row = dict[str, str]


@dataclass
class Bar:
    millis: float
    loss: str


# For each fault the bars of redis-hive and of the other system.
Panel = dict[str, list[Bar]]


def read_rows(text: str) -> list[Row]:
    """The rows of all Markdown tables, with their cells by heading."""
    rows: list[Row] = []
    for table in re.findall(r"(?:^\|.*\n)+", text, re.MULTILINE):
        headings, _, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        rows.extend(dict(zip(headings, line)) for line in lines)
    return rows


def find_row(rows: list[Row], cells: Row) -> Row:
    for row in rows:
        if cells.items() <= row.items():
            return row
    sys.exit(f"benches/chart.py: no table has a row with {cells}")


def first_number(cell: str) -> float:
    return float(cell.split()[0].replace(",", ""))


def sentinel_bar(rows: list[Row], fault: str, system: str) -> Bar:
    row = find_row(rows, {"fault": fault, "system": system})
    loss = "loses all data" if first_number(row["data set wiped"]) else ""
    return Bar(first_number(row["write outage, ms"]), loss)


def cluster_bar(rows: list[Row], fault: str, system: str) -> Bar:
    row = find_row(rows, {"the master's": fault})
    loss = "loses keys" if first_number(row[f"{system}: keys lost"]) else ""
    return Bar(first_number(row[f"{system}, ms"]), loss)


def draw(panels: list[tuple[str, str, Panel]]) -> str:
    """Each panel has a title and the name of the other system. All share one linear scale."""
    longest = max(bar.millis for _, _, panel in panels for bars in panel.values() for bar in bars)
    heading = "Seconds without a write after the master fails (medians)"
    shapes = [f'<text class="title" x="16" y="26">{heading}</text>']
    y = 36
    for title, other, panel in panels:
        y += 26
        shapes.append(f'<text class="title" x="16" y="{y}">{title}</text>')
        for x, kind, name in [(WIDTH - 240, "hive", "redis-hive"), (WIDTH - 130, "other", other)]:
            shapes.append(f'<rect class="{kind}" x="{x}" y="{y - 11}" width="12" height="12"/>')
            shapes.append(f'<text x="{x + 18}" y="{y}">{name}</text>')
        y += 12
        for fault, bars in panel.items():
            shapes.append(f'<text x="16" y="{y + BAR_HEIGHT + 5}">{fault}</text>')
            for kind, bar in zip(["hive", "other"], bars):
                width = max(1, round(bar.millis / longest * BARS_WIDTH))
                seconds = f"{bar.millis / 1000:.{2 if bar.millis < 1000 else 1}f} s"
                loss = f', <tspan class="loss">{bar.loss}</tspan>' if bar.loss else ""
                shapes.append(f'<rect class="{kind}" x="{BARS_LEFT}" y="{y}" width="{width}" height="{BAR_HEIGHT}"/>')
                shapes.append(f'<text x="{BARS_LEFT + width + 6}" y="{y + 13}">{seconds}{loss}</text>')
                y += BAR_HEIGHT + 1
            y += 8
    height = y + 6
    size = f'width="{WIDTH}" height="{height}"'
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{heading}</title>",
        f"<style>{STYLE}</style>",
        f'<rect class="page" {size} rx="6"/>',
        *shapes,
        "</svg>",
    ])  # fmt: skip


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    rows = [row for file in sys.argv[1:] for row in read_rows(Path(file).read_text("utf-8"))]
    hive = {
        label: [sentinel_bar(rows, fault, system) for system in ("redis-hive", "Sentinel")]
        for label, fault in SENTINEL_FAULTS.items()
    }
    cluster = {
        fault: [cluster_bar(rows, fault, system) for system in ("redis-hive", "plain Cluster")]
        for fault in SENTINEL_FAULTS
    }
    print(draw([
        ("One master, failure timeout 1 s", "Sentinel", hive),
        ("Redis Cluster, node timeout 5 s", "plain Cluster", cluster),
    ]))  # fmt: skip


if __name__ == "__main__":
    main()
