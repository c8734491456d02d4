"""Formats results as Markdown. Pure."""

import statistics
from collections.abc import Iterator, Mapping, Sequence

from benchmarks.figures import Figures, Metric, ratios, summarize
from benchmarks.rounds import Comparison, Lineup

# For each contender, the figures of each round.
Results = Mapping[str, Sequence[Figures]]


def format_tables(cases: Sequence[tuple[str, Lineup, Results]]) -> str:
    """Returns one table for each lineup, with a row for each case and metric."""
    tables: dict[Lineup, list[str]] = {}
    for case, lineup, results in cases:
        lines = tables.setdefault(lineup, format_header(lineup))
        lines.extend(format_rows(case, lineup, results))
    return "\n\n".join("\n".join(lines) for lines in tables.values())


def format_header(lineup: Lineup) -> list[str]:
    cells = ["case", "measurement", *(contender.name for contender in lineup.contenders)]
    for contender, baselines in lineup.comparisons:
        cells.append(f"{contender} / {baselines[0] if len(baselines) == 1 else 'best peer'}")
    return [format_row(cells), "|---" * len(cells) + "|"]


def format_rows(case: str, lineup: Lineup, results: Results) -> Iterator[str]:
    metrics = dict.fromkeys(metric for rounds in results.values() for metric in rounds[0])
    for number, metric in enumerate(metrics):
        values = {name: [each[metric] for each in rounds] for name, rounds in results.items() if metric in rounds[0]}
        cells = ["" if number else f"`{case}`", metric.name]
        cells += [summarize(values.get(contender.name, []), metric.decimals) for contender in lineup.contenders]
        cells += [format_ratio(comparison, metric, values) for comparison in lineup.comparisons]
        yield format_row(cells)


def format_ratio(comparison: Comparison, metric: Metric, values: Mapping[str, Sequence[float]]) -> str:
    medians = {name: statistics.median(values[name]) for name in comparison.baselines if name in values}
    if not medians or comparison.contender not in values:
        return ""
    best = (max if metric.higher_is_better else min)(medians, key=medians.__getitem__)
    text = summarize(ratios(values[comparison.contender], values[best]), 2, "x")
    return f"{text} of {best}" if text and len(comparison.baselines) > 1 else text


def format_row(cells: Sequence[str]) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)
