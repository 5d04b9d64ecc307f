//! The custom resources of five common operators, with the fields and sizes that they have in a real cluster.

use anyhow::Result;
use serde_json::{Map, Value, json};

use super::objects::{hash, new_time};
use super::{NAMESPACE, Program};

/// A kind of custom resource that the load creates. The spec and status of each object are generated from the object's number.
pub struct Kind {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub plural: &'static str,
    pub has_status_subresource: bool,
    pub spec: fn(usize) -> Value,
    /// A function that builds the whole status of the object with the given number. Its timestamps differ in each call.
    pub status: fn(usize) -> Value,
}

pub const ALL: [&Kind; 5] = [&APPLICATION, &KUSTOMIZATION, &CERTIFICATE, &DATABASE, &PROMETHEUS];
/// The number of distinct values of the label `shard`, by which the benchmark divides its objects among informers.
pub const SHARDS: usize = 4;

/// The kind `Application` of Argo CD.
pub const APPLICATION: Kind = Kind {
    group: "argoproj.io",
    version: "v1alpha1",
    kind: "Application",
    plural: "applications",
    has_status_subresource: false,
    spec: |number| {
        json!({
            "project": "default", "source": source(number), "destination": destination(number),
            "syncPolicy": {"automated": {"prune": true, "selfHeal": true}},
        })
    },
    status: application_status,
};

/// The kind `Kustomization` of Flux.
pub const KUSTOMIZATION: Kind = Kind {
    group: "kustomize.toolkit.fluxcd.io",
    version: "v1",
    kind: "Kustomization",
    plural: "kustomizations",
    has_status_subresource: true,
    spec: |number| {
        json!({
            "interval": "10m", "path": format!("./services/s{number}"), "prune": true,
            "sourceRef": {"kind": "GitRepository", "name": "fleet"},
        })
    },
    status: kustomization_status,
};

/// cert-manager's Certificate.
pub const CERTIFICATE: Kind = Kind {
    group: "cert-manager.io",
    version: "v1",
    kind: "Certificate",
    plural: "certificates",
    has_status_subresource: true,
    spec: |number| {
        json!({
            "secretName": format!("s{number}-tls"), "dnsNames": [format!("s{number}.example.com")],
            "issuerRef": {"kind": "ClusterIssuer", "name": "ca"},
        })
    },
    status: |_| {
        json!({
            "conditions": [condition("Ready", "The certificate is valid, and is not due for renewal")],
            "notAfter": new_time(), "renewalTime": new_time(), "revision": 1,
        })
    },
};

/// The custom resource `Cluster` of the operator CloudNativePG.
pub const DATABASE: Kind = Kind {
    group: "postgresql.cnpg.io",
    version: "v1",
    kind: "Cluster",
    plural: "clusters",
    has_status_subresource: true,
    spec: |_| {
        let parameters: Map<_, _> =
            (0..25).map(|at| (format!("server_parameter_{at}"), format!("{at}MB").into())).collect();
        json!({"instances": 3, "storage": {"size": "50Gi"}, "postgresql": {"parameters": parameters}})
    },
    status: |_| {
        json!({
            "conditions": [condition("Ready", "All instances are ready")], "phase": "Cluster in healthy state",
            "currentPrimary": "db-1", "currentPrimaryTimestamp": new_time(),
            "instanceNames": ["db-1", "db-2", "db-3"], "instances": 3, "readyInstances": 3,
        })
    },
};

/// The Prometheus Operator's custom resource `Prometheus`.
pub const PROMETHEUS: Kind = Kind {
    group: "monitoring.coreos.com",
    version: "v1",
    kind: "Prometheus",
    plural: "prometheuses",
    has_status_subresource: true,
    spec: |_| {
        json!({
            "replicas": 2, "retention": "15d", "serviceAccountName": "prometheus", "ruleSelector": {}, "serviceMonitorSelector": {},
            "resources": {"requests": {"memory": "1Gi"}},
        })
    },
    status: |_| {
        json!({
            "conditions": [condition("Available", ""), condition("Reconciled", "")], "paused": false,
            "replicas": 2, "availableReplicas": 2, "updatedReplicas": 2, "unavailableReplicas": 0,
        })
    },
};

impl Kind {
    pub fn crd_name(&self) -> String {
        format!("{}.{}", self.plural, self.group)
    }

    pub fn collection(&self) -> String {
        format!("/apis/{}/{}/namespaces/{NAMESPACE}/{}", self.group, self.version, self.plural)
    }

    pub fn path(&self, number: usize) -> String {
        format!("{}/s{number}", self.collection())
    }

    /// Returns the API path to which a simulated operator writes the status of the object `number`.
    pub fn status_path(&self, number: usize) -> String {
        let suffix = if self.has_status_subresource { "/status" } else { "" };
        format!("{}{suffix}", self.path(number))
    }

