//! Computes the files of configMap, secret, downwardAPI and projected volumes. Computing them needs no I/O, except for tokens and
//! certificates.
//!
//! Upstream: `pkg/volume/configmap`, `pkg/volume/secret`, `pkg/volume/downwardapi`, `pkg/volume/projected`.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, KeyToPath, Pod, VolumeProjection};
use k8s_openapi::jiff;
use node_core::fieldref::NodeFields;
use node_core::objects::Sources;
use node_core::{fieldref, spec};

use super::atomic::{File, Files};
use super::{Failure, OperationError, Ready, atomic, blocking, ownership, tmpfs};
use crate::empty_dir::tmpfs_size;
use crate::pod_certificates::{self, Credential};
use crate::request::Request;
use crate::trust_bundle::trust_anchors;

/// Permission bits of a volume's files unless the pod says otherwise.
const DEFAULT_MODE: i32 = 0o644;

/// The maximum total size of a volume's files, in MiB. A ConfigMap or Secret holds at most about 1 MiB, but a pod can project one of its
/// keys into thousands of files.
const MAX_MIB: usize = 32;

/// The total size in bytes of a volume's files, added up as the files are generated.
#[derive(Default)]
struct Size(usize);

impl Size {
    fn add(&mut self, bytes: usize) -> Result<(), OperationError> {
        self.0 += bytes;
        if self.0 <= MAX_MIB << 20 { Ok(()) } else { Err(OperationError::TooLarge { max_mib: MAX_MIB }) }
    }
}

/// The files that a volume's sources produce, with their refresh time and credentials.
#[derive(Default)]
struct Content {
    files: Files,
    /// The time at which a service account token in the volume's files must be renewed.
    refresh_at: Option<Timestamp>,
    /// The private keys and certificates that the volume's files contain. Each comes with the index of the projected volume's source that
    /// it belongs to.
    credentials: Vec<(usize, Arc<Credential>)>,
}

impl From<Files> for Content {
    fn from(files: Files) -> Self {
        Self { files, ..Self::default() }
    }
}

/// Sets up a volume whose files the agent generates, such as a ConfigMap or Secret volume. It writes the files, or brings them up to date.
pub(super) async fn set_up(request: Request<'_>) -> Result<Ready, Failure> {
    let Request { volumes, pod, volume, node, .. } = request;
    request.pod_size.check()?;
    let Content { files, refresh_at, credentials } = content(request).await?;
    request.pod_size.add(files.values().map(|file| file.data.len()))?;
    let group = spec::security_context(pod).and_then(|c| c.fs_group);
    // What is secret never reaches a disk.
    let in_memory = volume.config_map.is_none();
    let size = tmpfs_size(pod, 0, node.memory_bytes);
    let path = request.directory();
    let at = path.clone();
    let (pod_dir, name) = (volumes.pod_dir(spec::uid(pod)), volume.name.clone());
    blocking(move || {
        pod_certificates::save(&pod_dir, &name, &credentials)?;
        let is_new = !at.exists();
        std::fs::create_dir_all(&at)?;
        if in_memory {
            tmpfs::mount(&at, size)?;
        } else if is_new {
            ownership::open_to_all(&at)?;
        }
        atomic::write(&at, &files, group).map_err(Into::into)
    })
    .await?;
    Ok(Ready { path, refresh_at, ..Ready::default() })
}

