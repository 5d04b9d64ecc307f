"""Small valid values, where the schema alone does not lead to one. `openapi.numbered` replaces the words with a `#`."""

from testbed import Json

LABELS = {"app": "a"}
SELECTOR = {"matchLabels": LABELS}
CONTAINER = {
    "name": "main",
    "image": "xebec-example:1",
    "command": ["sh", "-c", "mkdir -p /tmp/www; echo ok >/tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www"],
    "ports": [{"name": "web", "containerPort": 8080}],
}
POD: Json = {"containers": [CONTAINER], "terminationGracePeriodSeconds": 1, "volumes": [{"name": "data", "emptyDir": {}}]}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": POD}
WORKLOAD = {"selector": SELECTOR, "template": TEMPLATE}
JOB = {"template": {"spec": {**POD, "restartPolicy": "Never"}}, "completions": 1}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
REQUEST = {"name": "r#", "exactly": {"deviceClassName": "card"}}
DEVICES = {"devices": {"requests": [REQUEST]}}
BACKEND = {"service": {"name": "a", "port": {"number": 80}}}
EXPRESSION = {"key": "k#", "operator": "NotIn", "values": ["v"]}
METRIC_TARGET = {"type": "AverageValue", "averageValue": "1"}
NOW = "2026-01-01T00:00:00.000000Z"
EVENT = {"eventTime": NOW, "reportingInstance": "a", "action": "a", "reason": "a", "type": "Normal"}
FIELD = {"fieldPath": "metadata.name"}

