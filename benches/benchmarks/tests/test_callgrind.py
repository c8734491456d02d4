"""Reading Valgrind's output, and the cost that follows from it."""

import unittest

from harness.wait import Failure

from benchmarks.callgrind import Counts, Period, cost_of_work, parse_counts

TRACE = """\
SYSCALL[7,2](228) sys_clock_gettime( 1, 0x10 )[sync] --> Success(0x0)
SYSCALL[7,2](232) sys_epoll_wait ( 3, 0x20, 56, 9 ) --> [async] ...
SYSCALL[7,3](3) sys_close ( 9 )[sync] --> Success(0x0)
SYSCALL[7,2](232) ... [async] --> Success(0x1)
"""


class Parsing(unittest.TestCase):
    def test_a_blocking_call_counts_once_and_a_clock_read_separately(self):
        status = "events: Ir\nevents-1: 1000\nevents-1-0: 70\nevents-2: 200\n"
        self.assertEqual(parse_counts(status, TRACE), Counts(1200, 2, 1))

    def test_a_status_without_counts_fails_the_run(self):
        with self.assertRaises(Failure):
            parse_counts("instrumentation: off\n", TRACE)


def periods(instructions):
    return [Period(1, Counts(each, 0, 0)) for each in instructions]


class Cost(unittest.TestCase):
    def test_frequent_and_rare_timers_do_not_count(self):
        def period(seconds, work, handshakes):
            return Period(seconds, Counts(work + 10 * seconds + 5000 * handshakes, seconds + work / 100, 0))

        idle = [period(1, 0, handshakes) for handshakes in (0, 1, 1, 0)]
        busy = [period(seconds, 700, handshakes) for seconds, handshakes in [(2, 1), (3, 0), (9, 2), (1, 0)]]
        self.assertEqual(cost_of_work(busy, idle), Counts(700, 7, 0))

    def test_a_few_unusually_cheap_periods_do_not_decide(self):
        busy = periods([650] * 3 + [710] * 37)
        idle = periods([4] * 3 + [10] * 37)
        self.assertEqual(cost_of_work(busy, idle).instructions, 700)

    def test_rare_timers_may_fall_into_most_periods(self):
        for quiet_busy, quiet_idle in [(4, 40), (40, 4)]:
            with self.subTest(quiet_busy=quiet_busy, quiet_idle=quiet_idle):
                busy = periods([5710] * (40 - quiet_busy) + [710] * quiet_busy)
                idle = periods([5010] * (40 - quiet_idle) + [10] * quiet_idle)
                self.assertEqual(cost_of_work(busy, idle).instructions, 700)
