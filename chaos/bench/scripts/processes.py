"""Reads the CPU time and the memory of processes, and enters their network namespaces."""

import ctypes
import os
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

CLONE_NEWNET = 0x40000000
Result = TypeVar("Result")


def cpu_seconds(pid: int) -> float:
    """Returns the CPU time of the process and of its children that have ended, such as nft."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def memory(pid: int, field: str) -> float:
    """Returns a field of the process's status, such as VmRSS, in MiB."""
    return int(re.findall(field + r":\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def in_network(namespace: str, job: Callable[[], Result]) -> Result:
    """Runs the job in the network namespace with this path. The sockets and processes that it creates stay there."""

    def enter_and_run() -> Result:
        with open(namespace) as file:
            if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), f"cannot enter the network namespace {namespace}")
        return job()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter_and_run).result()
