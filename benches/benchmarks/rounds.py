"""Who is compared with whom, and in which order they run. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeVar

T = TypeVar("T")
REMORA = "remora"


class Contender(NamedTuple):
    name: str
    # REMORA, or the name of a peer.
    program: str
    # Remora's binary. A peer's run may need it too, such as for the origin behind a proxy.
    binary: str
    # The factor for the amount of data.
    scale: int = 1


class Comparison(NamedTuple):
    """A column of ratios: one contender to the best of some others."""

    contender: str
    baselines: tuple[str, ...]


class Lineup(NamedTuple):
    contenders: tuple[Contender, ...]
    comparisons: tuple[Comparison, ...]


def against_peers(peers: Sequence[str], binaries: Mapping[str, str]) -> Lineup:
    """Compares each binary with the peers, and each later binary with the first."""
    first, *later = binaries
    contenders = [Contender(peer, peer, binaries[first]) for peer in peers]
    contenders += [Contender(name, REMORA, binary) for name, binary in binaries.items()]
    comparisons = [Comparison(name, tuple(peers)) for name in binaries if peers]
    comparisons += [Comparison(name, (first,)) for name in later]
    return Lineup(tuple(contenders), tuple(comparisons))


def against_itself(scale: int, binaries: Mapping[str, str]) -> Lineup:
    """Compares each binary with itself at `scale` times the data."""
    contenders = [
        Contender(f"{name} at {factor}x", REMORA, binary, factor)
        for name, binary in binaries.items()
        for factor in (1, scale)
    ]
    comparisons = [Comparison(f"{name} at {scale}x", (f"{name} at 1x",)) for name in binaries]
    return Lineup(tuple(contenders), tuple(comparisons))


def interleave(lineups: Mapping[T, Lineup], rounds: int) -> Iterator[tuple[int, T, Contender]]:
    """Yields round, case and contender. The contenders of a case run back to back, reversed in even rounds."""
    for number in range(1, rounds + 1):
        for case, lineup in lineups.items():
            for contender in lineup.contenders if number % 2 else reversed(lineup.contenders):
                yield number, case, contender
