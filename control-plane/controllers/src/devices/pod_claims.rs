//! The controller that gives pods their ResourceClaims. It creates the claims that come from templates, and records their names in the
//! pod's status. It also reserves allocated claims for pods that were bound to their node without the scheduler.
//!
//! Upstream: `pkg/controller/resourceclaim/controller.go`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api_client::devices::{
    ClaimName, allocation, can_be_reserved, is_made_for, is_reserved_for, owner_reference, owning_pod, pod_claims,
    reserve_for,
};
use api_client::{Change, EventType, Informer, ObjectKey, Patch};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue};
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_active, is_namespace_terminating, node_name};

/// The annotation on a generated ResourceClaim that names the entry of the pod's `spec.resourceClaims` for which the claim was created.
const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";
/// The maximum length of a `generateName`, so that generated names have at most 63 characters.
const PREFIX_LIMIT: usize = 57;
/// The name of the index of pods by the claims and templates that their spec names.
const BY_SOURCE: &str = "resource claim source";

/// The names of the ResourceClaims that were created in this leadership term. They are keyed by the pod's UID, and then by the name of the
/// entry in the pod's `resourceClaims`. The informer may not show these claims yet.
type Created = Mutex<HashMap<String, BTreeMap<String, String>>>;

/// Starts the controller that gives pods their ResourceClaims. Its queue holds the keys of pods.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let pods = context.informer::<Pod>();
    let claims = context.informer::<ResourceClaim>();
    let templates = context.informer::<ResourceClaimTemplate>();
    pods.add_index(BY_SOURCE, sources);
    let created = Arc::<Created>::default();
    let (keys, names) = (queue.clone(), created.clone());
    pods.on_change(move |change| match change {
        _ if pod_claims(change.object()).is_empty() => {}
        Change::Applied { new, .. } => keys.add(ObjectKey::of(new.as_ref())),
        Change::Deleted(pod) => drop(names.lock().remove(pod.uid())),
    });
    let (keys, users) = (queue.clone(), pods.clone());
    claims.on_change(move |change| {
        let claim = change.object().as_ref();
        enqueue_users(&users, &ObjectKey::of(claim), &keys);
        if let Some(pod) = owning_pod(claim) {
            keys.add(ObjectKey::new(claim.namespace(), &pod.name));
        }
    });
    let (keys, users) = (queue.clone(), pods.clone());
    templates.on_change(move |change| enqueue_users(&users, &ObjectKey::of(change.object().as_ref()), &keys));
    Arc::new(PodClaims { context: context.clone(), pods, claims, templates, created })
}

fn sources(pod: &Pod) -> Vec<String> {
    let names = pod_claims(pod).iter().filter_map(|entry| {
        let template = entry.resource_claim_template_name.as_ref();
        entry.resource_claim_name.as_ref().or(template)
    });
    names.map(|name| format!("{}/{name}", pod.namespace())).collect()
}

fn enqueue_users(pods: &Informer<Pod>, source: &ObjectKey, queue: &Queue) {
    for pod in pods.by_index(BY_SOURCE, &source.to_string()) {
        queue.add(ObjectKey::of(pod.as_ref()));
    }
}

struct PodClaims {
    context: Context,
    pods: Informer<Pod>,
    claims: Informer<ResourceClaim>,
    templates: Informer<ResourceClaimTemplate>,
    created: Arc<Created>,
}

#[dyn_async]
impl Controller for PodClaims {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(pod) = self.pods.get(key).filter(|pod| is_active(pod)) else {
            return Ok(());
        };
        let mut statuses = Vec::new();
        for entry in pod_claims(&pod) {
            match self.generated(&pod, entry).await {
                Ok(Some(name)) if ClaimName::of(&pod, entry).known() != Some(&name) => {
                    statuses.push(json!({"name": entry.name, "resourceClaimName": name}));
                }
                Ok(_) => {}
                Err(error) => {
                    let message = format!("PodResourceClaim {}: {error}", entry.name);
                    let recorder = &self.context.recorder;
                    recorder.record(&pod, EventType::Warning, "FailedResourceClaimCreation", message);
                    return Err(error);
                }
            }
        }
        if !statuses.is_empty() {
            let patch = json!({"metadata": {"uid": pod.uid()}, "status": {"resourceClaimStatuses": statuses}});
            let (client, patch) = (&self.context.client, Patch::Strategic(patch));
            client.send_patch::<Pod>(key.namespace(), &key.name, "status", &patch).await?;
        }
        match node_name(&pod) {
            "" => Ok(()),
            _ => self.reserve(&pod).await,
        }
    }
}

