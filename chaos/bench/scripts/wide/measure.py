"""Measures what an operation costs a server's processes, and how long its client waits."""

import resource
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

# A server is quiet after one such window without work. It is longer than the 100 ms after which etcd writes its database.
WINDOW_SECONDS = 0.12
# A quiet server uses at most this share of a core more than an idle one.
QUIET_CORES = 0.04
SETTLE_SECONDS = 3
# The idle CPU use is the median of this many recent windows, which a periodic task does not distort.
IDLE_WINDOWS = 15


@dataclass(frozen=True)
class Cost:
    """The cost of one operation. Times are in seconds, and `written` is in bytes."""

    wall: float
    cpu: float
    written: float
    client_cpu: float = 0
    # This much has been subtracted from `cpu`.
    idle_cpu: float = 0


def process_cpu_seconds(pid: int) -> float:
    """Reads the clock that clock_getcpuclockid(3) returns. It counts nanoseconds, and includes the threads that have ended."""
    return time.clock_gettime(~pid << 3 | 2)


def written_bytes(pid: int) -> int:
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def children_usage() -> tuple[float, int]:
    """Returns the CPU time and the bytes written of the commands that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime, usage.ru_oublock * 512


def client_cpu_seconds() -> float:
    return time.process_time() + children_usage()[0]


def measure_command(run: Callable[[], object]) -> Cost:
    """Measures a command that does the work itself, without a server."""
    (cpu, written), begun = children_usage(), time.monotonic()
    run()
    wall, (cpu_after, written_after) = time.monotonic() - begun, children_usage()
    return Cost(wall, cpu_after - cpu, written_after - written)


class Meter:
    """Measures a group of processes."""

    def __init__(self, pids: Sequence[int]) -> None:
        self.pids = pids
        self.idle_windows = deque([0.0], IDLE_WINDOWS)

    @property
    def idle_cores(self) -> float:
        return median(self.idle_windows)

    def cpu(self) -> float:
        return sum(map(process_cpu_seconds, self.pids))

    def written(self) -> int:
        return sum(map(written_bytes, self.pids))

    def cores_during(self, seconds: float) -> float:
        before, begun = self.cpu(), time.monotonic()
        time.sleep(seconds)
        return (self.cpu() - before) / (time.monotonic() - begun)

    def calibrate(self) -> None:
        self.settle()
        self.idle_windows.extend(self.cores_during(WINDOW_SECONDS) for _ in range(IDLE_WINDOWS))

    def settle(self) -> float:
        """Waits until the server is quiet, and returns the cores that it then uses."""
        deadline = time.monotonic() + SETTLE_SECONDS
        while (cores := self.cores_during(WINDOW_SECONDS)) > self.idle_cores + QUIET_CORES and time.monotonic() < deadline:
            pass
        return cores

    def measure(self, run: Callable[[], int]) -> Cost:
        """`run` returns its number of operations. What the server does until it is quiet again counts, except in the wall time."""
        self.idle_windows.append(self.settle())
        cpu, written, client, begun = self.cpu(), self.written(), client_cpu_seconds(), time.monotonic()
        count = run()
        wall, client = time.monotonic() - begun, client_cpu_seconds() - client
        self.settle()
        idle = self.idle_cores * (time.monotonic() - begun)
        cpu = max(0, self.cpu() - cpu - idle)
        return Cost(wall / count, cpu / count, (self.written() - written) / count, client / count, idle / count)