async fn content(request: Request<'_>) -> Result<Content, OperationError> {
    let Request { pod, volume, sources, node, .. } = request;
    if let Some(v) = &volume.config_map {
        let optional = v.optional == Some(true);
        let mode = v.default_mode.unwrap_or(DEFAULT_MODE);
        let items = v.items.as_deref().unwrap_or_default();
        return Ok(config_map(sources, &v.name, items, optional, mode)?.into());
    }
    if let Some(v) = &volume.secret {
        let optional = v.optional == Some(true);
        let mode = v.default_mode.unwrap_or(DEFAULT_MODE);
        let name = v.secret_name.as_deref().unwrap_or_default();
        let items = v.items.as_deref().unwrap_or_default();
        return Ok(secret(sources, name, items, optional, mode)?.into());
    }
    if let Some(v) = &volume.downward_api {
        let mode = v.default_mode.unwrap_or(DEFAULT_MODE);
        return Ok(downward(pod, v.items.as_deref().unwrap_or_default(), mode, node)?.into());
    }
    let projected = volume.projected.clone().unwrap_or_default();
    let mode = projected.default_mode.unwrap_or(DEFAULT_MODE);
    let (mut all, mut size) = (Content::default(), Size::default());
    for (index, source) in projected.sources.iter().flatten().enumerate() {
        let one = projection(request, index, source, mode).await?;
        size.add(one.files.values().map(|file| file.data.len()).sum())?;
        all.files.extend(one.files);
        all.credentials.extend(one.credentials);
        all.refresh_at = all.refresh_at.into_iter().chain(one.refresh_at).min();
    }
    Ok(all)
}

async fn projection(
    request: Request<'_>,
    index: usize,
    source: &VolumeProjection,
    mode: i32,
) -> Result<Content, OperationError> {
    let Request { volumes, pod, volume, sources, node, .. } = request;
    let file = |(path, text): (String, String)| (path, private_file(pod, text, mode));
    if let Some(s) = &source.config_map {
        let items = s.items.as_deref().unwrap_or_default();
        return Ok(config_map(sources, &s.name, items, s.optional == Some(true), mode)?.into());
    }
    if let Some(s) = &source.secret {
        let items = s.items.as_deref().unwrap_or_default();
        return Ok(secret(sources, &s.name, items, s.optional == Some(true), mode)?.into());
    }
    if let Some(s) = &source.downward_api {
        return Ok(downward(pod, s.items.as_deref().unwrap_or_default(), mode, node)?.into());
    }
    if let Some(s) = &source.service_account_token {
        let (token, refresh_at) = volumes.tokens.get(pod, s).await?;
        return Ok(Content {
            files: Files::from([file((s.path.clone(), token))]),
            refresh_at: Some(refresh_at),
            credentials: Vec::new(),
        });
    }
    if let Some(s) = &source.cluster_trust_bundle {
        let anchors = trust_anchors(s, &sources.trust_bundles)?;
        return Ok(Files::from([file((s.path.clone(), anchors))]).into());
    }
    if let Some(s) = &source.pod_certificate {
        let credential = volumes.certificates.get(pod, &volume.name, index).await?;
        return Ok(Content {
            files: credential.files(s).into_iter().map(file).collect(),
            refresh_at: None,
            credentials: vec![(index, credential)],
        });
    }
    // The API server leaves an empty source where it has dropped a field whose feature is off.
    if *source == VolumeProjection::default() {
        Ok(Content::default())
    } else {
        Err(OperationError::UnsupportedProjection)
    }
}

/// Builds a volume file with the content `text` that only the pod's user or its fsGroup may read. If the pod specifies neither a user for
/// all its containers nor an fsGroup, the file gets the given `mode` instead.
fn private_file(pod: &Pod, text: String, mode: i32) -> File {
    let user = common_user(pod);
    let group = spec::security_context(pod).and_then(|c| c.fs_group);
    let is_known = user.is_some() || group.is_some();
    File { data: text.into_bytes(), mode: if is_known { 0o600 } else { mode as u32 }, uid: user }
}

/// The user that all containers run as, if it is the same for all.
fn common_user(pod: &Pod) -> Option<i64> {
    let mut users = spec::all_containers(pod).map(|c| spec::run_as_user(pod, c));
    let first = users.next()??;
    users.all(|u| u == Some(first)).then_some(first)
}

/// Builds a volume's files from the keys of `data` that `items` names, or from all keys if there are no items.
fn pick(
    data: &BTreeMap<String, Vec<u8>>,
    items: &[KeyToPath],
    optional: bool,
    mode: i32,
    kind: &'static str,
) -> Result<Files, OperationError> {
    let file = |data: &[u8], mode: i32| File { data: data.to_vec(), mode: mode as u32, uid: None };
    if items.is_empty() {
        return Ok(data.iter().map(|(key, value)| (key.clone(), file(value, mode))).collect());
    }
    let (mut files, mut size) = (Files::new(), Size::default());
    for item in items {
        match data.get(&item.key) {
            Some(value) => {
                size.add(value.len())?;
                files.insert(item.path.clone(), file(value, item.mode.unwrap_or(mode)));
            }
            None if optional => {}
            None => {
                return Err(OperationError::KeyNotFound { kind, key: item.key.clone() });
            }
        }
    }
    Ok(files)
}

