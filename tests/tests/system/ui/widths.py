"""The page with names of 63 characters, in windows of several widths."""

import json

from browser import chromium, fits, kubectl, open_section, shows, ui
from playwright.sync_api import Page, expect

WIDTHS = [390, 800, 1060, 1280]
MIN_NAME_PX = 200
NAMESPACE, NODE, POD, WORKLOAD, CLAIM = (f"{start}-{'production-eu-west-' * 4}"[:62] + "1" for start in ["ns", "node", "pod", "web", "data"])
CAUSE = f'secret "{CLAIM}" not found'
WAITING = {"name": "main", "image": "app", "imageID": "", "ready": False, "restartCount": 0}
WAITING["state"] = {"waiting": {"reason": "CreateContainerConfigError", "message": CAUSE}}
SPEC = {"nodeName": NODE, "containers": [{"name": name, "image": "app"} for name in ["main", POD]]}


def create() -> None:
    kubectl(f"create namespace {NAMESPACE}")
    kubectl(f"-n {NAMESPACE} wait --for=create serviceaccount/default")
    node = {"kind": "Node", "metadata": {"name": NODE}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    claim = {"accessModes": ["ReadWriteOnce"], "storageClassName": CLAIM, "resources": {"requests": {"storage": "1Gi"}}}
    for item in [node, {"kind": "PersistentVolumeClaim", "metadata": {"name": CLAIM}, "spec": claim}]:
        kubectl(f"-n {NAMESPACE} create -f -", text=json.dumps({"apiVersion": "v1", **item}))
    kubectl(f"-n {NAMESPACE} run {POD} --image=app --overrides", json.dumps({"spec": SPEC}))
    status = {"podIP": "10.42.0.77", "containerStatuses": [WAITING]}
    kubectl(f"-n {NAMESPACE} patch pod {POD} --subresource=status --patch", json.dumps({"status": status}))
    kubectl(f"-n {NAMESPACE} create deployment {WORKLOAD} --image=app")
    kubectl(f"-n {NAMESPACE} expose deployment {WORKLOAD} --port=80")


def is_readable(page: Page, name: str) -> None:
    shows(page, name)
    fits(page)
    # One call, because the page may draw further rows between two.
    measure = "all => all.map(one => [one.innerText, one.closest('td, li > div').offsetWidth])"
    widths = page.locator("td:first-child .name, .items .name").evaluate_all(measure)
    assert all(width >= MIN_NAME_PX for name, width in widths if len(name) > 60), (page.url, widths)
    clipped = "all => all.filter(one => one.scrollHeight > one.clientHeight).map(one => one.innerText)"
    assert not page.locator(".why").evaluate_all(clipped), page.url


create()
with chromium() as page, ui() as link:
    page.goto(link)
    shows(page, "Overview")
    for width in WIDTHS:
        page.set_viewport_size({"width": width, "height": 800})
        sections = {"Overview": CLAIM, "Workloads": WORKLOAD, "Services": WORKLOAD, "Nodes": NODE, "Volumes": CLAIM}
        for title, name in {**sections, "Events": WORKLOAD, "History": POD, "Pods": POD}.items():
            open_section(page, title)
            is_readable(page, name)
        # The way back keeps the filter, which also finds a pod by its address.
        page.get_by_label("Filter").fill("10.42.0.77")
        expect(page.locator("tbody tr")).to_have_count(1)
        page.get_by_role("link", name=POD).click()
        is_readable(page, "Previous run")
        page.go_back()
        expect(page.get_by_label("Filter")).to_have_value("10.42.0.77")
