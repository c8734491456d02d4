"""The README's chart."""

import unittest
from xml.etree import ElementTree

from benchmarks import chart
from benchmarks.__main__ import select


def draw(ours, theirs, caption=""):
    results = {}
    for row in chart.ROWS:
        rounds = {"new": ours, row.peer: theirs}
        results[row.suite, row.case] = {name: [{row.metric: it} for it in values] for name, values in rounds.items()}
    return ElementTree.fromstring(chart.draw(results, "new", caption))


class Chart(unittest.TestCase):
    def test_the_selection_measures_every_row_beside_its_peer(self):
        cases = {(it.partition(":")[0], case.name): case for it in chart.selection() for case in select(it)}
        for row in chart.ROWS:
            self.assertIn(row.peer, cases[row.suite, row.case].workload.peers)

    def test_bars_are_proportional_to_the_medians_whoever_wins(self):
        svg = draw([10, 70, 20], [40, 40, 40])
        for kind, width in (("remora", 100), ("peer", 200)):
            widths = [int(bar.get("width")) for bar in svg.findall(f"{{*}}rect[@class='{kind}']")]
            self.assertEqual(widths, [width] * len(chart.ROWS))
        line = svg.find("{*}line")
        self.assertEqual([int(line.get(end)) - chart.BARS_LEFT for end in ("x1", "x2")], [50, 350])

    def test_a_caption_stays_text(self):
        self.assertEqual(draw([1], [1], "<a> & b").findall("{*}text")[-1].text, "<a> & b")
