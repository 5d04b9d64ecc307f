"""The page's timeline of changes, on a cluster without nodes."""

import json
import os
import subprocess
import tempfile

from browser import PHONE, chromium, fits, kubectl, open_section, shows, tenant, ui
from playwright.sync_api import expect

MARKUP = "<script>alert(1)</script>"

kubectl("create namespace shop")
kubectl("-n shop create deployment web --image=web:1")
kubectl("-n shop set image deployment/web web=web:typo --as=alice --as-group=system:masters")
kubectl(f"-n shop create configmap settings --from-literal=page={MARKUP}")
kubectl("-n shop create secret generic login --from-literal=password=hunter2")
kubectl("-n shop delete configmap/settings secret/login")
with tempfile.NamedTemporaryFile("w") as file:
    many = [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"filler-{number}"}} for number in range(50)]
    print(json.dumps({"apiVersion": "v1", "kind": "List", "items": many}), file=file, flush=True)
    kubectl(f"create -f {file.name}")

with chromium() as page:
    entries = page.locator(".timeline li")
    with ui() as link:
        # A failing workload shows its last change without being asked.
        page.goto(link)
        problem = page.locator("li", has_text="by alice")
        problem.get_by_role("link", name="web").click()
        expect(page.locator(".diff del", has_text="image: ")).to_contain_text("web:1")
        expect(page.locator(".diff ins", has_text="image: ")).to_contain_text("web:typo")
        undo = page.locator(".change code").inner_text()

        open_section(page, "History")
        expect(entries).to_have_count(50)
        shows(page, "filler-49")
        page.get_by_role("button", name="Older").evaluate("button => { button.click(); button.click(); }")
        shows(page, "as alice", "kubectl", "Page 2")
        page.get_by_label("Namespace").select_option("shop")
        shows(page, "Changes of namespace shop", "as alice")
        expect(page.locator("main")).not_to_contain_text("filler")

        page.set_viewport_size(PHONE)
        for name, text in [("settings", MARKUP), ("login", "password")]:
            deleted = entries.filter(has_text=name).filter(has_text="deleted")
            deleted.get_by_role("button").press("Enter")
            expect(deleted.locator(".diff")).to_contain_text(text)
        assert page.locator("main script").count() == 0
        assert "hunter2" not in page.content() and "aHVudGVyMg" not in page.content()
        fits(page)

        # The command that the page offers works, and the page follows.
        entries.get_by_role("link", name="web", exact=True).first.click()
        shows(page, "deployments.apps/web in namespace shop")
        expect(entries).to_have_count(2)
        subprocess.check_call([os.environ["XEBEC"], *undo.split()[1:], "--yes"])
        shows(page, "undoes change")

    with tenant("shop") as kubeconfig, ui(kubeconfig) as link:
        page.goto(link)
        shows(page, "Only the namespace shop")
        open_section(page, "History")
        shows(page, "You may not see this history")

        # Rows go with the permission to see them.
        open_section(page, "Workloads")
        expect(page.locator("tbody a")).to_have_text(["web"])
        kubectl("-n shop delete rolebinding viewer")
        expect(page.locator("tbody a")).to_have_count(0)
