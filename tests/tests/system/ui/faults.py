"""Failures that are easily missed, logs that are cut, and what the page says when it has nothing to show."""

import base64
import json
import os
import socket
import subprocess
from typing import Any

from browser import chromium, kubectl, open_section, shows, tenant, ui
from playwright.sync_api import Page, expect

CUT = "Earlier lines are left out"
WAIT = "exec sleep 9999"
SECRETS = {"text": b"hunter2", "binary": b"hunter2\0"}
CAUSES = [
    "DB_PASS has a NUL byte",
    "Readiness probe failed: [`kubectl events` has its output]",
    'serviceaccount "absent" not found',
    "keeps restarting: it exited with code 7",
    "has not finished, although later runs have been due",
]


def create(kind: str, name: str, api: str = "v1", **fields: Any) -> None:
    kubectl("create -f -", text=json.dumps({"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}))


def container(script: str, name: str = "main", **fields: Any) -> dict[str, Any]:
    return {"name": name, "image": "xebec-example:1", "command": ["sh", "-c", script], **fields}


def spec(main: dict[str, Any], **fields: Any) -> dict[str, Any]:
    """In the host's network: Chromium aborts its requests whenever a network device appears."""
    return {"hostNetwork": True, "containers": [main], **fields}


def create_all() -> None:
    kubectl("wait --for=create serviceaccount/default")
    for name, value in SECRETS.items():
        create("Secret", name, data={"DB_PASS": base64.b64encode(value).decode()})
    probe = {"exec": {"command": ["sh", "-c", "echo cannot log in with $DB_PASS; exit 1"]}}
    crash = f"echo >>/runs/all; [ $(wc -l </runs/all) -gt 3 ] || exit 7; {WAIT}"
    runs = {"name": "runs"}
    pods = {
        "binary": spec(container(WAIT, envFrom=[{"secretRef": {"name": "binary"}}])),
        "probed": spec(container(WAIT, envFrom=[{"secretRef": {"name": "text"}}], readinessProbe=probe)),
        "crashing": spec(container(crash, volumeMounts=[{**runs, "mountPath": "/runs"}]), volumes=[runs]),
        "mistyped": spec(container("", command=["/usr/bin/serverr"])),
        "initializing": spec(container(WAIT), initContainers=[container(f"echo migrating; {WAIT}", "first")]),
        "many-lines": spec(container(f"i=0; while [ $i -lt 705 ]; do i=$((i+1)); echo line $i; done; {WAIT}")),
        "long-lines": spec(container(f"i=0; while [ $i -lt 101 ]; do i=$((i+1)); printf 'line %0900d\\n' $i; done; {WAIT}")),
        "quiet": spec(container(WAIT)),
    }
    for name, pod in pods.items():
        create("Pod", name, spec=pod)
    labels = {"app": "absent"}
    template = {"metadata": {"labels": labels}, "spec": spec(container(WAIT), serviceAccountName="absent")}
    create("ReplicationController", "old-style", spec={"replicas": 2, "template": template})
    create("ReplicaSet", "bare", "apps/v1", spec={"selector": {"matchLabels": labels}, "template": template})
    kubectl("create deployment idle --image=absent --replicas=0")
    job = {"spec": {"template": {"spec": spec(container(WAIT), restartPolicy="Never")}}}
    create("CronJob", "hanging", "batch/v1", spec={"schedule": "@every 2s", "concurrencyPolicy": "Forbid", "jobTemplate": job})
    create("Service", "wide", spec={"type": "LoadBalancer", "loadBalancerClass": "example.com/other", "ports": [{"port": 80}]})
    status = {"loadBalancer": {"ingress": [{"ip": f"192.0.2.{number + 1}"} for number in range(25)]}}
    kubectl("patch service wide --subresource=status --type=merge --patch", json.dumps({"status": status}))
    kubectl("wait --timeout=180s --for=jsonpath={.status.containerStatuses[0].restartCount}=3 pod/crashing")
    kubectl("wait --timeout=180s --for=condition=Ready pod/crashing")


def lists_every_failure_and_no_secret(page: Page) -> None:
    page.evaluate("location.hash = '/attention'")
    shows(page, *CAUSES, "old-style", "bare", "start /usr/bin/serverr")
    assert "hunter2" not in page.content()
    open_section(page, "Events")
    page.get_by_label("Filter").fill("probed")
    shows(page, CAUSES[1])
    assert "hunter2" not in page.content() and "hunter2" in kubectl("events --for pod/probed")
    open_section(page, "Workloads")
    expect(page.get_by_role("cell", name="ReplicaSet", exact=True)).to_have_count(1)
    for command in [["status"], ["report", "-"]]:
        printed = subprocess.run([os.environ["XEBEC"], *command], stdout=subprocess.PIPE, text=True, check=False).stdout
        assert "hunter2" not in printed and all(cause in printed for cause in CAUSES), printed


def open_log(page: Page, pod: str, text: str) -> str:
    page.evaluate("pod => location.hash = `/Pod/default/${pod}`", pod)
    expect(page.locator("h1")).to_have_text(pod)
    expect(page.locator(".log")).to_contain_text(text)
    return str(page.locator(".log").inner_text())


def explains_its_logs(page: Page) -> None:
    for pod, last, start in [("many-lines", "line 705", "line 206\n"), ("long-lines", "000101", "line 000")]:
        assert open_log(page, pod, last).startswith(start), pod
        shows(page, CUT)
    open_log(page, "initializing", "migrating")
    expect(page.locator("main")).not_to_contain_text(CUT)
    open_log(page, "quiet", "Nothing has been logged yet.")
    page.get_by_role("button", name="Previous run").click()
    expect(page.locator(".log")).to_have_text("This container has no previous run.")


def keeps_a_filter_with_its_section(page: Page) -> None:
    open_section(page, "Pods")
    page.get_by_label("Filter").fill("unheard-of")
    page.get_by_role("combobox").select_option("default")
    page.reload()
    shows(page, "Nothing matches the filter.")
    expect(page.get_by_role("combobox")).to_have_value("default")
    open_section(page, "Services")
    expect(page.get_by_role("combobox")).to_have_value("")


def stays_compact(page: Page) -> None:
    shows(page, "and 22 more")
    page.get_by_role("link", name="wide").click()
    shows(page, "192.0.2.25")
    page.evaluate("document.documentElement.style.fontSize = '28px'")
    sizes = page.locator("nav a").evaluate_all("all => all.map(one => [one.offsetHeight, one.scrollWidth > one.clientWidth])")
    assert all(size == [sizes[0][0], False] for size in sizes), sizes


def is_not_live_beside_an_error(page: Page) -> None:
    """A watch has broken a moment after the last confirmation, and the API has no members, as under `xebec run`."""
    notice = {"kind": "Notice", "namespace": "", "name": "Master", "level": "idle", "status": "Not served", "why": "NotFound"}
    lines = [[["Notice//Master", notice]], {"ageSeconds": 0, "why": "the connection has broken off"}]
    body = "".join(json.dumps(line) + "\n" for line in lines)
    # Unlike a route's response, this stream stays open.
    stream = f"new ReadableStream({{start: out => out.enqueue(new TextEncoder().encode({json.dumps(body)}))}})"
    page.add_init_script(f"window.fetch = async () => new Response({stream})")
    page.reload()
    open_section(page, "Control plane")
    shows(page, "This cluster reports no Masters.")
    assert page.locator("footer .badge").inner_text().startswith("As of")


def counts_nothing_that_is_hidden(page: Page) -> None:
    with tenant("default") as kubeconfig, ui(kubeconfig) as link:
        page.goto(link)
        shows(page, "Only the namespace default")
        open_section(page, "Nodes")
        shows(page, "You may not see Nodes")
        assert "0 nodes" not in page.locator("main").inner_text()
        open_section(page, "Control plane")
        shows(page, "You may not see Masters")
        assert "None." not in page.locator("main").inner_text()


create_all()
with socket.create_server(("127.0.0.1", 0)) as free:
    port = f"--port={free.getsockname()[1]}"
with chromium() as page:
    counts_nothing_that_is_hidden(page)
    with ui(port) as link:
        page.goto(link)
        shows(page, "Overview")
        lists_every_failure_and_no_secret(page)
        explains_its_logs(page)
        keeps_a_filter_with_its_section(page)
        stays_compact(page)
    # Scripts for version 0.7 pass this flag.
    with ui(port, "--no-browser"):
        shows(page, "You are not logged in")
        is_not_live_beside_an_error(page)
