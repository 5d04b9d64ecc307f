//! Remembers the server-side applies whose merge changed nothing, so that the merge can be skipped when they are repeated. GitOps
//! controllers repeat such applies every few minutes.
//!
//! A merge depends only on the request, the schema and the stored object. While all three stay the same, the stored object is used as the
//! result of the merge. Admission and validation run as for any other apply, and may still change or reject the object.

use api_machinery::ObjectExt;
use component_helpers::Lru;
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::endpoints::Context;
use crate::registry::Resource;
use crate::storage::store::Revision;

/// The capacity of the cache of server-side applies that changed nothing. It can remember at least this many applies, in at most 3 MB.
const APPLIES_LIMIT: usize = 14_000;

/// A hash of everything that the merge of a server-side apply depends on, apart from the stored object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct RequestHash([u8; 32]);

impl RequestHash {
    /// Hashes an apply request. Returns `None` if a conversion webhook takes part in the merge, since its results may change.
    pub fn new(cx: &Context, resource: &Resource, body: &[u8]) -> Option<Self> {
        let versions = resource.versions.as_ref();
        if versions.is_some_and(|versions| versions.converter.is_some()) {
            return None;
        }
        let schema = resource.crd_state.as_ref().map_or(0, |crd| crd.revision());
        let parts: [&[u8]; 9] = [
            resource.api_version.as_bytes(),
            resource.kind.plural.as_bytes(),
            &schema.to_le_bytes(),
            cx.info.namespace.as_bytes(),
            cx.info.name.as_bytes(),
            cx.info.subresource.as_bytes(),
            cx.query.field_manager.as_bytes(),
            &[u8::from(cx.query.force == Some(true))],
            body,
        ];
        let mut hash = Sha256::new();
        for part in parts {
            hash.update(part.len().to_le_bytes());
            hash.update(part);
        }
        Some(Self(hash.finalize().into()))
    }
}

/// A cache of no-op applies. For each request hash, it holds the revision of the object that the merge left unchanged.
pub(crate) struct UnchangedApplies(Mutex<Lru<RequestHash, Revision>>);

impl Default for UnchangedApplies {
    fn default() -> Self {
        Self(Mutex::new(Lru::new(APPLIES_LIMIT)))
    }
}

impl UnchangedApplies {
    pub(super) fn get(&self, request: RequestHash) -> Option<Revision> {
        self.0.lock().get(request).copied()
    }

    pub(super) fn insert(&self, request: RequestHash, object: &Value) {
        if let Some(revision) = revision(object) {
            self.0.lock().insert(request, revision, 1);
        }
    }
}

pub(super) fn revision(object: &Value) -> Option<Revision> {
    object.resource_version().parse().ok()
}

#[cfg(test)]
mod tests {
    use api_client::Verb;
    use api_machinery::ObjectMutExt;
    use rand::rngs::StdRng;
    use rand::{Rng, SeedableRng};
    use serde_json::json;

    use super::*;
    use crate::testing::cluster::{APPLY, Cluster, JSON, MERGE, Outcome};

    /// Reduces an apply's outcome to the parts that depend neither on the clock nor on the server.
    fn comparable(outcome: Outcome) -> Result<(Value, Vec<Value>), u16> {
        let object = outcome.map_err(|(code, _)| code)?;
        let mut managers = object.list(&["metadata", "managedFields"]).to_vec();
        for manager in &mut managers {
            manager.remove_field(&["time"]);
        }
        managers.sort_by_key(|entry| format!("{} {}", entry["manager"], entry["operation"]));
        Ok((json!([object["data"], object["spec"], object["metadata"]["generation"]]), managers))
    }

