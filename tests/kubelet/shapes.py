"""The pods of the scenarios. Each has a container `main`, and mounts the volume under test at /v."""

from dataclasses import dataclass, field
from typing import Any

from cluster import Json
from testbed import ADDRESS

# Where the test answers HTTP probes and hooks. A server in the container would race with the first probe.
HTTP_PORT = 8099


@dataclass(frozen=True)
class Shape:
    spec: Json
    objects: list[Json] = field(default_factory=list)
    # For a pod that does not get ready: a text in its status or Events that shows that it has come as far as it will.
    stops_at: str = ""

    def with_policy(self, policy: str) -> "Shape":
        return Shape({**self.spec, "restartPolicy": policy}, self.objects, self.stops_at)


def container(name: str = "main", mode: str = "", mount: Json | None = None, **fields: Any) -> Json:
    mounts = [{"name": "test", "mountPath": "/test"}]
    mounts += [] if mount is None else [{"name": "v", "mountPath": "/v", **mount}]
    return {"name": name, "image": "xebec-example:1", "command": ["sh", "/test/container.sh", name, mode], "volumeMounts": mounts, **fields}


def shape(*containers: Json, volume: Json | None = None, objects: list[Json] | None = None, stops_at: str = "", **spec: Any) -> Shape:
    volumes = [{"name": "test", "hostPath": {"path": "@DIR"}}, *([{"name": "v", **volume}] if volume else [])]
    defaults = {"containers": list(containers) or [container()], "volumes": volumes, "terminationGracePeriodSeconds": 120}
    return Shape(defaults | spec, objects or [], stops_at)


def run(script: str) -> Json:
    return {"exec": {"command": ["sh", "-c", script]}}


def get(path: str) -> Json:
    return {"httpGet": {"host": ADDRESS, "port": HTTP_PORT, "path": f"/@NAME/{path}"}}


def probe(handler: Json, period: int = 2) -> Json:
    return {**handler, "periodSeconds": period, "timeoutSeconds": 120, "failureThreshold": 1}


def sidecar(name: str = "sidecar", **fields: Any) -> Json:
    return container(name, restartPolicy="Always", **fields)


def variable(name: str, **source: Json) -> Json:
    return {"name": name, "valueFrom": source}


def claim(source: Json) -> list[Json]:
    both = {"accessModes": ["ReadWriteOnce"], "storageClassName": "manual"}
    affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}}
    return [
        {"kind": "PersistentVolume", "spec": {**both, **source, "capacity": {"storage": "1Gi"}, "nodeAffinity": affinity}},
        {"kind": "PersistentVolumeClaim", "spec": {**both, "volumeName": "@NAME", "resources": {"requests": {"storage": "1Gi"}}}},
    ]


CONFIG_MAP = {"kind": "ConfigMap", "data": {"key": "first"}}
SECRET = {"kind": "Secret", "stringData": {"key": "first"}}
OWN = {"name": "@NAME"}
ITEMS = {"items": [{"key": "key", "path": "dir/key"}]}
LABEL = {"fieldRef": {"fieldPath": "metadata.labels['key']"}}
CLAIM = {"persistentVolumeClaim": {"claimName": "@NAME"}}
SMALL = {"cpu": "50m", "memory": "64Mi"}
LARGE = {"cpu": "500m", "memory": "128Mi"}
HOOKS = {"postStart": run("echo postStart ran >>/test/journal"), "preStop": run("echo main preStop >>/test/journal")}
HTTP_PROBES: Json = {"startupProbe": probe(get("startup")), "livenessProbe": probe(get("live")), "readinessProbe": probe(get("ready"))}
EXEC_PROBES: Json = {
    "env": [{"name": "DIR", "value": "/test"}],
    "livenessProbe": probe(run("! rm $(DIR)/fail-live"), 8),
    "readinessProbe": probe(run("! ls /test/fail-ready 2>/dev/null"), 8),
}

