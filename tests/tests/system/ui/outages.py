"""The page and an open log, while masters, the agent and the connection to the command fail."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager

from browser import chromium, kubectl, open_section, served, shows
from playwright.sync_api import Page, expect
from testbed import Testbed, wait

MASTERS = ["master-1", "master-2", "master-3"]
COUNT = "i=0; while true; do i=$((i+1)); echo $i; sleep 0.5; done"
# The manual's 15 s, and some for a busy machine.
NOTICE_MS = 20_000
RECOVERY_SECONDS = 45


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def last_line(page: Page) -> int:
    """Fails unless the log has every line once."""
    lines = page.locator(".log pre").evaluate("pre => pre.firstChild.data ?? ''").split()
    assert lines == [str(number + 1) for number in range(len(lines))], lines
    return len(lines)


def goes_on(page: Page, after: str) -> None:
    wanted = last_line(page) + 4
    wait(f"the log goes on after {after}", lambda: last_line(page) > wanted, seconds=RECOVERY_SECONDS)
    expect(page.locator("footer .badge")).to_have_text("Live · read-only")


def is_old(page: Page, cause: str) -> None:
    expect(page.locator("footer .badge")).to_contain_text("As of", timeout=NOTICE_MS)
    expect(page.get_by_role("alert")).to_contain_text(re.compile(f"{cause}.* as of \\d"), timeout=NOTICE_MS)


def master_in_use(page: Page) -> str:
    """The address of master-N ends with 1N."""
    return f"master-{page.locator('footer small').inner_text().split(':')[0][-1]}"


def stands_still_while_it_is_read(page: Page) -> None:
    log = page.locator(".log")
    log.evaluate("log => log.scrollBy(0, -50)")
    shows(page, "Log, paused")
    before = last_line(page)
    wait("more lines", lambda: int(kubectl("logs counter --tail=1")) > before + 4)
    assert last_line(page) == before
    log.evaluate("log => log.scrollBy(0, 50)")


def joins_streams(page: Page) -> None:
    """The clock steps back, a stream begins within a line, and the log is rotated. A digit stands for a timestamp."""
    streams = ["5 a\n6 long\n7 c\n", "7 c\n2 d\n8 e\n", "1 ng\n8 e\n", "9 f\n9 last words"]
    streams = [re.sub(r"\d", r"2027-01-01T00:00:0\g<0>Z", stream) for stream in streams]
    page.route("**/logs?*", lambda route: route.fulfill(body=streams.pop(0) if len(streams) > 1 else streams[0]))
    page.reload()
    expect(page.locator(".log")).to_have_text("a long c d e [Lines may be missing here.] f last words")


testbed = Testbed()
testbed.up(os.environ["XEBEC"], "--masters=3", "--agents=1", f"--images={os.environ['IMAGES']}")
os.environ["KUBECONFIG"] = str(testbed.kubeconfig())
kubectl("wait --for=create serviceaccount/default")
kubectl("run counter --image=xebec-example:1 --command -- sh -c", COUNT)
with chromium() as page, served() as (link, command):
    page.goto(link)
    shows(page, "Overview")
    open_section(page, "Pods")
    page.get_by_role("link", name="counter").click()
    goes_on(page, "its start")

    testbed.stop("master-1", kill=True)
    goes_on(page, "a killed master")
    testbed.up(os.environ["XEBEC"])
    with frozen(testbed.pid(master_in_use(page))):
        goes_on(page, "a hung master")

    testbed.stop("agent-1")
    shows(page, "Reconnecting")
    testbed.start("agent-1")
    goes_on(page, "a restarted agent")

    stands_still_while_it_is_read(page)
    with frozen(command):
        is_old(page, "“xebec ui” does not respond")
    goes_on(page, "a silent connection")

    others = [master for master in MASTERS if master != master_in_use(page)]
    for master in others:
        testbed.stop(master, kill=True)
    is_old(page, "no quorum")
    open_section(page, "Overview")
    shows(page, "voter, down")
    testbed.start(others[0])
    page.go_back()
    goes_on(page, "a lost quorum")
    joins_streams(page)
