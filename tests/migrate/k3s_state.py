"""k3s_state.py FILE: writes kine's table for one server whose Helm controller has installed the release `old`."""

import base64
import gzip
import json
import sqlite3
import sys
import uuid

database = sqlite3.connect(sys.argv[1])
database.execute("CREATE TABLE kine (id INTEGER PRIMARY KEY, name, created, deleted, create_revision, prev_revision, lease, value, old_value)")


def add(key: str, kind: str, metadata: dict[str, object], **fields: object) -> None:
    metadata = {"name": key.rsplit("/", 1)[1], "uid": str(uuid.uuid4()), "creationTimestamp": "2026-01-01T00:00:00Z", **metadata}
    value = json.dumps({"apiVersion": "v1", "kind": kind, "metadata": metadata, **fields})
    database.execute("INSERT INTO kine (name, deleted, value) VALUES (?, 0, ?)", (f"/registry/{key}", value.encode()))


for namespace in "default", "kube-system":
    add(f"namespaces/{namespace}", "Namespace", {})
add("minions/pi", "Node", {}, spec={"podCIDR": "10.42.0.0/24", "podCIDRs": ["10.42.0.0/24"]})
# As in older versions of k3s, it has no conditions and no subresource for the status.
schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
add(
    "apiextensions.k8s.io/customresourcedefinitions/helmcharts.helm.cattle.io",
    "CustomResourceDefinition",
    {},
    apiVersion="apiextensions.k8s.io/v1",
    spec={
        "group": "helm.cattle.io",
        "scope": "Namespaced",
        "names": {"kind": "HelmChart", "plural": "helmcharts"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    },
    status={"storedVersions": ["v1"]},
)
add(
    "helm.cattle.io/helmcharts/kube-system/old",
    "HelmChart",
    {
        "namespace": "kube-system",
        "annotations": {"helmcharts.cattle.io/managed-by": "helm-controller"},
        "finalizers": ["wrangler.cattle.io/on-helm-chart-remove"],
    },
    apiVersion="helm.cattle.io/v1",
    spec={"chart": "https://%{KUBERNETES_API}%/static/charts/app-1.0.0.tgz"},
    status={"jobName": "helm-install-old"},
)
release = {"name": "old", "namespace": "kube-system", "version": 1, "info": {"status": "deployed"}, "chart": {"metadata": {"name": "app"}}}
add(
    "secrets/kube-system/sh.helm.release.v1.old.v1",
    "Secret",
    {"namespace": "kube-system", "labels": {"owner": "helm", "name": "old", "status": "deployed", "version": "1"}},
    type="helm.sh/release.v1",
    data={"release": base64.b64encode(base64.b64encode(gzip.compress(json.dumps(release).encode()))).decode()},
)
database.commit()
