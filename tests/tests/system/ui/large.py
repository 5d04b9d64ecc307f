"""Fills a control plane with nodes and pods, uses the page while pods change, and measures its longest frame."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from browser import SECTIONS, chromium, kubectl, open_section, shows, ui
from testbed import Api

NODES, PODS_OF_NODE, MAX_PAUSE_MS = 500, 20, 100
PODS = "/api/v1/namespaces/default/pods"
SPEC = {"containers": [{"name": "main", "image": "app"}], "automountServiceAccountToken": False}
# The browser reports frames of 50 ms and more, with their scripts, layout and paint.
OBSERVER = """window.pauses = [];
new PerformanceObserver(list => pauses.push(...list.getEntries().map(frame => [Math.round(frame.duration), location.hash,
  frame.scripts.map(script => `${script.invoker} ${Math.round(script.duration)}`)])))
  .observe({type: "long-animation-frame"})"""


def status(is_ready):
    return {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}}


def fill(node):
    api = Api(os.environ["KUBECONFIG"], keep_alive=True)
    api.send("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{node}"}, **status(True)})
    for pod in range(PODS_OF_NODE):
        api.send("POST", PODS, {"metadata": {"name": f"pod-{node}-{pod}"}, "spec": {**SPEC, "nodeName": f"node-{node}"}})
        api.send("PATCH", f"{PODS}/pod-{node}-{pod}/status", status(pod > 0))


def churn():
    api = Api(os.environ["KUBECONFIG"], keep_alive=True)
    for turn in range(10**6):
        api.send("PATCH", f"{PODS}/pod-{turn % NODES}-1/status", status(turn // NODES % 2 == 1))
        time.sleep(0.02)


kubectl("wait --for=create serviceaccount/default")
list(ThreadPoolExecutor(8).map(fill, range(NODES)))
threading.Thread(target=churn, daemon=True).start()
with chromium() as page, ui() as link:
    # Without a token first: a new browser takes its time to load fonts, whatever it shows.
    page.goto(link.split("#")[0] + "?")
    shows(page, "not valid")
    page.add_init_script(OBSERVER)
    page.goto(link)
    shows(page, "500 nodes", "10,000 pods")
    for title in SECTIONS * 2 + ["Pods"]:
        open_section(page, title)
        page.wait_for_timeout(500)
    page.get_by_role("button", name="Next").click()
    shows(page, "41–80 of 10,000")
    page.keyboard.press("/")
    page.keyboard.type("pod-499-19", delay=100)
    shows(page, "pod-499-19")
    pauses = page.evaluate("pauses")
    print("frames of 50 ms and more:", pauses)
    assert all(duration <= MAX_PAUSE_MS for duration, *_ in pauses)