fn config_map(
    sources: &Sources,
    name: &str,
    items: &[KeyToPath],
    optional: bool,
    mode: i32,
) -> Result<Files, OperationError> {
    let Some(map) = sources.config_maps.get(name) else {
        return if optional {
            Ok(Files::new())
        } else {
            Err(OperationError::ObjectNotFound { kind: "configmap", name: name.into() })
        };
    };
    let texts = map.data.iter().flatten().map(|(k, v)| (k.clone(), v.clone().into_bytes()));
    let binary = map.binary_data.iter().flatten().map(|(k, v)| (k.clone(), v.0.clone()));
    pick(&texts.chain(binary).collect(), items, optional, mode, "config")
}

fn secret(
    sources: &Sources,
    name: &str,
    items: &[KeyToPath],
    optional: bool,
    mode: i32,
) -> Result<Files, OperationError> {
    let Some(secret) = sources.secrets.get(name) else {
        return if optional {
            Ok(Files::new())
        } else {
            Err(OperationError::ObjectNotFound { kind: "secret", name: name.into() })
        };
    };
    let data = secret.data.iter().flatten().map(|(k, v)| (k.clone(), v.0.clone())).collect();
    pick(&data, items, optional, mode, "secret")
}

fn downward(pod: &Pod, items: &[DownwardAPIVolumeFile], mode: i32, node: &NodeFields) -> Result<Files, OperationError> {
    let (mut files, mut size) = (Files::new(), Size::default());
    for item in items {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(selector), _) => fieldref::field(pod, selector, node)?,
            (None, Some(selector)) => {
                fieldref::resource(pod, selector, selector.container_name.as_deref().unwrap_or_default(), node)?
            }
            (None, None) => continue,
        };
        size.add(text.len())?;
        let mode = item.mode.unwrap_or(mode) as u32;
        files.insert(item.path.clone(), File { data: text.into_bytes(), mode, uid: None });
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    #[test]
    fn config_map_volume_files_honor_items_and_modes_and_a_missing_key_or_source_is_an_error() {
        let map: ConfigMap = serde_json::from_value(json!({"data": {"a": "1", "b": "2"}})).expect("a map");
        let sources = Sources { config_maps: [("m".to_string(), map.into())].into(), ..Default::default() };
        let item = |key: &str| KeyToPath { key: key.into(), path: format!("p/{key}"), mode: Some(0o600), user: None };
        let all = config_map(&sources, "m", &[], false, 0o644).expect("files");
        assert_eq!(all.keys().collect::<Vec<_>>(), ["a", "b"]);
        let one = config_map(&sources, "m", &[item("a")], false, 0o644).expect("files");
        assert_eq!(one.get("p/a").map(|f| f.mode), Some(0o600));
        let missing = config_map(&sources, "m", &[item("x")], false, 0o644);
        assert_eq!(missing.expect_err("no key").to_string(), "configmap references non-existent config key: x");
        assert_eq!(
            config_map(&sources, "x", &[], false, 0o644).expect_err("no map").to_string(),
            "configmap \"x\" not found"
        );
        assert_eq!(config_map(&sources, "x", &[], true, 0o644).expect("optional"), Files::new());
    }

    #[test]
    fn volume_that_repeats_one_key_beyond_the_size_limit_is_rejected() {
        let data = BTreeMap::from([("key".to_owned(), vec![0; 1 << 20])]);
        let item = |n: usize| KeyToPath { key: "key".into(), path: n.to_string(), mode: None, user: None };
        let items: Vec<_> = (0..=MAX_MIB).map(item).collect();
        assert!(pick(&data, &items[1..], false, 0, "config").is_ok());
        assert!(pick(&data, &items, false, 0, "config").is_err());
    }
}
