//! Collects findings about the source cluster while its objects are converted, and decides whether the cluster can be imported.

use std::collections::{BTreeMap, BTreeSet};

use api_machinery::{Kind, ObjectExt, STORAGE_ROOT};
use bytes::Bytes;
use cluster_settings::{ClusterSettings, Values};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::components::{self, Component};
use crate::settings::Sources;
use crate::{Credentials, SettingsError, dependents};

pub(crate) type Counts = BTreeMap<String, u64>;

pub(crate) fn count(counts: &mut Counts, what: &str) {
    *counts.entry(what.to_owned()).or_default() += 1;
}

/// Why the cluster as a whole cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    #[error(
        "it holds no Kubernetes cluster: the namespace kube-system is missing. Pass the API server's --etcd-prefix if it had one, \
         or check the database's name in kine's --endpoint; `xebec snapshot restore` restores other data of etcd"
    )]
    NoCluster,
    /// The source cluster's Kubernetes version is too new, so its newer fields would be lost silently.
    #[error(
        "it is of Kubernetes 1.{minor}, and this Xebec reads up to {newest}: use a newer Xebec",
        newest = KubernetesVersion::NEWEST
    )]
    Newer { minor: u32 },
    #[error("the CA in --pki-dir is another cluster's: it is not in the ConfigMap kube-system/kube-root-ca.crt")]
    OtherCa,
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

/// What an import has found in the cluster that it imports: the numbers of objects that were moved, left out or unsupported, and facts such
/// as the cluster's add-ons and version.
#[derive(Default)]
pub struct Survey {
    pub(crate) moved: Counts,
    pub(crate) left_out: Counts,
    pub(crate) unsupported: Counts,
    pub(crate) no_longer_encrypted: BTreeSet<String>,
    /// The add-ons that were found in the cluster that is imported, each with the objects by which it was recognized.
    pub(crate) components: BTreeMap<&'static Component, BTreeSet<String>>,
    /// The changes that the operator must make, each with the objects that need it.
    pub(crate) changes: BTreeMap<&'static str, BTreeSet<String>>,
    pub(crate) sources: Sources,
    has_kube_system: bool,
    has_default_class: bool,
    has_local_class: bool,
    root_ca: Option<String>,
    /// The Kubernetes minor version of the cluster that is imported. It is the highest version that the cluster's kubelets, API servers or
    /// kubeadm configuration report, or that the kinds of its stored objects require.
    minor: u32,
}

impl Survey {
    pub(crate) fn note(&mut self, resource: &str, object: &Value) {
        count(&mut self.moved, resource);
        self.sources.note(resource, object);
        if let Some((component, place)) = components::find(resource, object) {
            self.components.entry(component).or_default().insert(place);
        }
        for change in dependents::changes(resource, object) {
            self.changes.entry(change).or_default().insert(components::kind_and_name(object));
        }
        match (resource, object.namespace(), object.name()) {
            ("namespaces", _, "kube-system") => self.has_kube_system = true,
            ("configmaps", "kube-system", "kube-root-ca.crt") => {
                self.root_ca = Some(object.text(&["data", "ca.crt"]).to_owned());
            }
            ("configmaps", "kube-system", "kubeadm-config") => {
                self.note_version(object.text(&["data", "ClusterConfiguration"]), "kubernetesVersion: v1.");
            }
            ("storageclasses", _, name) => {
                self.has_local_class |= name == "local";
                self.has_default_class |= api_machinery::is_default_storage_class(object);
            }
            ("nodes", ..) => self.note_version(object.text(&["status", "nodeInfo", "kubeletVersion"]), "v1."),
            ("pods", "kube-system", _) => {
                for container in object.list(&["spec", "containers"]) {
                    self.note_version(container.text(&["image"]), "kube-apiserver:v1.");
                }
            }
            _ => {}
        }
    }

    /// Records that the source cluster has an object of `kind`. This raises the source's assumed Kubernetes version to at least the first
    /// version that serves the kind by default. The source may really be older, and have enabled the kind explicitly.
    pub(crate) fn note_kind(&mut self, kind: &Kind) {
        let mut versions = KubernetesVersion::SUPPORTED.into_iter();
        let first = versions.find(|version| kind.is_served(Features::of(*version)));
        self.minor = self.minor.max(first.map_or(0, KubernetesVersion::minor));
    }

    fn note_version(&mut self, text: &str, before_minor: &str) {
        let minor = text.split_once(before_minor).and_then(|(_, rest)| rest.split('.').next()?.parse().ok());
        self.minor = self.minor.max(minor.unwrap_or(0));
    }

    /// Returns the store key and value of a StorageClass `local` that is not the default, for the import to add if the source cluster has
    /// no default class. Without it, Xebec's first start would create `local` as the default class, and claims without a class would no
    /// longer bind to the volumes that were prepared for them.
    pub fn local_class(&self) -> Option<(Bytes, Bytes)> {
        if self.has_default_class || self.has_local_class || self.sources.disables("local-storage") {
            return None;
        }
        let class = json!({
            "kind": "StorageClass",
            "apiVersion": "storage.k8s.io/v1",
            "metadata": {"name": "local", "uid": uuid::Uuid::new_v4().to_string(), "creationTimestamp": format!("{:.0}", jiff::Timestamp::now())},
            "provisioner": "local.xebec.io",
            "reclaimPolicy": "Delete",
            "allowVolumeExpansion": true,
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        Some((format!("{STORAGE_ROOT}/storageclasses/local").into(), class.to_string().into()))
    }

    /// Returns whether the cluster that is being imported has something that Xebec does not support.
    pub fn has_unsupported(&self) -> bool {
        !self.unsupported.is_empty()
    }

    /// Determines the settings of the new cluster. The values in `given` take precedence.
    pub fn conclude(&self, credentials: &Credentials, given: &Values) -> Result<ClusterSettings, SurveyError> {
        if !self.has_kube_system {
            return Err(SurveyError::NoCluster);
        }
        let minor = self.minor.max(KubernetesVersion::OLDEST.minor());
        let version = KubernetesVersion::from_minor(minor).ok_or(SurveyError::Newer { minor })?;
        if self.root_ca.as_ref().is_some_and(|trusted| !credentials.is_trusted_by(trusted)) {
            return Err(SurveyError::OtherCa);
        }
        Ok(ClusterSettings { kubernetes_version: version, ..self.sources.settings(credentials.is_k3s, given)? })
    }
}
