//! Validation of the volume sources that both pods and PersistentVolumes can use.
//!
//! Each has an entry in [`SOURCES`], in the order in which a PersistentVolume is checked. Most are served by migrated CSI drivers, or no
//! longer by any, but their fields are still validated. The sources that only pods can use are in `pod_checks::volumes`.
//!
//! Upstream: `pkg/apis/core/validation/validation.go`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::checks::{Errors, supported};
use super::names;

mod block;
mod cloud;
mod shared;

/// The kind of object that has a volume source: a pod or a PersistentVolume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeOwner<'n> {
    Pod,
    PersistentVolume { name: &'n str },
}

impl VolumeOwner<'_> {
    fn is_pod(self) -> bool {
        self == VolumeOwner::Pod
    }
}

type Check = fn(&Value, VolumeOwner<'_>, &FieldPath<'_>, &mut Errors);

/// The validation rules of one type of volume source.
struct Source {
    field: &'static str,
    /// The name of this volume source in error messages, which is not always its field name.
    shown: &'static str,
    /// The string and list fields that must not be empty in this type of volume source.
    required: &'static [&'static str],
    check: Check,
}

const fn source(field: &'static str, required: &'static [&'static str], check: Check) -> Source {
    Source { field, shown: field, required, check }
}

/// A no-op validator for the volume sources whose only rule is that their required fields are set.
fn nothing_more(_: &Value, _: VolumeOwner<'_>, _: &FieldPath<'_>, _: &mut Errors) {}

const SOURCES: &[Source] = &[
    source("hostPath", &["path"], host_path),
    Source { shown: "persistentDisk", ..source("gcePersistentDisk", &["pdName"], block::partition) },
    source("awsElasticBlockStore", &["volumeID"], block::partition),
    source("glusterfs", &["endpoints", "path"], shared::glusterfs),
    source("flocker", &[], shared::flocker),
    source("nfs", &["server", "path"], shared::nfs),
    source("rbd", &["monitors", "image"], nothing_more),
    source("quobyte", &[], shared::quobyte),
    source("cephfs", &["monitors"], nothing_more),
    source("iscsi", &["targetPortal"], block::iscsi),
    source("cinder", &["volumeID"], optional_secret),
    source("fc", &[], block::fibre_channel),
    source("flexVolume", &["driver"], flex_volume),
    source("azureFile", &["secretName", "shareName"], cloud::azure_file),
    source("vsphereVolume", &["volumePath"], nothing_more),
    source("photonPersistentDisk", &["pdID"], nothing_more),
    source("portworxVolume", &["volumeID"], nothing_more),
    source("azureDisk", &["diskName", "diskURI"], cloud::azure_disk),
    source("scaleIO", &["gateway", "system", "volumeName"], nothing_more),
    source("local", &["path"], local),
    source("storageos", &["volumeName"], storage_os),
    source("csi", &[], csi),
];

/// Returns the field names of all volume source types, in the order in which they are validated for a PersistentVolume.
pub(super) fn fields() -> impl Iterator<Item = &'static str> {
    SOURCES.iter().map(|source| source.field)
}

/// Validates the volume source in `field`, and returns whether that is a known source. `path` is the volume's own path.
pub(super) fn check(
    field: &str,
    value: &Value,
    holder: VolumeOwner<'_>,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) -> bool {
    let Some(source) = SOURCES.iter().find(|source| source.field == field) else {
        return false;
    };
    let path = path.child(source.shown);
    for field in source.required {
        if value.text(&[field]).is_empty() && value.list(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    }
    (source.check)(value, holder, &path, errors);
    true
}

/// Rejects a path that contains `..`, which would leave the directory that it must stay in.
pub(super) fn no_climbing(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if text.split('/').any(|step| step == "..") {
        errors.push(FieldError::invalid(path, text, "must not contain '..'"));
    }
}

const HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];

fn host_path(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let text = value.text(&["path"]);
    if text.is_empty() {
        return;
    }
    no_climbing(text, &path.child("path"), errors);
    let kind = value.text(&["type"]);
    supported(kind, &HOST_PATH_TYPES, &path.child("type"), errors);
}

fn local(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    no_climbing(value.text(&["path"]), &path.child("path"), errors);
}

/// Validates a volume source's optional `secretRef`, which names the Secret with the source's credentials. It must name a namespace too,
/// unless the volume is in a pod, whose Secret is always in the pod's namespace.
fn optional_secret(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(secret) = value.field(&["secretRef"]) else {
        return;
    };
    let path = path.child("secretRef");
    if secret.text(&["name"]).is_empty() {
        errors.push(FieldError::required(&path.child("name"), ""));
    }
    if !holder.is_pod() && secret.text(&["namespace"]).is_empty() {
        errors.push(FieldError::required(&path.child("namespace"), ""));
    }
}

