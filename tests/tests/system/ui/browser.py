"""Starts `xebec ui` and Chromium."""

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Page, expect, sync_playwright

TIMEOUT_MS = 120_000
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 360, "height": 740}
SECTIONS = ["Overview", "Workloads", "Pods", "Services", "Nodes", "Volumes", "Events", "Control plane", "History"]

expect.set_options(timeout=TIMEOUT_MS)


def kubectl(line: str, *more: str, text: str = "") -> str:
    """Runs kubectl with the words of `line` and then `more`, and with `text` as its input."""
    return subprocess.check_output([os.environ["KUBECTL"], *line.split(), *more], input=text, text=True)


@contextmanager
def served(*flags: str) -> Iterator[tuple[str, int]]:
    """The link of a page that is served meanwhile, and the id of the process."""
    with subprocess.Popen([os.environ["XEBEC"], "ui", *flags], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield process.stdout.readline().strip(), process.pid
        finally:
            process.terminate()


@contextmanager
def ui(*flags: str) -> Iterator[str]:
    with served(*flags) as (link, _):
        yield link


@contextmanager
def chromium() -> Iterator[Page]:
    """A tab, in which no script may fail and no dialog may open."""
    # Without it, Playwright starts its own, which scripts/setup-tests.sh installs on Ubuntu.
    program = shutil.which("chromium-headless-shell")
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=program, args=FLAGS).new_page(viewport=DESKTOP)
        page.set_default_timeout(TIMEOUT_MS)
        errors: list[object] = []
        page.on("pageerror", lambda error: errors.append(error))
        page.on("dialog", lambda dialog: errors.append(dialog))
        page.on("dialog", lambda dialog: dialog.dismiss())
        try:
            yield page
        finally:
            assert not errors, errors


@contextmanager
def tenant(namespace: str) -> Iterator[str]:
    """The flag for the kubeconfig of a user who may only view that namespace."""
    kubectl(f"-n {namespace} create serviceaccount viewer")
    kubectl(f"-n {namespace} create rolebinding viewer --clusterrole=view --serviceaccount={namespace}:viewer")
    config = json.loads(kubectl("config view --raw -o json"))
    config["users"][0]["user"] = {"token": kubectl(f"-n {namespace} create token viewer").strip()}
    config["contexts"][0]["context"]["namespace"] = namespace
    with tempfile.NamedTemporaryFile("w") as file:
        print(json.dumps(config), file=file, flush=True)
        yield f"--kubeconfig={file.name}"


def fits(page: Page) -> None:
    too_wide = "all => all.filter(one => one.scrollWidth > one.clientWidth).map(one => one.innerText)"
    found = page.locator("html, .card").evaluate_all(too_wide)
    assert not found, found


def shows(page: Page, *texts: object) -> None:
    for text in texts:
        expect(page.locator("main")).to_contain_text(text)


def open_section(page: Page, title: str) -> None:
    page.keyboard.press("Escape")
    page.keyboard.press(str(SECTIONS.index(title) + 1))
    expect(page.locator("h1")).to_have_text(title)