    #[tokio::test]
    async fn cached_no_op_applies_of_a_config_map_give_the_same_result_as_merging() {
        let map = |data| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data});
        let data = [json!({"a": "1"}), json!({"a": "2"}), json!({"a": "1", "b": "1"})];
        compare_random_writes("/api/v1/namespaces/default/configmaps/m", &data.map(map)).await;
    }

    /// Tests the cache of no-op applies on a Deployment, which has defaults, keyed lists, and quantities that the server normalizes.
    #[tokio::test]
    async fn skipping_the_merge_of_a_repeated_no_op_apply_gives_the_same_deployment_as_merging() {
        let deployment = |container| {
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {
                "selector": {"matchLabels": {"a": "b"}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}},
            }})
        };
        let containers = [
            json!({"name": "a", "image": "a:1"}),
            json!({"name": "a", "image": "a:2", "imagePullPolicy": "", "ports": [{"containerPort": 80}]}),
            json!({"name": "b", "image": "b:1", "resources": {"limits": {"cpu": "0.5"}}}),
        ];
        compare_random_writes("/apis/apps/v1/namespaces/default/deployments/d", &containers.map(deployment)).await;
    }

    async fn compare_random_writes(object_path: &str, choices: &[Value]) {
        let (remembering, plain) = (Cluster::start().await, Cluster::start().await);
        let mut random = StdRng::seed_from_u64(1);
        for step in 0..200 {
            let object = choices[random.random_range(0..choices.len())].clone();
            let path = format!("{object_path}?fieldManager=m{}", random.random_range(0..2));
            let (verb, path, media, body) = match random.random_range(0..10) {
                0 => (Verb::Delete, object_path.to_owned(), JSON, Value::Null),
                1 => (Verb::Patch, path, MERGE, object),
                2..6 => (Verb::Patch, format!("{path}&force=true"), APPLY, object),
                _ => (Verb::Patch, path, APPLY, object),
            };
            for _ in 0..random.random_range(1..5) {
                *plain.server.core().unchanged_applies.0.lock() = Lru::new(APPLIES_LIMIT);
                assert_eq!(
                    comparable(remembering.ask(verb, &path, media, &body).await),
                    comparable(plain.ask(verb, &path, media, &body).await),
                    "step {step}: {path} {body}"
                );
            }
        }
    }

    #[tokio::test]
    async fn cached_no_op_apply_is_merged_again_after_a_schema_change() {
        const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        const THINGS: &str = "/apis/example.com/v1/things";
        let crd = |size: &str| {
            let schema = json!({"type": "object", "properties": {"size": {"type": size}}});
            json!({"metadata": {"name": "things.example.com"}, "spec": {
                "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            }})
        };
        let cluster = Cluster::start().await;
        cluster.post(CRDS, &crd("integer")).await;
        while cluster.ask(Verb::Get, THINGS, JSON, &Value::Null).await.is_err() {
            tokio::task::yield_now().await;
        }
        let thing = json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": "a"}, "size": 1});
        let path = format!("{THINGS}/a?fieldManager=m");
        for _ in 0..3 {
            let outcome = cluster.ask(Verb::Patch, &path, APPLY, &thing).await;
            outcome.expect("applied");
        }
        let (crd_path, changed) = (format!("{CRDS}/things.example.com"), crd("string"));
        let outcome = cluster.ask(Verb::Patch, &crd_path, MERGE, &changed).await;
        outcome.expect("changed");
        let outcome = cluster.ask(Verb::Patch, &path, APPLY, &thing).await;
        let (_, message) = outcome.expect_err("the size is no string");
        assert!(message.contains("typed patch object"), "{message}");
    }

    #[tokio::test]
    async fn admission_can_still_reject_a_cached_no_op_apply() {
        const ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/r?fieldManager=m";
        let cluster = Cluster::start().await;
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": {"name": "r", "labels": {"a": "b"}}});
        for _ in 0..3 {
            cluster.ask(Verb::Patch, ROLE, APPLY, &role).await.expect("applied");
        }
        let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["roles"]});
        let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]});
        let binding = json!({"policyName": "deny", "validationActions": ["Deny"]});
        for (plural, spec) in [("policies", policy), ("policybindings", binding)] {
            let path = format!("/apis/admissionregistration.k8s.io/v1/validatingadmission{plural}");
            cluster.post(&path, &json!({"metadata": {"name": "deny"}, "spec": spec})).await;
        }
        let outcome = cluster.ask(Verb::Patch, ROLE, APPLY, &role).await;
        assert_eq!(outcome.expect_err("denied").0, 422);
    }
}
