//! Finds what version 0.7 would undo after a rollback, because it restores the objects of every manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use addons::EnforcedManifest;
use admin::errors::describe;
use anyhow::{Context, Result};
use api_machinery::{ObjectExt, ObjectMutExt};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams};
use kube::discovery::{ApiCapabilities, ApiResource, Scope, pinned_kind};
use kube::{Api, Client};
use serde_json::Value;
use tokio::time::timeout;

use super::Finding;

/// How long all comparisons may take. They call webhooks, which may be down.
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// Returns an obstacle for each object that would be created again or changed. What cannot be checked stops nothing.
pub async fn undone_by_rollback(client: &Client) -> Vec<Finding> {
    let mut survey = Survey { client, kinds: BTreeMap::new(), seen: BTreeSet::new(), findings: Vec::new() };
    if let Err(error) = timeout(TIME_LIMIT, survey.run()).await.context("the time has run out").flatten() {
        survey.findings.push(unchecked(describe(&error)));
    }
    survey.findings
}

pub fn unchecked(subject: String) -> Finding {
    let note = "Xebec 0.7 restores the objects of each manifest without a .skip file, and runs its deleted Jobs again. This was not checked";
    Finding { stops: false, note: note.to_owned(), subject }
}

struct Survey<'a> {
    client: &'a Client,
    /// The resource of each API version and kind, if it is served.
    kinds: BTreeMap<(String, String), Option<(ApiResource, ApiCapabilities)>>,
    /// The objects that an earlier file defines.
    seen: BTreeSet<(String, String)>,
    findings: Vec<Finding>,
}

impl Survey<'_> {
    async fn run(&mut self) -> Result<()> {
        let of_addons = ListParams::default().fields(&format!("type={}", addons::SECRET_TYPE));
        let mut manifests = Vec::new();
        for secret in Api::<Secret>::namespaced(self.client.clone(), "kube-system").list(&of_addons).await? {
            manifests.extend(addons::enforced_after_rollback(&serde_json::to_vec(&secret)?));
        }
        manifests.sort_by(|a, b| a.file.cmp(&b.file));
        for EnforcedManifest { file, objects, is_replaced } in manifests {
            let note = format!(
                "Xebec 0.7 would enforce {file}, so make it match the cluster, or run `touch 'DATA_DIR/server/manifests/{file}.skip'` on a master"
            );
            let obstacle = |subject: String| Finding { stops: true, note: note.clone(), subject };
            if is_replaced {
                self.findings.push(obstacle("a master's copy that is not in effect would be applied".into()));
            }
            for object in objects {
                let name = format!("{} {}", object.kind(), object.name());
                match self.effect(object).await {
                    Ok(effect) => {
                        self.findings.extend(effect.map(|effect| obstacle(format!("{name} would be {effect}"))))
                    }
                    // The message may quote the values of a Secret.
                    Err(_) => self.findings.push(unchecked(format!("{name} of {file}"))),
                }
            }
        }
        Ok(())
    }

    /// Returns what applying the object would do, if anything.
    async fn effect(&mut self, mut object: Value) -> Result<Option<&'static str>> {
        let Some((resource, capabilities)) = self.resource(&object).await? else {
            return Ok(None);
        };
        let namespace = object.remove_field(&["metadata", "namespace"]).unwrap_or_default();
        let namespace = match capabilities.scope {
            Scope::Cluster => "",
            Scope::Namespaced => namespace.as_str().filter(|name| !name.is_empty()).unwrap_or("default"),
        };
        let api = match namespace {
            "" => Api::<DynamicObject>::all_with(self.client.clone(), &resource),
            _ => Api::namespaced_with(self.client.clone(), namespace, &resource),
        };
        if !self
            .seen
            .insert((format!("{}.{}", resource.plural, resource.group), format!("{namespace}/{}", object.name())))
        {
            return Ok(None);
        }
        let Some(live) = api.get_opt(object.name()).await? else {
            return Ok(Some("created again"));
        };
        let parameters = PatchParams::apply(addons::FIELD_MANAGER).force().dry_run();
        let applied = api.patch(object.name(), &parameters, &Patch::Apply(&object)).await?;
        Ok((content(live)? != content(applied)?).then_some("changed"))
    }

    async fn resource(&mut self, object: &Value) -> Result<Option<(ApiResource, ApiCapabilities)>> {
        let key = (object.api_version().to_owned(), object.kind().to_owned());
        if !self.kinds.contains_key(&key) {
            let (group, version) = key.0.rsplit_once('/').unwrap_or(("", &key.0));
            let found = match pinned_kind(self.client, &GroupVersionKind::gvk(group, version, &key.1)).await {
                Err(kube::Error::Discovery(_)) => None,
                Err(kube::Error::Api(status)) if status.code == 404 => None,
                found => Some(found?),
            };
            self.kinds.insert(key.clone(), found);
        }
        Ok(self.kinds[&key].clone())
    }
}

/// Returns an object without its status, and without the metadata that only records who has written it.
fn content(object: DynamicObject) -> Result<Value> {
    let mut object = serde_json::to_value(object)?;
    object.remove_field(&["status"]);
    object
        .map_mut(&["metadata"])
        .retain(|field, _| !["generation", "managedFields", "resourceVersion"].contains(&&**field));
    object
        .map_mut(&["metadata", "annotations"])
        .retain(|name, _| !["xebec.io/addon", "xebec.io/addon-created"].contains(&&**name));
    Ok(object)
}
