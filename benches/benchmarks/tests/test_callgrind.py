"""Reading Valgrind's output."""

import unittest

from harness.wait import Failure

from benchmarks.callgrind import Counts, parse_counts

TRACE = """\
SYSCALL[7,2](228) sys_clock_gettime( 1, 0x10 )[sync] --> Success(0x0)
SYSCALL[7,2](232) sys_epoll_wait ( 3, 0x20, 56, 9 ) --> [async] ...
SYSCALL[7,3](3) sys_close ( 9 )[sync] --> Success(0x0)
SYSCALL[7,2](232) ... [async] --> Success(0x1)
"""


class Parsing(unittest.TestCase):
    def test_a_blocking_call_counts_once_and_a_clock_read_separately(self):
        self.assertEqual(parse_counts("events: Ir\n0 1200\n\ntotals: 1200\n", TRACE), Counts(1200, 2, 1))

    def test_a_truncated_profile_fails_the_run(self):
        with self.assertRaises(Failure):
            parse_counts("events: Ir\n0 1200\n", TRACE)
