//! Maps each type of volume source to its driver and to the parameters that are passed to that driver. It does no I/O.
//!
//! Volume types that need no external plugin have drivers that are built into the agent. Otherwise those drivers are treated like plugins.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, LocalVolumeSource, NFSVolumeSource, PersistentVolumeSpec,
    SecretReference, Volume,
};
use sha2::{Digest, Sha256};

use crate::driver::Context;

/// The driver of `nfs` volumes.
pub(crate) const NFS: &str = "kubernetes.io/nfs";
/// The driver of `local` volumes.
pub(crate) const LOCAL_PATH: &str = "kubernetes.io/local-volume";

/// A volume source, translated into a driver's name and the parameters that are passed to that driver.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Source {
    pub(super) driver: String,
    pub(super) handle: String,
    pub(super) context: Context,
    pub(super) fs_type: String,
    /// Whether the driver is a CSI plugin, whose CSIDriver object may configure how it is called.
    pub(super) is_plugin: bool,
    /// Whether the volume is remote, so that a server decides the ownership of its files.
    pub(super) is_remote: bool,
    pub(super) secrets: Secrets,
}

/// The references to the Secrets that are passed to a CSI driver, one each for staging, publishing and expanding a volume.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Secrets {
    pub(super) stage: Option<SecretReference>,
    pub(super) publish: Option<SecretReference>,
    pub(super) expand: Option<SecretReference>,
}

type Row = fn(&PersistentVolumeSpec) -> Option<Source>;

const PERSISTENT: &[Row] = &[
    |volume| volume.csi.as_ref().map(csi),
    |volume| volume.nfs.as_ref().map(nfs),
    |volume| volume.local.as_ref().map(local),
];

/// Returns the volume source of a PersistentVolume, or `None` if this node supports no source of its type.
pub(super) fn persistent(volume: &PersistentVolumeSpec) -> Option<Source> {
    PERSISTENT.iter().find_map(|row| row(volume))
}

/// Returns the volume source of an inline `csi` or `nfs` volume, which is defined in the pod's own spec. Returns `None` for other volumes.
pub(super) fn inline(pod_uid: &str, namespace: &str, volume: &Volume) -> Option<Source> {
    let ephemeral = volume.csi.as_ref();
    let ephemeral = ephemeral.map(|source| inline_csi(pod_uid, namespace, &volume.name, source));
    ephemeral.or_else(|| volume.nfs.as_ref().map(nfs))
}

fn csi(source: &CSIPersistentVolumeSource) -> Source {
    Source {
        driver: source.driver.clone(),
        handle: source.volume_handle.clone(),
        context: source.volume_attributes.clone().unwrap_or_default(),
        fs_type: source.fs_type.clone().unwrap_or_default(),
        is_plugin: true,
        is_remote: false,
        secrets: Secrets {
            stage: source.node_stage_secret_ref.clone(),
            publish: source.node_publish_secret_ref.clone(),
            expand: source.node_expand_secret_ref.clone(),
        },
    }
}

fn inline_csi(pod_uid: &str, namespace: &str, name: &str, source: &CSIVolumeSource) -> Source {
    let secret = source.node_publish_secret_ref.as_ref();
    let publish =
        secret.map(|secret| SecretReference { name: Some(secret.name.clone()), namespace: Some(namespace.into()) });
    Source {
        driver: source.driver.clone(),
        handle: format!("csi-{}", hex::encode(Sha256::digest(format!("{pod_uid}{name}")))),
        context: source.volume_attributes.clone().unwrap_or_default(),
        fs_type: source.fs_type.clone().unwrap_or_default(),
        is_plugin: true,
        is_remote: false,
        secrets: Secrets { publish, ..Secrets::default() },
    }
}

fn nfs(source: &NFSVolumeSource) -> Source {
    let context = [("server", &source.server), ("path", &source.path)];
    Source {
        driver: NFS.into(),
        handle: format!("{}:{}", source.server, source.path),
        context: context.map(|(key, value)| (key.into(), value.clone())).into(),
        is_remote: true,
        ..Source::default()
    }
}

fn local(source: &LocalVolumeSource) -> Source {
    Source {
        driver: LOCAL_PATH.into(),
        handle: source.path.clone(),
        context: [("path".into(), source.path.clone())].into(),
        fs_type: source.fs_type.clone().unwrap_or_default(),
        ..Source::default()
    }
}

/// The name of the VolumeAttachment of a volume and a node.
pub(super) fn attachment(source: &Source, node: &str) -> String {
    let of = format!("{}{}{node}", source.handle, source.driver);
    format!("csi-{}", hex::encode(Sha256::digest(of)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn persistent_volume_source_maps_to_a_driver_and_a_volume_handle() {
        let check = |spec: Value, expect: Option<(&str, &str)>| {
            let found = persistent(&serde_json::from_value(spec).expect("a volume"));
            let found = found.as_ref().map(|s| (s.driver.as_str(), &*s.handle));
            assert_eq!(found, expect);
        };
        check(json!({"csi": {"driver": "d", "volumeHandle": "h"}}), Some(("d", "h")));
        check(json!({"nfs": {"server": "s", "path": "/p"}}), Some((NFS, "s:/p")));
        check(json!({"local": {"path": "/p"}}), Some((LOCAL_PATH, "/p")));
        check(json!({"iscsi": {"iqn": "i", "lun": 1, "targetPortal": "t"}}), None);
    }

    /// Checks that attachment names and inline volume handles match upstream's, since external controllers compute the same names.
    #[test]
    fn attachment_names_and_inline_volume_handles_match_upstream() {
        let source = Source { driver: "driver".into(), handle: "handle".into(), ..Source::default() };
        let expect = hex::encode(Sha256::digest("handledrivernode"));
        assert_eq!(attachment(&source, "node"), format!("csi-{expect}"));
        let volume = json!({"name": "v", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "s"}}});
        let volume = serde_json::from_value(volume).expect("a volume");
        let source = inline("uid", "ns", &volume).expect("a source");
        assert_eq!(source.handle, format!("csi-{}", hex::encode(Sha256::digest("uidv"))));
        let secret = source.secrets.publish.expect("a secret");
        assert_eq!(secret.namespace.as_deref(), Some("ns"));
    }
}