fn storage_os(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    for field in ["volumeName", "volumeNamespace"] {
        let text = value.text(&[field]);
        if !text.is_empty() {
            names::label(text, &path.child(field), errors);
        }
    }
    optional_secret(value, holder, path, errors);
}

fn flex_volume(value: &Value, _: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    let options = value.map(&["options"]).into_iter().flatten();
    for (key, _) in options {
        let domain = key.split_once('/').map_or(key.as_str(), |(domain, _)| domain);
        let domain = format!(".{}", domain.to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let detail = "kubernetes.io and k8s.io namespaces are reserved";
            let path = path.child("options");
            errors.push(FieldError::invalid(&path.key(key), key.as_str(), detail));
        }
    }
}

fn csi(value: &Value, holder: VolumeOwner<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    names::driver(value.text(&["driver"]), &path.child("driver"), errors);
    if holder.is_pod() {
        let secret = value.field(&["nodePublishSecretRef"]);
        match secret.map(|secret| secret.text(&["name"])) {
            None => {}
            Some("") => {
                let path = path.child("nodePublishSecretRef.name");
                errors.push(FieldError::required(&path, ""));
            }
            Some(name) => names::subdomain(name, &path.child("name"), errors),
        }
        return;
    }
    if value.text(&["volumeHandle"]).is_empty() {
        errors.push(FieldError::required(&path.child("volumeHandle"), ""));
    }
    // That for staging is not checked upstream either.
    for field in
        ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"]
    {
        if let Some(secret) = value.field(&[field]) {
            names::secret_reference(secret, &path.child(field), errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const VOLUME: VolumeOwner<'static> = VolumeOwner::PersistentVolume { name: "v" };

    #[track_caller]
    fn wrong(field: &str, value: Value, holder: VolumeOwner<'_>, expected: &[&str]) {
        let mut errors = Errors::new();
        assert!(check(field, &value, holder, &FieldPath::root("spec"), &mut errors));
        let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
        assert_eq!(texts, expected, "{field} {value}");
    }

    #[test]
    fn every_volume_source_checks_its_required_fields() {
        for source in SOURCES {
            let mut errors = Errors::new();
            let path = FieldPath::root("spec");
            check(source.field, &json!({}), VOLUME, &path, &mut errors);
            assert!(!errors.is_empty(), "{}", source.field);
        }
    }

    #[test]
    fn volume_paths_may_not_contain_parent_references() {
        const MESSAGE: &str = "must not contain '..'";
        for field in ["hostPath", "local"] {
            let error = format!("spec.{field}.path: Invalid value: \"/a/../b\": {MESSAGE}");
            wrong(field, json!({"path": "/a/../b"}), VOLUME, &[&error]);
            wrong(field, json!({"path": "/a/..b"}), VOLUME, &[]);
        }
    }

    #[test]
    fn secret_reference_needs_a_namespace_in_a_persistent_volume_but_not_in_a_pod() {
        let disk = json!({"volumeID": "d", "secretRef": {"name": "s"}});
        wrong("cinder", disk.clone(), VolumeOwner::Pod, &[]);
        let error = "spec.cinder.secretRef.namespace: Required value";
        wrong("cinder", disk, VOLUME, &[error]);
        let disk = json!({"driver": "D.example.com", "volumeHandle": "h", "nodePublishSecretRef": {}});
        wrong(
            "csi",
            disk.clone(),
            VOLUME,
            &[
                "spec.csi.nodePublishSecretRef.name: Required value",
                "spec.csi.nodePublishSecretRef.namespace: Required value",
            ],
        );
        let error = "spec.csi.nodePublishSecretRef.name: Required value";
        wrong("csi", disk, VolumeOwner::Pod, &[error]);
    }

    #[test]
    fn flex_volume_options_in_the_kubernetes_io_and_k8s_io_namespaces_are_rejected() {
        let options = json!({"driver": "d", "options": {"fs.K8s.io/x": "1", "size": "2"}});
        wrong(
            "flexVolume",
            options,
            VolumeOwner::Pod,
            &[
                "spec.flexVolume.options[fs.K8s.io/x]: Invalid value: \"fs.K8s.io/x\": kubernetes.io and k8s.io namespaces \
               are reserved",
            ],
        );
    }
}
