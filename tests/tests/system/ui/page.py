"""The page, on the cluster of workloads.yaml."""

import re
from http.client import HTTPConnection
from urllib.parse import urlsplit

from browser import DESKTOP, PHONE, chromium, expect, fits, kubectl, open_section, shows, tenant, ui

SCRIPT = "<script>alert(1)</script>"
CONTENT = {
    "Overview": ["leader", "node-1", "Insufficient memory"],
    "Workloads": ["exited with code 3", '"missing" not found', "Available"],
    "Pods": ["Running", "Pending"],
    "Services": ["it has no external address", "its Service back does not exist", "Active"],
    "Nodes": ["node-1", re.compile(r"\d%")],
    "Volumes": ["unused", "5 MiB"],
    "Events": [],
    "Control plane": ["leader", "Saved", "apiserver", "Valid"],
}


def search(page, section, text):
    open_section(page, section)
    page.keyboard.press("/")
    page.keyboard.insert_text(text)
    expect(page.locator("tbody tr")).to_have_count(1)


def shows_everything_by_keyboard(page):
    for title, texts in CONTENT.items():
        open_section(page, title)
        shows(page, *texts)
        assert "hunter2" not in page.content()
        fits(page)
    search(page, "Events", "onerror")
    shows(page, SCRIPT, "<img src=x", "<b>Bold</b>")
    assert page.locator("main :is(script, img, b)").count() == 0
    search(page, "Pods", "talker")
    expect(page.get_by_role("cell", name="default")).to_be_visible()
    for key in ["Tab"] * (2 + page.locator("th button:visible").count()) + ["Enter"]:
        page.keyboard.press(key)
    shows(page, "xebec-example:1", "main: memory 64Mi", re.compile(r"cpu \d+m, memory"))
    expect(page.locator(".log")).to_contain_text(SCRIPT)
    fits(page)


def sorts_all_problems(page):
    page.get_by_role("link", name=re.compile(r"View all \d")).click()
    for first in ["alone", "unmounted"]:
        page.get_by_role("button", name=re.compile(r"^Name\b")).click()
        expect(page.locator("tbody a").first).to_have_text(first)


def is_live(page):
    kubectl("exec deployment/talker -- cp /var/www/index.html /proc/1/fd/1")
    shows(page, "Hello from xebec-example")
    open_section(page, "Workloads")
    focused = page.get_by_role("link", name="talker")
    focused.focus()
    kubectl("create cronjob late --image=absent --schedule=@yearly")
    expect(page.get_by_role("link", name="late")).to_be_visible()
    expect(focused).to_be_focused()
    kubectl("delete cronjob late")
    expect(page.get_by_role("link", name="late")).to_have_count(0)
    expect(focused).to_be_focused()


def rejects_strangers(page, link):
    url, session = urlsplit(link), page.evaluate("localStorage.session")
    own, used = ({"Authorization": f"Bearer {token}"} for token in [session, link.split("=")[1]])
    logs = "/logs?namespace=default&container=main&previous=false&pod="
    for method, path, headers, status in [
        ("GET", "/rows", own, 200),
        ("GET", "/rows", {}, 401),
        ("GET", logs + "a", {}, 401),
        ("GET", "/rows", used, 401),
        ("POST", "/session", used, 401),
        ("GET", "/rows", {**own, "Origin": "http://127.0.0.1:1"}, 403),
        ("GET", "/rows", {**own, "Origin": "null"}, 403),
        ("GET", "/rows", {**own, "Sec-Fetch-Site": "same-site"}, 403),
        ("GET", "/", {"Host": f"other.example:{url.port}"}, 403),
        ("GET", logs + "../secrets", own, 400),
        ("GET", "/usage?namespace=default&pod=a", {}, 401),
        ("GET", "/usage?namespace=default&pod=../a", own, 400),
        ("GET", "/changes", {}, 401),
        ("GET", "/changes?namespace=../a", own, 400),
        ("GET", "/api/v1/secrets", own, 404),
        ("DELETE", "/rows", own, 405),
    ]:
        connection = HTTPConnection(url.netloc)
        connection.request(method, path, headers=headers)
        assert connection.getresponse().status == status, (method, path, headers)
        connection.close()
    # To the browser this is another origin, which has no session.
    page.goto(link.replace("127.0.0.1", "localhost"))
    shows(page, "This link is not valid")


def shows_a_tenant_only_their_own(page):
    kubectl("create namespace tenant")
    kubectl("-n tenant create deployment theirs --image=absent --replicas=0")
    with tenant("tenant") as kubeconfig, ui(kubeconfig) as link:
        page.goto(link)
        shows(page, "Only the namespace tenant", "You may not see Nodes", "You may not see Masters")
        open_section(page, "Workloads")
        expect(page.locator("tbody a")).to_have_text(["theirs"])
    shows(page, "does not respond", "theirs")


with chromium() as page:
    with ui() as link:
        hosts, backgrounds = set(), set()
        page.on("request", lambda request: hosts.add(urlsplit(request.url).netloc))
        page.goto(link)
        shows(page, "Overview")
        assert "token" not in page.url
        page.reload()
        sorts_all_problems(page)
        for size, scheme in [(DESKTOP, "light"), (PHONE, "dark")]:
            page.set_viewport_size(size)
            page.emulate_media(color_scheme=scheme)
            shows_everything_by_keyboard(page)
            backgrounds.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
        assert len(backgrounds) == 2 and hosts == {urlsplit(link).netloc}, (backgrounds, hosts)
        is_live(page)
        rejects_strangers(page, link)
    shows_a_tenant_only_their_own(page)