    /// Returns an object that has only its kind and name.
    pub fn bare(&self, number: usize) -> Value {
        let api_version = format!("{}/{}", self.group, self.version);
        json!({"apiVersion": api_version, "kind": self.kind, "metadata": {"name": format!("s{number}")}})
    }

    /// Applies the object of this kind that has the given `number`, and then writes its status.
    pub async fn install(&self, by: &Program<'_>, number: usize) -> Result<()> {
        let mut object = self.bare(number);
        object["metadata"]["labels"] =
            json!({"app.kubernetes.io/part-of": team(number), "shard": format!("s{}", number % SHARDS)});
        object["spec"] = (self.spec)(number);
        by.apply(&self.path(number), &object).await?;
        by.merge_patch(&self.status_path(number), &json!({"status": (self.status)(number)})).await
    }
}

pub fn condition(name: &str, message: &str) -> Value {
    json!({
        "type": name, "status": "True", "reason": name, "message": message, "observedGeneration": 1, "lastTransitionTime": new_time(),
    })
}

fn team(number: usize) -> String {
    format!("team-{}", number % 10)
}

fn source(number: usize) -> Value {
    let path = format!("services/s{number}/overlays/production");
    json!({"repoURL": "https://git.example.com/platform/fleet.git", "path": path, "targetRevision": "main"})
}

fn destination(number: usize) -> Value {
    json!({"server": "https://kubernetes.default.svc", "namespace": team(number)})
}

/// Returns references to the objects that the generated Argo CD Application with this `number` deploys. Half of all Applications deploy
/// only a few objects, and one in ten deploys as many as a large Helm chart.
fn deployed(number: usize) -> impl Iterator<Item = Value> {
    const KINDS: [(&str, &str); 6] = [
        ("apps", "Deployment"),
        ("", "Service"),
        ("", "ConfigMap"),
        ("", "ServiceAccount"),
        ("rbac.authorization.k8s.io", "RoleBinding"),
        ("monitoring.coreos.com", "ServiceMonitor"),
    ];
    let components = match number % 10 {
        0..5 => 2,
        5..9 => 6,
        _ => 30,
    };
    (0..components).flat_map(move |component| {
        let name = format!("service-{}", &hash(number, component)[..10]);
        KINDS.map(|(group, kind)| json!({"group": group, "version": "v1", "kind": kind, "namespace": team(number), "name": name}))
    })
}

/// Returns an Application's `status.resources`, in which the object at the index `progressing` is not healthy yet.
pub fn resources(number: usize, progressing: Option<usize>) -> Value {
    let with_health = |(at, mut object): (usize, Value)| {
        object["status"] = "Synced".into();
        object["health"] = json!({"status": if Some(at) == progressing { "Progressing" } else { "Healthy" }});
        object
    };
    deployed(number).enumerate().map(with_health).collect()
}

fn application_status(number: usize) -> Value {
    let history = (0..10).map(|id| {
        json!({
            "id": id, "revision": hash(number, 100 + id), "source": source(number), "initiatedBy": {"automated": true},
            "deployStartedAt": new_time(), "deployedAt": new_time(),
        })
    });
    let results = deployed(number).map(|mut object| {
        object["message"] = format!("{} unchanged", object["name"].as_str().unwrap_or_default()).into();
        object["status"] = "Synced".into();
        object["hookPhase"] = "Running".into();
        object["syncPhase"] = "Sync".into();
        object
    });
    let (history, results): (Value, Value) = (history.collect(), results.collect());
    let revision = hash(number, 109);
    json!({
        "health": {"status": "Healthy"}, "history": history, "reconciledAt": new_time(), "resources": resources(number, None),
        "operationState": {
            "operation": {"sync": {"prune": true, "revision": revision}}, "phase": "Succeeded", "message": "successfully synced",
            "startedAt": new_time(), "finishedAt": new_time(),
            "syncResult": {"resources": results, "revision": revision, "source": source(number)},
        },
        "sourceType": "Kustomize",
        "sync": {"status": "Synced", "revision": revision, "comparedTo": {"source": source(number), "destination": destination(number)}},
    })
}

fn kustomization_status(number: usize) -> Value {
    let entry = |object: Value| {
        let parts = ["namespace", "name", "group", "kind"].map(|field| object[field].as_str().unwrap_or_default());
        json!({"id": parts.join("_"), "v": "v1"})
    };
    let entries: Value = deployed(number).map(entry).collect();
    json!({"conditions": [condition("Ready", "")], "inventory": {"entries": entries}, "observedGeneration": 1})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_statuses_of_argo_cd_applications_are_as_large_as_real_ones() {
        let kilobytes = |number| application_status(number).to_string().len() / 1000;
        assert!((6..10).contains(&kilobytes(0)), "{}", kilobytes(0));
        assert!((55..80).contains(&kilobytes(9)), "{}", kilobytes(9));
    }
}
