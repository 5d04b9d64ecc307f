"""Starts `xebec ui` and Chromium."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 120_000
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
DESKTOP = {"width": 1280, "height": 800}
PHONE = {"width": 360, "height": 740}
SECTIONS = ["Overview", "Workloads", "Pods", "Services", "Nodes", "Volumes", "Events", "Control plane"]

expect.set_options(timeout=TIMEOUT_MS)


def kubectl(line):
    return subprocess.check_output([os.environ["KUBECTL"], *line.split()], text=True)


@contextmanager
def ui(*flags):
    """The link of a page that is served meanwhile."""
    with subprocess.Popen([os.environ["XEBEC"], "ui", "--no-browser", *flags], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.terminate()


@contextmanager
def chromium():
    """A tab, in which no script may fail and no dialog may open."""
    program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    assert program, "chromium is missing: run scripts/setup-tests.sh"
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=program, args=FLAGS).new_page(viewport=DESKTOP)
        page.set_default_timeout(TIMEOUT_MS)
        errors = []
        page.on("pageerror", lambda error: errors.append(error))
        page.on("dialog", lambda dialog: (errors.append(dialog), dialog.dismiss()))
        try:
            yield page
        finally:
            assert not errors, errors


def shows(page, *texts):
    for text in texts:
        expect(page.locator("main")).to_contain_text(text)


def open_section(page, title):
    page.keyboard.press("Escape")
    page.keyboard.press(str(SECTIONS.index(title) + 1))
    expect(page.locator("h1")).to_have_text(title)
