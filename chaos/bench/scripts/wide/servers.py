"""Starts and stops a server, which is Xebec or its peer, and runs the commands of its clients."""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from testbed import wait, within

from .measure import Cost, Meter

UPSTREAM = "upstream"
REPOSITORY = Path(__file__).resolve().parents[4]
TIMEOUT_SECONDS = 90
# Xebec fills new segments of its log with zeros until it reuses old ones, which it does after this much data.
WARM_UP_MEGABYTES = 128


def command(*words: str | Path, stdin: bytes = b"", status: int = 0) -> bytes:
    """Returns the command's output, and fails unless it ends with that status."""
    ended = subprocess.run(words, input=stdin, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
    if ended.returncode != status:
        output = (ended.stderr or ended.stdout).decode(errors="replace")
        raise OSError(f"{' '.join(map(str, words))} ended with status {ended.returncode}: {output[-600:]}")
    return ended.stdout


def group_members(group: int) -> list[int]:
    """Returns the processes of a process group that are alive."""
    members = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            state, _, its_group = stat.read_text().rsplit(")", 1)[1].split()[:3]
            if int(its_group) == group and state != "Z":
                members.append(int(stat.parent.name))
    return members


class Server(ABC):
    """Runs the binary `xebec`, or its peer from the PATH."""

    def __init__(self, is_peer: bool, xebec: Path) -> None:
        self.is_peer, self.xebec = is_peer, xebec
        self.folder = Path(tempfile.mkdtemp())
        self.data = self.folder / "data"
        self.process: subprocess.Popen[bytes] | None = None
        self.meter = Meter([])

    @abstractmethod
    def command_line(self) -> list[str | Path]: ...

    @abstractmethod
    def is_ready(self) -> bool: ...

    @abstractmethod
    def warm_up(self, megabytes: int) -> None:
        """Writes that much, and fills the clients' caches."""

    @abstractmethod
    def prepare(self, trial: str) -> None:
        """Keeps what earlier trials have left out of the way of this one."""

    def measured(self, pid: int) -> list[int]:
        """Returns the processes whose costs count."""
        return group_members(pid)

    def start(self) -> Cost:
        """Returns the cost until the server is ready."""
        log, begun = self.folder / "log", time.monotonic()
        with log.open("w") as file:
            process = self.process = subprocess.Popen(self.command_line(), stdout=file, stderr=file, start_new_session=True)
        in_time = within(TIMEOUT_SECONDS, lambda: process.poll() is not None or self.is_ready(), 0.01, [OSError, HTTPException])
        wall = time.monotonic() - begun
        if not in_time or process.poll() is not None:
            raise OSError(f"the server did not start:\n{log.read_text(errors='replace')[-2000:]}")
        self.meter.pids = self.measured(process.pid)
        self.meter.settle()
        return Cost(wall, self.meter.cpu(), self.meter.written())

    def kill(self) -> None:
        if process := self.process:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            wait("the end of the server", lambda: not group_members(process.pid), 0.05, TIMEOUT_SECONDS)
            self.process = None

    def remove(self) -> None:
        self.kill()
        shutil.rmtree(self.folder)
