"""A memory cgroup below that of the sandbox, with cgroup v1 or v2."""

import uuid
from pathlib import Path

ROOT = Path("/sys/fs/cgroup")
CAPPED = Path(__file__).resolve().parents[2] / "scripts/capped.sh"


class MemoryCgroup:
    """The kernel kills a process in it when their memory, with tmpfs files and kernel memory, passes the limit."""

    def __init__(self, megabytes: int) -> None:
        self.is_v2 = (ROOT / "cgroup.controllers").exists()
        self.path = (ROOT if self.is_v2 else ROOT / "memory") / f"master-{uuid.uuid4()}"
        self.limit_bytes = megabytes << 20

    def wrapper(self) -> list[str]:
        """The words before a command that is to run in it. The first such command creates it."""
        return ["sh", "-c", f'"$0" --memory {self.path.name} {self.limit_bytes} $$ && exec "$@"', str(CAPPED)]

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
