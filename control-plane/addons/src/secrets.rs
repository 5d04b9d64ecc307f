//! Stores add-ons as Secrets in `kube-system`. Secrets are used because manifests may contain passwords.

use std::collections::BTreeMap;

use api_client::{Client, DeleteOptions, RawEvent, Verb};
use api_machinery::{ObjectExt, Status, scan};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::addon::{Addon, UNKNOWN};
use crate::manifest::digest;

const NAMESPACE: &str = "kube-system";
/// The type of the Secrets that store add-ons.
pub const TYPE: &str = "xebec.io/addon";
const PREFIX: &str = "addon-";
/// The maximum number of characters of a file's name that appear in the name of its Secret.
const MAX_NAME: usize = 40;

/// All add-ons, by the names of their Secrets.
pub type Addons = BTreeMap<String, Addon>;
/// A receiver of the stored add-ons. Its value is `None` until all of them are loaded.
pub type Stored = watch::Receiver<Option<Addons>>;

pub fn name(file: &str) -> String {
    let plain = file.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{PREFIX}{:.MAX_NAME$}-{}", plain.trim_matches('-'), digest(file))
}

/// Returns a reference to the Secret in which the add-on manifest `file` is stored. Events about the file are recorded on that Secret.
pub fn reference(file: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".into()),
        kind: Some("Secret".into()),
        namespace: Some(NAMESPACE.into()),
        name: Some(name(file)),
        ..ObjectReference::default()
    }
}

/// Watches the add-ons' Secrets and publishes them to `stored`. Returns only if Secrets cannot be watched.
pub async fn watch(client: &Client, stored: watch::Sender<Option<Addons>>) {
    let Ok(mut events) = client.backend().watch_namespace("", "secrets", NAMESPACE) else {
        return;
    };
    let (mut addons, mut is_synced) = (Addons::new(), false);
    while let Some(event) = events.next().await {
        match &event {
            RawEvent::Synced => is_synced = true,
            RawEvent::Restarted => (addons, is_synced) = (Addons::new(), false),
            RawEvent::Applied { json, .. } | RawEvent::Deleted { json, .. } => {
                let Some(name) = own_name(json) else { continue };
                addons.remove(&name);
                if matches!(event, RawEvent::Applied { .. }) {
                    addons.extend(decode(json).map(|addon| (name, addon)));
                }
            }
        }
        stored.send_replace(is_synced.then(|| addons.clone()));
    }
}

fn own_name(secret: &[u8]) -> Option<String> {
    let name = scan::metadata_text(secret, "name").filter(|name| name.starts_with(PREFIX))?;
    (scan::metadata_text(secret, "namespace")? == NAMESPACE).then(|| name.into_owned())
}

pub fn decode(secret: &[u8]) -> Option<Addon> {
    let secret: Value = serde_json::from_slice(secret).ok()?;
    let data = |key: &str| BASE64_STANDARD.decode(secret.text(&["data", key])).ok();
    let state: Value = serde_json::from_slice(&data("state.json")?).ok()?;
    let has_digests = state.get("applied").is_some();
    let mut addon = Addon {
        manifest: data("objects.json.gz")?.into(),
        resource_version: secret.resource_version().to_owned(),
        ..serde_json::from_value(state).ok()?
    };
    if !has_digests {
        // Version 0.7 wrote it, which neither records nor keeps what was applied.
        let jobs = addon.inventory.iter().filter(|id| id.is_job());
        addon.applied = jobs.map(|id| (id.key(), UNKNOWN.to_owned())).collect();
    }
    (secret["type"] == TYPE && secret.name() == name(&addon.file)).then_some(addon)
}

/// Returns whether the add-on's Secret is still the one that was read. The watch may lag behind a write.
pub async fn is_current(client: &Client, addon: &Addon) -> Result<bool, Status> {
    let stored = client.get::<Secret>(Some(NAMESPACE), &name(&addon.file)).await?;
    Ok(stored.metadata.resource_version.as_ref() == Some(&addon.resource_version))
}

/// Saves the add-on to its Secret. Fails with 409 if another master has written the Secret since it was read.
pub async fn save(client: &Client, addon: &mut Addon) -> Result<(), Status> {
    let name = name(&addon.file);
    if addon.is_gone() {
        let options =
            DeleteOptions { resource_version: Some(addon.resource_version.clone()), ..DeleteOptions::default() };
        return client.delete::<Secret>(Some(NAMESPACE), &name, &options).await;
    }
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "resourceVersion": addon.resource_version},
        "type": TYPE,
        "data": {
            "state.json": BASE64_STANDARD.encode(json!(addon).to_string()),
            "objects.json.gz": BASE64_STANDARD.encode(&addon.manifest),
        },
    });
    let all = format!("/api/v1/namespaces/{NAMESPACE}/secrets");
    let (verb, path) =
        if addon.resource_version.is_empty() { (Verb::Post, all) } else { (Verb::Put, format!("{all}/{name}")) };
    let saved = client.raw(verb, path, "application/json", secret.to_string().into()).await?;
    addon.resource_version = crate::objects::resource_version(&saved)?;
    Ok(())
}
