#!/usr/bin/env python3
"""Draws how bitacora compares with etcd, from the JSON of `benches/peers/run --grpc`.

usage: benches/peers/chart.py results.json >docs/images/performance.svg
"""

import json
import sys
from math import log2
from pathlib import Path

# The measure, its number of clients, and its label.
ROWS = [
    ("puts_per_s", 1, "puts/s, 1 client"),
    ("puts_per_s", 64, "puts/s, 64 clients"),
    ("spread_puts_per_s", 64, "puts/s, 64 clients on all nodes"),
    ("gets_per_s", 64, "gets/s, 64 clients"),
    ("gets_per_s", 256, "gets/s, 256 clients"),
    ("follower_gets_per_s", 64, "gets/s at a follower"),
    ("follower_large_gets_per_s", 64, "gets/s at a follower, 16 KiB"),
    ("put_p99_ms", 64, "p99 of a put, 64 clients"),
    ("put_written_bytes", 256, "bytes written for a put"),
    ("watch_p50_ms", 1000, "a put to 1,000 watchers"),
    ("keys_memory_mib", None, "memory of a node"),
    ("restart_s", None, "time to restart"),
]
WIDTH, TOP, ROW_HEIGHT, AXIS_X, PIXELS_PER_DOUBLING = 720, 50, 26, 400, 120


def text(x, y, anchor, content):
    return f'<text x="{x:.0f}" y="{y}" text-anchor="{anchor}">{content}</text>'


def bar(y, label, advantage):
    length = log2(advantage) * PIXELS_PER_DOUBLING
    colour, anchor, gap = ("#2b7bba", "start", 6) if length >= 0 else ("#c8591b", "end", -6)
    yield text(12, y + 14, "start", label)
    left = AXIS_X + min(length, 0)
    yield f'<rect x="{left:.0f}" y="{y}" width="{abs(length):.0f}" height="18" fill="{colour}"/>'
    yield text(AXIS_X + length + gap, y + 14, anchor, f"{max(advantage, 1 / advantage):.2f}×")


def draw(results):
    of_etcd = [one for one in results if one["system"] == "etcd"]
    ratios = {(one["measure"], one["clients"]): one["ratio"] for one in of_etcd}
    height = TOP + len(ROWS) * ROW_HEIGHT + 10
    yield (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
        'font-family="sans-serif" font-size="14">'
    )
    yield '<rect width="100%" height="100%" fill="white"/>'
    yield text(AXIS_X - 10, 28, "end", "← etcd is better")
    yield text(AXIS_X + 10, 28, "start", "bitacora is better → (logarithmic)")
    for number, (measure, clients, label) in enumerate(ROWS):
        ratio = ratios[measure, clients]["median"]
        advantage = ratio if measure.endswith("_per_s") else 1 / ratio
        yield from bar(TOP + number * ROW_HEIGHT, label, advantage)
    yield f'<path d="M{AXIS_X} 14V{height - 10}" stroke="black"/>'
    yield "</svg>"


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    print("\n".join(draw(json.loads(Path(sys.argv[1]).read_text())["results"])))
