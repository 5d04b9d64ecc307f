//! Measures the overhead of validating admission policies: one client creates objects without and with the policies. Several similar
//! policies are used, because the cost of one is below the measurement noise.

use anyhow::Result;
use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};

use super::api::Setting;
use super::connection::Connection;
use super::measure::Row;
use super::webhook::{LABEL, creates};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const POLICIES: usize = 20;

/// Runs the benchmark, and returns the results without and with the policies.
pub async fn run(setting: &Setting) -> Result<[Row; 2]> {
    let connection = &setting.connections[0];
    remove(connection).await;
    for number in 0..POLICIES {
        let metadata = json!({"name": name(number)});
        let policy = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
            "metadata": metadata, "spec": spec(),
        });
        let binding = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": metadata, "spec": {"policyName": name(number), "validationActions": ["Deny"]},
        });
        for (plural, object) in
            [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)]
        {
            let path = format!("{GROUP}/{plural}");
            connection.post(&path, object.to_string().into()).await?;
        }
    }
    let rows = [
        creates(setting, "create, 1 client", "y", "free").await?,
        creates(setting, "the same, 20 policies", "z", "checked").await?,
    ];
    remove(connection).await;
    Ok(rows)
}

fn name(number: usize) -> String {
    format!("bench-{number}")
}

fn spec() -> Value {
    json!({
        "matchConstraints": {
            "resourceRules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
            "objectSelector": {"matchLabels": {LABEL: "checked"}},
        },
        "validations": [{"expression": "size(object.data) <= 5 && object.metadata.name != 'x'"}],
    })
}

async fn remove(connection: &Connection) {
    for number in 0..POLICIES {
        for plural in ["validatingadmissionpolicybindings", "validatingadmissionpolicies"] {
            let path = format!("{GROUP}/{plural}/{}", name(number));
            // It may not be there.
            let _ = connection.call(Method::DELETE, &path, "", Bytes::new()).await;
        }
    }
}
