//! Computes the files of configMap, secret, downwardAPI and projected volumes. Computing them needs no I/O, except for tokens and
//! certificates.
//!
//! Upstream: `pkg/volume/configmap`, `pkg/volume/secret`, `pkg/volume/downwardapi`, `pkg/volume/projected`.

use std::collections::BTreeMap;
use std::sync::Arc;

use features::Gate;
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

/// The permission bits and the owner of a volume's file.
#[derive(Clone, Copy)]
struct Access {
    mode: i32,
    user: Option<i64>,
    /// Whether the fields `user` and `defaultUser` take effect.
    has_user_fields: bool,
}

impl Access {
    /// Returns this with the `mode` and the `user` of a volume or of one of its items, where they are set.
    fn with(self, mode: Option<i32>, user: Option<i64>) -> Access {
        Access { mode: mode.unwrap_or(self.mode), user: user.filter(|_| self.has_user_fields).or(self.user), ..self }
    }

    /// Returns this for a credential, which only its owner or the pod's fsGroup may read. The owner defaults to the user of all the pod's
    /// containers. If there is neither an owner nor an fsGroup, the mode stays.
    fn private(self, pod: &Pod) -> Access {
        let user = self.user.or_else(|| common_user(pod));
        let group = spec::security_context(pod).and_then(|c| c.fs_group);
        Access { mode: if user.or(group).is_some() { 0o600 } else { self.mode }, user, ..self }
    }

    fn file(self, data: impl Into<Vec<u8>>) -> File {
        File { data: data.into(), mode: self.mode as u32, uid: self.user }
    }
}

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
            tmpfs::mount(&at, size, None)?;
        } else if is_new {
            ownership::open_to_all(&at)?;
        }
        atomic::write(&at, &files, group).map_err(Into::into)
    })
    .await?;
    Ok(Ready { path, refresh_at, ..Ready::default() })
}