# By the last parts of a schema's name. Other types get their required fields.
TYPES: dict[str, Json] = {
    "Pod": {"spec": POD},
    "Deployment": {"spec": WORKLOAD},
    "ReplicaSet": {"spec": WORKLOAD},
    "DaemonSet": {"spec": WORKLOAD},
    "StatefulSet": {"spec": {**WORKLOAD, "podManagementPolicy": "Parallel"}},
    "ReplicationController": {"spec": {"template": TEMPLATE}},
    "Job": {"spec": {**JOB, "completionMode": "Indexed"}},
    "CronJob": {"spec": {"schedule": "@every 1s", "jobTemplate": {"spec": JOB}}},
    "Service": {"spec": {"selector": LABELS, "ports": [{"name": "web", "port": 65535}], "sessionAffinity": "ClientIP"}},
    "Ingress": {"spec": {"defaultBackend": BACKEND}},
    "NetworkPolicy": {"spec": {"podSelector": {}}},
    "PersistentVolumeClaim": {"metadata": {"name": "c#"}, "spec": CLAIM},
    "PodDisruptionBudget": {"spec": {"selector": SELECTOR}},
    "HorizontalPodAutoscaler": {
        "spec": {"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "scaled"}}
    },
    "ResourceClaim": {"spec": DEVICES},
    "ResourceClaimTemplate": {"spec": {"spec": DEVICES}},
    "RoleBinding": {"roleRef": {"kind": "ClusterRole", "name": "view"}},
    "core.v1.Event": {**EVENT, "reportingComponent": "a", "involvedObject": {"namespace": "careless"}},
    "events.v1.Event": {**EVENT, "reportingController": "a", "regarding": {"namespace": "careless"}},
    # Further containers never start: their processes would measure the machine, not the master.
    "Container": {"name": "c#", "image": "absent", "imagePullPolicy": "Never"},
    "ContainerPort": {"name": "p#", "containerPort": "#port"},
    "ContainerResizePolicy": {"resourceName": "cpu", "restartPolicy": "NotRequired"},
    "DeviceConstraint": {"matchAttribute": "example.org/a#"},
    "DeviceRequest": REQUEST,
    "DeviceSelector": {"cel": {"expression": "!device.driver.matches('.{1000}.{1000}#')"}},
    "DeviceToleration": {"key": "k#", "operator": "Exists"},
    "DownwardAPIVolumeFile": {"path": "f#", "fieldRef": FIELD},
    "EnvFromSource": {"prefix": "p#", "configMapRef": {"name": "kube-root-ca.crt"}},
    "EnvVar": {"name": "v#"},
    "EventSeries": {"count": 2, "lastObservedTime": NOW},
    "ConfigMapVolumeSource": {"name": "kube-root-ca.crt"},
    "ConfigMapProjection": {"name": "kube-root-ca.crt"},
    "SecretVolumeSource": {"secretName": "s#", "optional": True},
    "SecretProjection": {"name": "s#", "optional": True},
    "KeyToPath": {"key": "ca.crt", "path": "f#"},
    "HostAlias": {"ip": "#ip", "hostnames": ["h#"]},
    "HPAScalingPolicy": {"type": "Percent", "value": 1, "periodSeconds": 1},
    "HTTPIngressPath": {"path": "/#", "pathType": "Prefix", "backend": BACKEND},
    "IngressRule": {"host": "h#.example"},
    "IPBlock": {"cidr": "198.18.0.0/16"},
    "LabelSelectorRequirement": EXPRESSION,
    "LocalObjectReference": {"name": "s#"},
    "MetricSpec": {"type": "Resource", "resource": {"name": "cpu", "target": METRIC_TARGET}},
    "NetworkPolicyPeer": {"podSelector": {"matchExpressions": [EXPRESSION]}},
    "NetworkPolicyPort": {"port": "p#"},
    "NodeSelectorRequirement": EXPRESSION,
    "NodeSelectorTerm": {"matchExpressions": [EXPRESSION]},
    "ObjectReference": {"name": "s#"},
    "OwnerReference": {"apiVersion": "v1", "kind": "ConfigMap", "name": "o#", "uid": "u#"},
    "PersistentVolumeClaimSpec": CLAIM,
    "PodAffinityTerm": {"topologyKey": "k#", "labelSelector": {"matchExpressions": [EXPRESSION]}},
    "PodDNSConfigOption": {"name": "o#"},
    "PodFailurePolicyRule": {"action": "Count", "onExitCodes": {"operator": "In", "values": [1]}},
    "PodResourceClaim": {"name": "c#", "resourceClaimName": "c#"},
    "PolicyRule": {"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]},
    "Probe": {"exec": {"command": ["true"]}},
    "ResourceFieldSelector": {"containerName": "main", "resource": "limits.cpu"},
    "ServicePort": {"name": "p#", "port": "#port"},
    "Subject": {"kind": "User", "name": "u#"},
    "SuccessPolicyRule": {"succeededCount": 1},
    "Toleration": {"key": "k#", "operator": "Exists", "effect": "NoExecute"},
    "TopologySpreadConstraint": {"maxSkew": 1, "topologyKey": "k#", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}},
    "VolumeMount": {"name": "data", "mountPath": "/m/#"},
    "IntOrString": 1,
    "Quantity": "1",
}

# Strings, by the name of their field.
STRINGS = {
    "accessModes": "ReadWriteOnce",
    "add": "CHOWN",
    "apiGroups": "",
    "binaryData": "eA==",
    "data": "eA==",
    "except": "#ip/32",
    "externalIPs": "#ip",
    "finalizers": "example.org/f#",
    "nameservers": "#ip",
    "resources": "pods",
    "verbs": "get",
}

# Fields of which an object may have only one.
ALTERNATIVES = [
    {"exec", "httpGet", "tcpSocket", "grpc", "sleep"},
    {"podSelector", "ipBlock"},
    {"exactly", "firstAvailable"},
    {"fieldRef", "resourceFieldRef"},
    {"emptyDir", "configMap", "secret", "projected", "downwardAPI", "ephemeral", "csi"},
]

# What a pod adds to its spec to use the object of a kind.
USERS: dict[str, Json] = {
    "ConfigMap": {
        "volumes": [{"name": "v", "configMap": {"name": "extreme"}}],
        "containers": [{**CONTAINER, "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
    },
    "Secret": {"containers": [{**CONTAINER, "envFrom": [{"secretRef": {"name": "extreme"}}]}]},
    "PersistentVolumeClaim": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "extreme"}}]},
    "ResourceClaim": {"resourceClaims": [{"name": "c", "resourceClaimName": "extreme"}]},
    "ResourceClaimTemplate": {"resourceClaims": [{"name": "c", "resourceClaimTemplateName": "extreme"}]},
    "ServiceAccount": {"serviceAccountName": "extreme"},
}

# Small pods that use the Secret `large` as often as they may.
REPEATED: dict[str, Json] = {
    "volumes": {
        "volumes": [{"name": f"v{n}", "secret": {"secretName": "large"}} for n in range(990)],
        "containers": [{**CONTAINER, "volumeMounts": [{"name": f"v{n}", "mountPath": f"/v{n}"} for n in range(990)]}],
    },
    "containers": {
        "containers": [{**CONTAINER, "name": f"c{n}", "envFrom": [{"secretRef": {"name": "large"}}]} for n in range(500)],
    },
}
