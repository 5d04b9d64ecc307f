"""A memory cgroup below that of the sandbox, with cgroup v1 or v2."""

import tempfile
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")


class MemoryCgroup:
    """The kernel kills a process in it when their memory, with tmpfs files and kernel memory, passes the limit."""

    def __init__(self, megabytes: int) -> None:
        self.is_v2 = (ROOT / "cgroup.controllers").exists()
        self.path = Path(tempfile.mkdtemp(prefix="master-", dir=ROOT if self.is_v2 else ROOT / "memory"))
        (self.path / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(str(megabytes << 20))
        if (swap := self.path / ("memory.swap.max" if self.is_v2 else "memory.swappiness")).exists():
            swap.write_text("0")

    def wrapper(self) -> list[str]:
        """The words before a command that is to run in it."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.path / "cgroup.procs")]

    def numbers(self, file: str) -> dict[str, int]:
        return {name: int(value) for name, value in map(str.split, (self.path / file).read_text().splitlines())}

    def megabytes(self) -> int:
        """Anonymous memory and tmpfs files. The page cache is left out, since the kernel reclaims it."""
        stat = self.numbers("memory.stat")
        return (stat["anon" if self.is_v2 else "rss"] + stat["shmem"]) >> 20

    def has_killed(self) -> bool:
        return self.numbers("memory.events" if self.is_v2 else "memory.oom_control")["oom_kill"] > 0

    def processes(self) -> list[int]:
        return list(map(int, (self.path / "cgroup.procs").read_text().split()))
