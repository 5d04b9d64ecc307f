"""What a scenario works with: its size, the ways to time a step, and checks."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from .measure import Cost
from .servers import Server

Result = TypeVar("Result")
AnyServer = TypeVar("AnyServer", bound=Server)

# A read is repeated for this long.
READ_SECONDS = 0.4


class Unsupported(Exception):
    """The system lacks the feature. This ends the scenario, and is no failure."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"{what}: found {str(found)[:300]}, but expected {str(wanted)[:300]}")


@dataclass
class Trial(Generic[AnyServer]):
    """One run of a scenario at one size. Each way to time a step returns the operation's last result, to be checked off the clock."""

    server: AnyServer
    # No other trial on the server has this name.
    name: str
    size: int
    scale: float
    record: Callable[[str, Cost], None]

    def once(self, step: str, operation: Callable[[], Result]) -> Result:
        return self.each(step, lambda _: operation(), 1)

    def each(self, step: str, operation: Callable[[int], Result], times: int) -> Result:
        """Passes the numbers below `times`. All systems get as many, so they hold the same data afterwards."""
        return self.repeat(step, operation, lambda count, _: count < times)

    def read(self, step: str, operation: Callable[[], Result]) -> Result:
        """Repeats an operation that leaves nothing behind."""
        return self.repeat(step, lambda _: operation(), lambda _, seconds: seconds < READ_SECONDS * self.scale)

    def scaled(self, times: int) -> int:
        return max(2, round(times * self.scale))

    def repeat(self, step: str, operation: Callable[[int], Result], goes_on: Callable[[int, float], bool]) -> Result:
        last: list[Result] = []

        def run() -> int:
            count, begun = 0, time.monotonic()
            while count == 0 or goes_on(count, time.monotonic() - begun):
                last[:] = [operation(count)]
                count += 1
            return count

        self.record(step, self.server.meter.measure(run))
        return last[0]


@dataclass(frozen=True)
class Scenario(Generic[AnyServer]):
    function: Callable[[Trial[AnyServer]], None]
    small: int
    large: int
    # What the sizes count.
    unit: str

    @property
    def name(self) -> str:
        return self.function.__name__

    def sizes(self, scale: float) -> list[int]:
        """A scale below 1 can leave one size only."""
        return sorted({self.small, max(self.small, round(self.large * scale))})