LIFECYCLES = {
    "plain": shape(),
    "init": shape(initContainers=[container("init", "succeeds")]),
    "sidecar": shape(initContainers=[sidecar()]),
    "hooks": shape(container(lifecycle=HOOKS)),
}
PROBES = {"http-probes": shape(container(**HTTP_PROBES)), "exec-probes": shape(container(mode="unclean", **EXEC_PROBES))}
PAIR = {"pair": shape(container(), container("second"))}
PROBED_SIDECAR = {"probed-sidecar": shape(initContainers=[sidecar(**HTTP_PROBES)])}
ENDINGS = {
    "stubborn": shape(container(mode="stubborn"), terminationGracePeriodSeconds=10),
    "unclean": shape(container(mode="unclean")),
    "two-sidecars": shape(initContainers=[sidecar(), container("init", "succeeds"), sidecar("sidecar2")]),
    "http-hooks": shape(container(lifecycle={"postStart": get("hook"), "preStop": get("hook")})),
    "sleep-hook": shape(container(lifecycle={"preStop": {"sleep": {"seconds": 2}}})),
    "failing-prestop": shape(container(lifecycle={"preStop": run("exit 1")})),
}
SIZED = {
    "burstable": shape(container(resources={"requests": SMALL, "limits": LARGE})),
    "resize-restarts": shape(
        container(
            resources={"requests": SMALL, "limits": LARGE}, resizePolicy=[{"resourceName": "memory", "restartPolicy": "RestartContainer"}]
        )
    ),
}


def with_subpaths(volumes: dict[str, tuple[Json, list[Json]]], sub_path: str) -> dict[str, Shape]:
    """Each volume is mounted whole, by a subPath, and for a user with an fsGroup."""
    user = {"runAsUser": 1000, "fsGroup": 2000}
    variants: dict[str, tuple[Json, Json]] = {"": ({}, {}), "-subpath": ({"subPath": sub_path}, {}), "-fsgroup": ({}, user)}
    return {
        name + suffix: shape(container(mount=mount), volume=volume, objects=objects, securityContext=security)
        for name, (volume, objects) in volumes.items()
        for suffix, (mount, security) in variants.items()
    }


