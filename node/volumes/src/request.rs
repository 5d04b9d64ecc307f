//! The request that a volume plugin gets to set up a volume.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Pod, Volume};
use node_core::fieldref::NodeFields;
use node_core::objects::Sources;

use super::Volumes;
use crate::pod_size::PodSize;

/// A request to set up one volume of a pod.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) volumes: &'a Volumes,
    pub(super) pod: &'a Pod,
    pub(super) volume: &'a Volume,
    pub(super) sources: &'a Sources,
    pub(super) node: &'a NodeFields,
    pub(super) pod_size: &'a PodSize,
    /// The name of the volume plugin that handles the volume.
    pub(super) plugin: &'static str,
}

impl Request<'_> {
    /// The volume's own directory, named as the kubelet names it.
    pub(super) fn directory(&self) -> PathBuf {
        directory(&self.volumes.pod_dir(node_core::spec::uid(self.pod)), self.plugin, &self.volume.name)
    }
}

pub(super) fn directory(pod_dir: &Path, plugin: &str, volume: &str) -> PathBuf {
    pod_dir.join("volumes").join(format!("kubernetes.io~{plugin}")).join(volume)
}