impl PodClaims {
    /// Returns the name of the ResourceClaim that is generated from a template for `entry`, an item of the pod's `resourceClaims`. Creates
    /// the claim if it does not exist. Returns `None` if the entry needs no generated claim.
    async fn generated(&self, pod: &Pod, entry: &PodResourceClaim) -> Outcome<Option<String>> {
        let named = ClaimName::of(pod, entry);
        let template = entry.resource_claim_template_name.as_deref();
        let Some(template) = template.filter(|_| named != ClaimName::Unneeded) else {
            return Ok(None);
        };
        let created = self.created.lock().get(pod.uid()).and_then(|names| names.get(&entry.name).cloned());
        for name in named.known().into_iter().chain(created.as_deref()) {
            if self.exists(pod, name).await? {
                return Ok(Some(name.to_owned()));
            }
        }
        // A leader that made it ended before it wrote the pod's status.
        let mut owned = self.claims.by_owner(pod.uid()).into_iter();
        let is_it = |claim: &Arc<ResourceClaim>| {
            claim.namespace() == pod.namespace()
                && is_made_for(claim, pod)
                && claim.annotation(POD_CLAIM_NAME) == Some(&entry.name)
        };
        if let Some(claim) = owned.find(is_it) {
            return Ok(Some(claim.name().to_owned()));
        }
        let Some(found) = self.templates.get(&ObjectKey::new(pod.namespace(), template)) else {
            return Err(Error::NotReady(format!(
                "resource claim template \"{template}\": resourceclaimtemplate.resource.k8s.io \"{template}\" not found"
            )));
        };
        let claim = from_template(pod, &entry.name, &found);
        let claim = match self.context.client.create(Some(pod.namespace()), &claim).await {
            Ok(claim) => claim,
            Err(status) if is_namespace_terminating(&status) => return Ok(None),
            Err(status) => return Err(Error::Invalid(format!("create ResourceClaim: {status}"))),
        };
        // Under the lock, so that the pod's deletion is either seen here or removes the entry afterwards.
        let mut created = self.created.lock();
        if self.pods.get(&ObjectKey::of(pod)).is_some_and(|now| now.uid() == pod.uid()) {
            let names = created.entry(pod.uid().to_owned()).or_default();
            names.insert(entry.name.clone(), claim.name().to_owned());
        }
        Ok(Some(claim.name().to_owned()))
    }

    /// Returns whether a claim of this name exists and belongs to the pod. If the informer lacks it, the API is asked, because only the API
    /// can confirm its absence.
    async fn exists(&self, pod: &Pod, name: &str) -> Outcome<bool> {
        if let Some(claim) = self.claims.get(&ObjectKey::new(pod.namespace(), name)) {
            return Ok(is_made_for(&claim, pod));
        }
        match self.context.client.get(Some(pod.namespace()), name).await {
            Ok(claim) => Ok(is_made_for(&claim, pod)),
            Err(status) if status.is_not_found() => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    async fn reserve(&self, pod: &Pod) -> Outcome {
        for entry in pod_claims(pod) {
            let name = ClaimName::of(pod, entry);
            let claim = name.known().and_then(|name| self.claims.get(&ObjectKey::new(pod.namespace(), name)));
            if let Some(claim) = claim
                && (matches!(name, ClaimName::Given(_)) || is_made_for(&claim, pod))
                && allocation(&claim).is_some()
                && !claim.is_deleting()
                && !is_reserved_for(&claim, pod)
                && can_be_reserved(&claim)
            {
                let mut claim = ResourceClaim::clone(&claim);
                reserve_for(&mut claim, pod);
                self.context.client.send_status(&claim, &claim.status).await?;
            }
        }
        Ok(())
    }
}

fn from_template(pod: &Pod, entry: &str, template: &ResourceClaimTemplate) -> ResourceClaim {
    let template = template.spec.clone().unwrap_or_default();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME.to_owned(), entry.to_owned());
    ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(name_prefix(pod.name(), entry)),
            annotations: Some(annotations),
            labels: metadata.labels,
            owner_references: Some(vec![owner_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// Builds the `generateName` of a ResourceClaim from the name of the pod and the name of the `entry` in its `resourceClaims`. If they are
/// too long together, both are shortened in proportion. Both names must be ASCII.
fn name_prefix(pod: &str, entry: &str) -> String {
    let whole = format!("{pod}-{entry}-");
    if whole.len() <= PREFIX_LIMIT {
        return whole;
    }
    let [pod, entry] = [pod, entry].map(|name| &name[..(name.len() * PREFIX_LIMIT / whole.len()).max(1)]);
    // A dot before a hyphen would make the name invalid.
    format!("{}-{entry}", pod.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pod_and_claim_names_are_shortened_proportionally_in_the_generated_name_prefix() {
        assert_eq!(name_prefix("web", "gpu"), "web-gpu-");
        let prefix = name_prefix(&"p".repeat(63), &"c".repeat(63));
        assert_eq!(prefix, format!("{}-{}", "p".repeat(28), "c".repeat(28)));
        assert!(name_prefix("p", &"c".repeat(63)).starts_with("p-c"));
        for length in 50..250 {
            let prefix = name_prefix(&"a.".repeat(125)[..length | 1], "entry");
            assert!(prefix.len() <= 58 && !prefix.contains(".-"), "{prefix}");
        }
    }
}
