//! Prevents the users of a release's namespace from controlling what Helm does by editing Helm's release records.
//!
//! Helm deletes the objects and runs the hooks that those records name, and it does so with the permissions of `cluster-admin`. Checking
//! the records before each run would leave a race, so an admission policy makes them writable for administrators only.

use std::time::Duration;

use api_client::{Client, Verb};
use api_machinery::{ObjectExt, Status};
use serde_json::{Value, json};

use super::error::ChartError;
use super::program::Helm;
use super::release::{Release, Revision};
use super::{Key, write};
use crate::manifest::digest;
use crate::objects::{Api, ObjectId};

const API_VERSION: &str = "admissionregistration.k8s.io/v1";
/// The name of a kind and its plural resource name.
type Kind = (&'static str, &'static str);
const POLICIES: Kind = ("ValidatingAdmissionPolicy", "validatingadmissionpolicies");
const BINDINGS: Kind = ("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings");
const POLICY: &str = "xebec-helm-releases";
/// A CEL expression that tests whether the user counts as an administrator, which is anyone who may write the Secrets of `kube-system`.
/// Such a user controls that namespace's HelmCharts anyway.
const IS_ADMINISTRATOR: &str = "authorizer.group('').resource('secrets').namespace('kube-system')\
                                .check(request.operation.lowerAscii()).allowed()";
/// How long to wait after writing the admission policy that protects Helm's release records, or its binding. In that time all masters learn
/// of the change, and the writes that they had already admitted finish.
const PROPAGATION: Duration = Duration::from_secs(1);

/// The admission policy binding that lets only administrators write the records in which Helm stores the release of one HelmChart.
pub struct Guard<'a> {
    client: &'a Client,
    api: &'a Api,
    release: &'a Release,
    name: String,
    /// Whether the release needs the admission policy binding that lets only administrators write Helm's release records. A release in the
    /// HelmChart's own namespace does not need it, because the users of that namespace are trusted.
    is_needed: bool,
}

impl<'a> Guard<'a> {
    pub fn new(client: &'a Client, api: &'a Api, chart: &Value, release: &'a Release) -> Self {
        Self {
            client,
            api,
            release,
            name: binding_name(chart.namespace(), chart.name()),
            is_needed: chart.namespace() != release.namespace,
        }
    }

    /// Creates or corrects the ValidatingAdmissionPolicy and its binding that let only administrators change the Helm release's records.
    /// Returns whether both were in effect already. If the release needs no such protection, it deletes the binding and returns true.
    pub async fn ensure(&self) -> Result<bool, Status> {
        if !self.is_needed {
            return delete_binding(self.api, &self.name).await.map(|()| true);
        }
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets", "configmaps"], "operations": ["CREATE", "UPDATE", "DELETE"]});
        let policy = json!({
            "matchConstraints": {"resourceRules": [rule], "objectSelector": {"matchLabels": {"owner": "helm"}}},
            "validations": [{
                "expression": IS_ADMINISTRATOR,
                "reason": "Forbidden",
                "message": "this release belongs to a HelmChart, so only those who may write the Secrets of kube-system can change its records",
            }],
        });
        let binding = json!({
            "policyName": POLICY,
            "validationActions": ["Deny"],
            "matchResources": {
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.release.namespace}},
                "objectSelector": {"matchLabels": {"name": self.release.name}},
            },
        });
        let had_policy = self.put(POLICIES, POLICY, policy, "validations").await?;
        let had_binding = self.put(BINDINGS, &self.name, binding, "matchResources").await?;
        if !(had_policy && had_binding) {
            tokio::time::sleep(PROPAGATION).await;
        }
        Ok(had_policy && had_binding)
    }

    /// Creates the object `name` with `spec`, or patches it if the field `field` of its spec differs. Returns `true` if the object already
    /// had the desired content in that field, so that nothing was written.
    async fn put(&self, kind: Kind, name: &str, spec: Value, field: &str) -> Result<bool, Status> {
        let (collection, path) = (collection(kind), format!("{}/{name}", collection(kind)));
        let live = self.api.get_json(&path).await?;
        if contains(&live["spec"][field], &spec[field]) {
            return Ok(true);
        }
        let object = json!({"apiVersion": API_VERSION, "kind": kind.0, "metadata": {"name": name}, "spec": spec});
        let written = if live.is_null() {
            write(self.client, Verb::Post, collection, object).await
        } else {
            write(self.client, Verb::Patch, path, object).await
        };
        match written {
            // The worker of another HelmChart was faster.
            Err(status) if status.code == 409 => Ok(false),
            written => written.map(|_| false),
        }
    }

    /// Checks the Helm release records that were written before the admission policy that protects them was bound. Fails if the records
    /// from which an upgrade starts name an object that does not belong to the release.
    pub async fn verify_records(&self, helm: &Helm<'_>) -> Result<(), ChartError> {
        if !self.is_needed {
            return Ok(());
        }
        let mut numbers = Vec::new();
        let note = |revision: Revision| numbers.push(revision.stored_number());
        self.release.visit(self.api, "", note).await?;
        let last = numbers.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().max();
        let mut used = Vec::new();
        let choose = |revision: Revision| {
            if revision.status() == "deployed" || revision.stored_number().ok() == last {
                used.push(revision);
            }
        };
        self.release.visit(self.api, "", choose).await?;
        let mut api = Api::new(self.client.clone());
        for revision in used {
            for (id, _) in revision.objects(helm).await? {
                if let Some((_, live)) = api.find(&id).await?
                    && !self.may_delete(&live)
                {
                    return Err(ChartError::Foreign {
                        record: revision.name().to_owned(),
                        object: ObjectId::of(&live).to_string(),
                    });
                }
            }
        }
        Ok(())
    }

    /// Returns whether Helm may delete the object. It may if the object is in the release's namespace, or has Helm's annotations for this
    /// release. The annotations can be trusted outside the namespace, because the namespace's users cannot set them there.
    fn may_delete(&self, live: &Value) -> bool {
        let Release { name, namespace, .. } = self.release;
        live.namespace() == namespace
            || live.annotation("meta.helm.sh/release-name") == Some(name)
                && live.annotation("meta.helm.sh/release-namespace") == Some(namespace)
    }
}

fn binding_name(namespace: &str, chart: &str) -> String {
    format!("{POLICY}-{}", digest(&format!("{namespace}/{chart}")))
}

/// Deletes the admission policy binding that protects the Helm release records of a HelmChart. It is called when the HelmChart is gone or
/// unmanaged, so that the namespace's users can write those records again.
pub async fn remove(api: &Api, (namespace, chart): &Key) -> Result<(), Status> {
    delete_binding(api, &binding_name(namespace, chart)).await
}

async fn delete_binding(api: &Api, name: &str) -> Result<(), Status> {
    let path = format!("{}/{name}", collection(BINDINGS));
    match api.get_json(&path).await? {
        Value::Null => Ok(()),
        live => api.delete(path, live.uid()).await,
    }
}

/// Returns the API path under which the objects of a kind are listed and created.
fn collection((_, plural): Kind) -> String {
    format!("/apis/{API_VERSION}/{plural}")
}

/// Returns whether `live` contains all of `wanted`. It may have further fields, such as defaults.
fn contains(live: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields.iter().all(|(key, value)| contains(&live[key], value)),
        _ => live == wanted,
    }
}
