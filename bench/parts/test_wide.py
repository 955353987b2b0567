"""Tests of how `wide` judges growth."""

# mypy: allow-untyped-defs

import unittest

from wide_usage import Usage, outgrown

SMALL = Usage(ms=100, round_trips=3, client_ms=0, daemon_ms=50, client_mb=20, daemon_mb=0)


class Growth(unittest.TestCase):
    def test_linear_growth_and_noise_are_not_flagged(self):
        self.assertEqual(outgrown(SMALL, SMALL._replace(ms=1000, client_ms=30, daemon_mb=9)), [])

    def test_faster_growth_is_flagged(self):
        large = SMALL._replace(ms=2000, daemon_mb=100)
        self.assertEqual(outgrown(SMALL, large), ["ms", "daemon_mb"])
