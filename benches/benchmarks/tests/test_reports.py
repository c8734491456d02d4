"""Statistics, the order of runs, the selection of cases, and tables."""

import unittest

from harness.wait import Failure

from benchmarks.figures import CPU, RATE, percentile, ratios, summarize
from benchmarks.rounds import against_itself, against_peers, interleave
from benchmarks.tables import format_tables
from benchmarks.workloads import Workload, select_cases

ONE = {"Remora": "/new"}
TWO = {"old": "/old", "new": "/new"}


class Statistics(unittest.TestCase):
    def test_a_summary_is_the_median_and_the_range(self):
        self.assertEqual(summarize([3000, 1000, 90000, 2000, 4000], 0), "3,000 (1,000 to 90,000)")
        self.assertEqual(summarize([1, 2], 2, "x"), "1.50x (1.00 to 2.00)")
        self.assertEqual(summarize([7, 7], 1), "7.0")

    def test_a_percentile_is_the_nearest_rank(self):
        values = range(100, 0, -1)
        self.assertEqual([percentile(values, part) for part in (0, 0.5, 0.99, 1)], [1, 50, 99, 100])

    def test_ratios_pair_the_same_round(self):
        self.assertEqual(ratios([10, 40], [10, 5]), [1, 8])

    def test_one_round_without_a_ratio_leaves_none(self):
        self.assertEqual(ratios([1, 1], [1, 0]), [])
        self.assertEqual(ratios([1, -1], [1, 1]), [])


class Rounds(unittest.TestCase):
    def test_contenders_run_back_to_back_and_alternate(self):
        lineups = {"put": against_peers(["etcd"], TWO), "sync": against_peers([], ONE)}
        order = [f"{number} {case} {contender.name}" for number, case, contender in interleave(lineups, 3)]
        self.assertEqual(order[:4], ["1 put etcd", "1 put old", "1 put new", "1 sync Remora"])
        self.assertEqual(order[4:8], ["2 put new", "2 put old", "2 put etcd", "2 sync Remora"])
        self.assertEqual(order[8:], ["3 put etcd", "3 put old", "3 put new", "3 sync Remora"])

    def test_each_binary_is_compared_with_the_peers_and_with_the_first(self):
        lineup = against_peers(["etcd"], TWO)
        self.assertEqual([contender.binary for contender in lineup.contenders[1:]], ["/old", "/new"])
        self.assertEqual(lineup.comparisons, (("old", ("etcd",)), ("new", ("etcd",)), ("new", ("old",))))

    def test_scaling_compares_each_binary_with_itself(self):
        lineup = against_itself(10, TWO)
        self.assertEqual([contender.scale for contender in lineup.contenders], [1, 10, 1, 10])
        self.assertEqual(lineup.comparisons, (("old at 10x", ("old at 1x",)), ("new at 10x", ("new at 1x",))))


class Cases(unittest.TestCase):
    def select(self, *names):
        suite = {
            "grpc-put": Workload(dict, sizes=(1, 256)),
            "edges": Workload(dict, sizes=(0, 50), default=False),
            "http2": Workload(dict),
        }
        return [(case.name, case.size) for case in select_cases(suite, names)]

    def test_no_name_selects_the_defaults(self):
        self.assertEqual(self.select(), [("grpc-put-1", 1), ("grpc-put-256", 256), ("http2", 0)])

    def test_a_name_selects_a_workload_or_one_size(self):
        self.assertEqual(self.select("edges", "edges-0"), [("edges-0", 0), ("edges-50", 50)])
        self.assertEqual(self.select("grpc-put-7"), [("grpc-put-7", 7)])

    def test_other_names_fail(self):
        for name in ("grpc", "grpc-put-0", "grpc-put-x", "http2-5", ""):
            with self.subTest(name), self.assertRaises(Failure):
                self.select(name)


class Tables(unittest.TestCase):
    def test_the_ratio_is_the_median_of_rounds_and_not_of_medians(self):
        results = {"etcd": [{RATE: n} for n in (10, 20, 40)], "Remora": [{RATE: n} for n in (30, 20, 120)]}
        self.assertEqual(
            format_tables([("put-1", against_peers(["etcd"], ONE), results)]).splitlines(),
            [
                "| case | measurement | etcd | Remora | Remora / etcd |",
                "|---|---|---|---|---|",
                "| `put-1` | requests/s | 20 (10 to 40) | 30 (20 to 120) | 3.00x (1.00 to 3.00) |",
            ],
        )

    def test_the_best_peer_depends_on_the_metric(self):
        results = {"a": [{RATE: 4, CPU: 8}], "b": [{RATE: 2, CPU: 2}], "Remora": [{RATE: 8, CPU: 1}]}
        self.assertEqual(
            format_tables([("get", against_peers(["a", "b"], ONE), results)]).splitlines()[2:],
            [
                "| `get` | requests/s | 4 | 2 | 8 | 2.00x of a |",
                "| | CPU time per request, us | 8.0 | 2.0 | 1.0 | 0.50x of b |",
            ],
        )

    def test_a_figure_that_a_peer_lacks_leaves_empty_cells(self):
        results = {"disk": [{RATE: 1}], "Remora": [{RATE: 1, CPU: 5}]}
        table = format_tables([("key", against_peers(["disk"], ONE), results)])
        self.assertEqual(table.splitlines()[-1], "| | CPU time per request, us | | 5.0 | |")

    def test_cases_with_the_same_contenders_share_a_table(self):
        alone = (against_peers([], ONE), {"Remora": [{RATE: 1}]})
        beside = (against_peers(["etcd"], ONE), {"etcd": [{RATE: 1}], "Remora": [{RATE: 1}]})
        tables = format_tables([("a", *alone), ("b", *beside), ("c", *alone)]).split("\n\n")
        self.assertEqual([len(table.splitlines()) for table in tables], [4, 3])