async fn content(request: Request<'_>) -> Result<Content, OperationError> {
    let Request { volumes, pod, volume, sources, node, .. } = request;
    let has_user_fields = volumes.features.enabled(Gate::AtomicWriteVolumeUserFields);
    let default = Access { mode: DEFAULT_MODE, user: None, has_user_fields };
    if let Some(v) = &volume.config_map {
        let optional = v.optional == Some(true);
        let access = default.with(v.default_mode, v.default_user);
        let items = v.items.as_deref().unwrap_or_default();
        return Ok(config_map(sources, &v.name, items, optional, access)?.into());
    }
    if let Some(v) = &volume.secret {
        let optional = v.optional == Some(true);
        let access = default.with(v.default_mode, v.default_user);
        let name = v.secret_name.as_deref().unwrap_or_default();
        let items = v.items.as_deref().unwrap_or_default();
        return Ok(secret(sources, name, items, optional, access)?.into());
    }
    if let Some(v) = &volume.downward_api {
        let access = default.with(v.default_mode, v.default_user);
        return Ok(downward(pod, v.items.as_deref().unwrap_or_default(), access, node)?.into());
    }
    let projected = volume.projected.clone().unwrap_or_default();
    let access = default.with(projected.default_mode, projected.default_user);
    let (mut all, mut size) = (Content::default(), Size::default());
    for (index, source) in projected.sources.iter().flatten().enumerate() {
        let one = projection(request, index, source, access).await?;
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
    access: Access,
) -> Result<Content, OperationError> {
    let Request { volumes, pod, volume, sources, node, .. } = request;
    let private = |user| access.with(None, user).private(pod);
    if let Some(s) = &source.config_map {
        let items = s.items.as_deref().unwrap_or_default();
        return Ok(config_map(sources, &s.name, items, s.optional == Some(true), access)?.into());
    }
    if let Some(s) = &source.secret {
        let items = s.items.as_deref().unwrap_or_default();
        return Ok(secret(sources, &s.name, items, s.optional == Some(true), access)?.into());
    }
    if let Some(s) = &source.downward_api {
        return Ok(downward(pod, s.items.as_deref().unwrap_or_default(), access, node)?.into());
    }
    if let Some(s) = &source.service_account_token {
        let (token, refresh_at) = volumes.tokens.get(pod, s).await?;
        return Ok(Content {
            files: Files::from([(s.path.clone(), private(s.user).file(token))]),
            refresh_at: Some(refresh_at),
            credentials: Vec::new(),
        });
    }
    if let Some(s) = &source.cluster_trust_bundle {
        let anchors = trust_anchors(s, &sources.trust_bundles)?;
        return Ok(Files::from([(s.path.clone(), private(s.user).file(anchors))]).into());
    }
    if let Some(s) = &source.pod_certificate {
        let credential = volumes.certificates.get(pod, &volume.name, index).await?;
        return Ok(Content {
            files: credential.files(s).into_iter().map(|(path, text)| (path, private(s.user).file(text))).collect(),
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
    access: Access,
    kind: &'static str,
) -> Result<Files, OperationError> {
    if items.is_empty() {
        return Ok(data.iter().map(|(key, value)| (key.clone(), access.file(value.clone()))).collect());
    }
    let (mut files, mut size) = (Files::new(), Size::default());
    for item in items {
        match data.get(&item.key) {
            Some(value) => {
                size.add(value.len())?;
                files.insert(item.path.clone(), access.with(item.mode, item.user).file(value.clone()));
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
    access: Access,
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
    pick(&texts.chain(binary).collect(), items, optional, access, "config")
}

fn secret(
    sources: &Sources,
    name: &str,
    items: &[KeyToPath],
    optional: bool,
    access: Access,
) -> Result<Files, OperationError> {
    let Some(secret) = sources.secrets.get(name) else {
        return if optional {
            Ok(Files::new())
        } else {
            Err(OperationError::ObjectNotFound { kind: "secret", name: name.into() })
        };
    };
    let data = secret.data.iter().flatten().map(|(k, v)| (k.clone(), v.0.clone())).collect();
    pick(&data, items, optional, access, "secret")
}

fn downward(
    pod: &Pod,
    items: &[DownwardAPIVolumeFile],
    access: Access,
    node: &NodeFields,
) -> Result<Files, OperationError> {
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
        files.insert(item.path.clone(), access.with(item.mode, item.user).file(text));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;
    use serde_json::json;

    const ACCESS: Access = Access { mode: DEFAULT_MODE, user: None, has_user_fields: true };

    #[test]
    fn config_map_volume_files_honor_items_and_modes_and_a_missing_key_or_source_is_an_error() {
        let map: ConfigMap = serde_json::from_value(json!({"data": {"a": "1", "b": "2"}})).expect("a map");
        let sources = Sources { config_maps: [("m".to_string(), map.into())].into(), ..Default::default() };
        let item = |key: &str| KeyToPath { key: key.into(), path: format!("p/{key}"), mode: Some(0o600), user: None };
        let all = config_map(&sources, "m", &[], false, ACCESS).expect("files");
        assert_eq!(all.keys().collect::<Vec<_>>(), ["a", "b"]);
        let one = config_map(&sources, "m", &[item("a")], false, ACCESS).expect("files");
        assert_eq!(one.get("p/a").map(|f| f.mode), Some(0o600));
        let missing = config_map(&sources, "m", &[item("x")], false, ACCESS);
        assert_eq!(missing.expect_err("no key").to_string(), "configmap references non-existent config key: x");
        assert_eq!(
            config_map(&sources, "x", &[], false, ACCESS).expect_err("no map").to_string(),
            "configmap \"x\" not found"
        );
        assert_eq!(config_map(&sources, "x", &[], true, ACCESS).expect("optional"), Files::new());
    }

    #[test]
    fn volume_that_repeats_one_key_beyond_the_size_limit_is_rejected() {
        let data = BTreeMap::from([("key".to_owned(), vec![0; 1 << 20])]);
        let item = |n: usize| KeyToPath { key: "key".into(), path: n.to_string(), mode: None, user: None };
        let items: Vec<_> = (0..=MAX_MIB).map(item).collect();
        assert!(pick(&data, &items[1..], false, ACCESS, "config").is_ok());
        assert!(pick(&data, &items, false, ACCESS, "config").is_err());
    }

    #[test]
    fn owner_of_a_file_is_that_of_its_item_or_else_of_its_volume() {
        let data = BTreeMap::from([("key".to_owned(), Vec::new())]);
        let items = [("a", None), ("b", Some(7))].map(|(path, user)| KeyToPath {
            key: "key".into(),
            path: path.into(),
            mode: None,
            user,
        });
        let owners = |access: Access, items| {
            let files = pick(&data, items, false, access.with(None, Some(5)), "config").expect("files");
            Vec::from_iter(files.values().map(|file| file.uid))
        };
        assert_eq!(owners(ACCESS, &items[..]), [Some(5), Some(7)]);
        assert_eq!(owners(ACCESS, &[]), [Some(5)]);
        assert_eq!(owners(Access { has_user_fields: false, ..ACCESS }, &items), [None, None]);
    }

    #[test]
    fn credential_is_private_to_its_own_user_or_else_to_the_user_of_the_pod() {
        for (run_as, user, expected) in [
            (None, None, (0o644, None)),
            (Some(3), None, (0o600, Some(3))),
            (Some(3), Some(5), (0o600, Some(5))),
            (None, Some(5), (0o600, Some(5))),
        ] {
            let pod = json!({"spec": {"securityContext": {"runAsUser": run_as}, "containers": [{"name": "c"}]}});
            let file = ACCESS.with(None, user).private(&serde_json::from_value(pod).expect("a pod")).file("token");
            assert_eq!((file.mode, file.uid), expected);
        }
    }
}
