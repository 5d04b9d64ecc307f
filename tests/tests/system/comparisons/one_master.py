"""The cluster of a comparison: one master with a node, at the sandbox's own address."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from testbed import ADDRESS, Api, Testbed, wait

# The arguments of every comparison: the binary, and the archive of the example's images.
XEBEC, IMAGES = sys.argv[1:]
TIMEOUT_SECONDS = 180
NO_DISK_EVICTION = "--eviction-hard=memory.available<100Mi"


@contextmanager
def logs_on_error() -> Iterator[Testbed]:
    """A testbed whose logs are printed if the comparison cannot be completed."""
    testbed = Testbed()
    try:
        yield testbed
    except Exception:
        testbed.print_logs()
        raise


def start_master(testbed: Testbed, *flags: str) -> Api:
    """Returns when pods can be created."""
    server_flags = [f"--server-flag={flag}" for flag in (NO_DISK_EVICTION, *flags)]
    testbed.up(XEBEC, f"--address={ADDRESS}", "--masters-run-pods", f"--images={IMAGES}", *server_flags)
    api, account = Api(testbed.kubeconfig()), "/api/v1/namespaces/default/serviceaccounts/default"
    wait("the default service account", lambda: api.request("GET", account).status == 200, seconds=TIMEOUT_SECONDS)
    return api
