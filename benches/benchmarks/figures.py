"""What a run measures, and the statistics over runs. Pure."""

import math
import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple


class Metric(NamedTuple):
    name: str
    decimals: int = 0
    higher_is_better: bool = False


Figures = dict[Metric, float]

RATE = Metric("requests/s", higher_is_better=True)
P50 = Metric("p50, ms", 2)
P99 = Metric("p99, ms", 2)
CPU = Metric("CPU time per request, us", 1)
RESIDENT = Metric("resident, MB", 1)
ANONYMOUS = Metric("anonymous, MB", 1)


def percentile(values: Iterable[float], part: float) -> float:
    """Returns a percentile by nearest rank. The values need not be sorted."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(part * len(ordered)) - 1)]


def ratios(numerators: Sequence[float], denominators: Sequence[float]) -> list[float]:
    """Divides round by round, so that a slow minute affects both sides. Empty if a ratio has no meaning."""
    if min(denominators) <= 0 or min(numerators) < 0:
        return []
    return [a / b for a, b in zip(numerators, denominators, strict=True)]


def summarize(values: Sequence[float], decimals: int, unit: str = "") -> str:
    """Formats the median and, if the values differ, the range."""
    if not values:
        return ""
    median = f"{statistics.median(values):,.{decimals}f}{unit}"
    if min(values) == max(values):
        return median
    return f"{median} ({min(values):,.{decimals}f} to {max(values):,.{decimals}f})"