PROJECTIONS = [{"configMap": OWN | ITEMS}, {"secret": OWN}, {"serviceAccountToken": {"path": "token"}}]
API_VOLUMES = with_subpaths(
    {
        "configmap": ({"configMap": OWN | ITEMS}, [CONFIG_MAP]),
        "secret": ({"secret": {"secretName": "@NAME", "defaultMode": 0o400, **ITEMS}}, [SECRET]),
        "downward": ({"downwardAPI": {"items": [{"path": "dir/key", **LABEL}]}}, []),
        "projected": ({"projected": {"sources": PROJECTIONS}}, [CONFIG_MAP, SECRET]),
    },
    "dir/key",
)
DISK_VOLUMES = with_subpaths(
    {
        "emptydir": ({"emptyDir": {}}, []),
        "memory": ({"emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}}, []),
        "hostpath": ({"hostPath": {"path": "@DIR/disk"}}, []),
        "local-pv": (CLAIM, claim({"local": {"path": "@DIR/disk"}})),
        "hostpath-pv": (CLAIM, claim({"hostPath": {"path": "@DIR/disk"}})),
    },
    "dir/new",
)
LIMITED_VOLUME = {"limited-emptydir": shape(container(mount={}), volume={"emptyDir": {"sizeLimit": "1Mi"}})}

ENVIRONMENT = [
    variable("LABEL", **LABEL),
    variable("IP", fieldRef={"fieldPath": "status.podIPs"}),
    variable("MEMORY", resourceFieldRef={"resource": "limits.memory", "divisor": "1M"}),
    variable("SECRET", secretKeyRef={**OWN, "key": "key"}),
    variable("ABSENT", configMapKeyRef={**OWN, "key": "absent", "optional": True}),
    {"name": "EXPANDED", "value": "$(LABEL) $$(LABEL) $(ABSENT) $(MAP_key) $(KUBERNETES_SERVICE_PORT)"},
]
LOCKED = {
    "readOnlyRootFilesystem": True,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"], "add": ["KILL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
DISK = {"hostPath": {"path": "@DIR/disk"}}
ALIASES = [{"ip": "192.0.2.1", "hostnames": ["a", "b"]}]
SETTINGS = {
    "environment": shape(
        container(
            env=ENVIRONMENT,
            envFrom=[{"prefix": "MAP_", "configMapRef": OWN}],
            args=["$(LABEL)"],
            resources={"requests": SMALL, "limits": LARGE},
        ),
        objects=[CONFIG_MAP, SECRET],
    ),
    "guaranteed": shape(container(resources={"limits": {"cpu": "300m", "memory": "64Mi"}})),
    "pod-resources": shape(resources={"requests": SMALL, "limits": LARGE}),
    "host-namespaces": shape(hostNetwork=True, hostIPC=True, hostAliases=ALIASES),
    "shared-processes": shape(shareProcessNamespace=True),
    "names": shape(hostname="host", subdomain="sub", setHostnameAsFQDN=True, hostAliases=ALIASES),
    "dns-config": shape(
        dnsConfig={"nameservers": ["192.0.2.53"], "searches": ["example.test"], "options": [{"name": "ndots", "value": "2"}]}
    ),
    "dns-default": shape(dnsPolicy="Default"),
    "locked": shape(container(securityContext=LOCKED), securityContext={"runAsUser": 65534, "runAsGroup": 7, "supplementalGroups": [8]}),
    "message-file": shape(container(mode="message")),
    "message-log": shape(container(terminationMessagePolicy="FallbackToLogsOnError")),
    "read-only": shape(container(mount={"readOnly": True, "mountPropagation": "HostToContainer"}), volume=DISK),
    "subpath-expr": shape(container(mount={"subPathExpr": "$(LABEL)"}, env=[variable("LABEL", **LABEL)]), volume=DISK),
    "new-host-file": shape(container(mount={}), volume={"hostPath": {"path": "@DIR/disk/new", "type": "FileOrCreate"}}),
    "init-fails-once": shape(initContainers=[container("init", "fails-once")]),
}
MISSING_CONFIG_MAP = {
    "missing-volume": shape(container(mount={}), volume={"configMap": OWN}, stops_at="not found"),
    "missing-optional": shape(container(mount={}), volume={"configMap": {**OWN, "optional": True}}),
    "missing-variable": shape(container(envFrom=[{"configMapRef": OWN}]), stops_at="CreateContainerConfigError"),
}
FAILURES = {
    "no-image": shape(container(image="absent:1", imagePullPolicy="Never"), stops_at="ErrImageNeverPull"),
    "bad-image-name": shape(container(image="UPPER:1"), stops_at="InvalidImageName"),
    "root-refused": shape(securityContext={"runAsNonRoot": True}, stops_at="CreateContainerConfigError"),
    "subpath-escapes": shape(container(mount={"subPath": "escape"}), volume=DISK, stops_at="CreateContainerConfigError"),
    "wrong-host-type": shape(container(mount={}), volume={"hostPath": {"path": "@DIR/disk", "type": "File"}}, stops_at="not a file"),
    "init-hangs": shape(initContainers=[container("init")], stops_at="'running'"),
    "gate": shape(readinessGates=[{"conditionType": "example.test/gate"}], stops_at="'running'"),
    "no-command": shape(container(command=["absent"]), restartPolicy="Never"),
    "init-fails": shape(initContainers=[container("init", "fails")], restartPolicy="Never"),
    "poststart-fails": shape(
        container(lifecycle={"postStart": run("until grep -q start /test/journal; do sleep 1; done; exit 1")}), restartPolicy="Never"
    ),
    "other-node": shape(nodeSelector={"absent": "label"}),
    "unsafe-sysctl": shape(securityContext={"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}),
}
