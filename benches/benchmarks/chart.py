"""Draws the README's comparison with the peers as SVG. Pure."""

import statistics
from collections.abc import Mapping, Sequence
from html import escape
from typing import NamedTuple

from benchmarks.figures import CPU, RATE, RESIDENT, Metric
from benchmarks.suites.failover import OUTAGE
from benchmarks.suites.sidecar import ADDED_LATENCY
from benchmarks.tables import Results


class Row(NamedTuple):
    title: str
    suite: str
    case: str
    metric: Metric
    unit: str
    peer: str


# The rows do not depend on who wins.
ROWS = [
    Row("CPU time per proxied HTTP/1 call", "proxy", "http-64", CPU, " µs", "haproxy"),
    Row("CPU time per proxied gRPC call", "proxy", "grpc", CPU, " µs", "haproxy"),
    Row("Latency that the proxy adds", "sidecar", "latency", ADDED_LATENCY, " µs", "haproxy"),
    Row("Service lookups over HTTP", "lookup", "health-64", RATE, "/s", "consul"),
    Row("Puts over gRPC, three servers", "kv", "grpc-put-256", RATE, "/s", "etcd"),
    Row("Linearizable gets over gRPC", "kv", "grpc-get-64", RATE, "/s", "etcd"),
    Row("No writes after the leader is killed", "failover", "kill-3", OUTAGE, " ms", "etcd"),
    Row("Resident memory of an idle server", "memory", "idle", RESIDENT, " MB", "etcd"),
]
PEER_NAMES = {"haproxy": "HAProxy", "consul": "Consul", "etcd": "etcd"}

# In pixels.
WIDTH = 800
MARGIN = 16
BARS_LEFT = 350
MAX_BAR = 350
BAR_HEIGHT = 16
ROW_HEIGHT = 54
CAPTION_HEIGHT = 20

STYLE = """\
text { font: 13px sans-serif; fill: #1f2328 } .title { font-weight: bold } .note { fill: #59636e }
.page { fill: #fff } .remora { fill: #0969da } .peer { fill: #afb8c1 } line { stroke: #1f2328 }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note { fill: #9198a1 }
  .page { fill: #0d1117 } .remora { fill: #4493f8 } .peer { fill: #656c76 } line { stroke: #f0f6fc }
}"""


def selection() -> list[str]:
    """Returns the arguments of scripts/bench that measure all rows."""
    suites = dict.fromkeys(row.suite for row in ROWS)
    return [f"{suite}:{','.join(row.case for row in ROWS if row.suite == suite)}" for suite in suites]


def draw(results: Mapping[tuple[str, str], Results], binary: str, caption: str) -> str:
    """`results` has an entry for the suite and case of each row. `binary` names the contender that is Remora."""
    height = 2 * MARGIN + len(ROWS) * ROW_HEIGHT + CAPTION_HEIGHT
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" role="img">',
        f"<style>\n{STYLE}\n</style>",
        f'<rect class="page" width="{WIDTH}" height="{height}" rx="6"/>',
    ]
    for number, row in enumerate(ROWS):
        rounds = results[row.suite, row.case]
        ours, theirs = ([figures[row.metric] for figures in rounds[name]] for name in (binary, row.peer))
        lines += draw_row(row, ours, theirs, MARGIN + number * ROW_HEIGHT)
    lines += [draw_text(caption, MARGIN, height - MARGIN - BAR_HEIGHT, "note"), "</svg>", ""]
    return "\n".join(lines)


def draw_row(row: Row, ours: Sequence[float], theirs: Sequence[float], top: int) -> list[str]:
    """Each row has its own scale, which begins at zero."""
    scale = MAX_BAR / max(*ours, *theirs)
    direction = "higher is better" if row.metric.higher_is_better else "lower is better"
    second = top + BAR_HEIGHT + 3
    lines = [draw_text(row.title, MARGIN, top, "title"), draw_text(direction, MARGIN, second, "note")]
    for name, kind, values, y in (("Remora", "remora", ours, top), (PEER_NAMES[row.peer], "peer", theirs, second)):
        median = statistics.median(values)
        low, middle, high = (BARS_LEFT + round(max(0, it) * scale) for it in (min(values), median, max(values)))
        center = y + BAR_HEIGHT // 2
        lines += [
            draw_text(name, BARS_LEFT - 8, y, anchor="end"),
            f'<rect class="{kind}" x="{BARS_LEFT}" y="{y}" width="{middle - BARS_LEFT}" height="{BAR_HEIGHT}"/>',
            f'<line x1="{low}" x2="{high}" y1="{center}" y2="{center}"/>',
            draw_text(f"{median:,.{row.metric.decimals}f}{row.unit}", high + 8, y),
        ]
    return lines


def draw_text(text: str, x: int, top: int, kind: str = "label", anchor: str = "start") -> str:
    return f'<text class="{kind}" x="{x}" y="{top + BAR_HEIGHT - 3}" text-anchor="{anchor}">{escape(text)}</text>'
