//! The errors of setting up and tearing down volumes. Messages that appear in Events use the kubelet's wording if the kubelet has the same
//! error.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use node_core::api;
use node_core::fieldref::FieldRefError;
use node_core::mounts::MountError;
use node_runtime::cri::describe;
use tonic::Status;

use super::FAILED_MOUNT;

/// The reason why a step of setting up or tearing down a volume failed. The message names neither the volume nor the pod; the caller adds
/// that.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    FieldRef(#[from] FieldRefError),
    /// A gRPC error from a CSI driver or the container runtime.
    #[error("{}", describe(.0))]
    Rpc(#[source] Box<Status>),
    #[error("no volume plugin matched")]
    NoPlugin,
    #[error("{kind} \"{name}\" not found")]
    ObjectNotFound { kind: &'static str, name: String },
    #[error("{}references non-existent {kind} key: {key}", if *kind == "config" { "configmap " } else { "" })]
    KeyNotFound { kind: &'static str, key: String },
    #[error("the volume's files exceed {max_mib} MiB together: list fewer items or sources")]
    TooLarge { max_mib: usize },
    #[error(
        "the files of the pod's ConfigMap, Secret, downward API and projected volumes exceed {max_mib} MiB together: mount fewer"
    )]
    PodTooLarge { max_mib: usize },
    #[error("projected volume source is not supported")]
    UnsupportedProjection,
    #[error("failed to fetch token: {}", api::message(.0))]
    Token(#[source] Box<kube::Error>),
    #[error("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {0:?} not found")]
    TrustBundleNotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoTrustBundles,
    #[error("credential bundle is not issued yet")]
    CertificateNotIssued,
    #[error(transparent)]
    Certificate(Arc<CertificateError>),
    #[error("unknown storage medium \"{0}\"")]
    UnknownMedium(String),
    #[error("medium {0}: hugePages storage requested, but there is no resource request for huge pages")]
    NoHugePages(String),
    #[error("medium: {0} can't be used if container requests multiple huge page sizes")]
    AmbiguousPageSize(String),
    #[error("failed to resize volume {volume}: its files may not fit into {bytes} bytes: {source}")]
    Resize { volume: String, bytes: i64, source: Box<node_core::mounts::MountError> },
    #[error("hostPath type check failed: {} is not a {expected}", path.display())]
    HostPathType { path: PathBuf, expected: &'static str },
    #[error("its path does not respond: check the file server or the program that is mounted there")]
    PathHangs,
    /// The error of a call whose outcome several callers get.
    #[error(transparent)]
    Shared(Arc<OperationError>),
    #[error("the container runtime does not report the layers of image {0}")]
    NoImageLayers(String),
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    DriverNotFound(String),
    #[error(
        "fetching {field} {namespace}/{name} failed: kubernetes.io/csi: failed to find the secret {name} in the \
         namespace {namespace} with error: {}",
        api::message(source)
    )]
    DriverSecret { field: &'static str, namespace: String, name: String, source: Box<kube::Error> },
    #[error("the pod has terminated")]
    PodTerminated,
    #[error("the agent is shutting down")]
    ShuttingDown,
}

impl From<Status> for OperationError {
    fn from(status: Status) -> Self {
        Self::Rpc(Box::new(status))
    }
}

/// Why a pod has not got a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("PodCertificateRequest {request} {}, reason={reason:?}, message={message:?}", if *is_denied { "was denied" } else { "failed" })]
    Refused { request: String, is_denied: bool, reason: String, message: String },
    #[error("unknown keyType {0:?}: use RSA3072, RSA4096, ECDSAP256, ECDSAP384, ECDSAP521 or ED25519")]
    KeyType(String),
    #[error("failed to generate a key: {0}")]
    Key(#[from] rcgen::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("failed to get the pod's service account: {}", api::message(.0))]
    ServiceAccount(#[source] Box<kube::Error>),
    #[error("failed to create a PodCertificateRequest: {}", api::message(.0))]
    Create(#[source] Box<kube::Error>),
    #[error("PodCertificateRequest {0} was deleted without an answer: check that its signer runs")]
    Deleted(String),
}

/// Why a volume is not ready, as the reason and message of an Event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeError {
    pub reason: &'static str,
    pub message: String,
}

/// A volume failure that becomes a [`VolumeError`] once the volume's name has been added where its message needs it.
#[derive(Debug)]
pub(super) enum Failure {
    /// An error in setting up a volume. It is reported in a `MountVolume.SetUp failed` message, with the name that the volume has in the
    /// pod's spec.
    SetUp(OperationError),
    /// A failure of a volume that already has the reason and the message for its Event. They are reported unchanged.
    Other { reason: &'static str, message: String },
}

impl<E: Into<OperationError>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::SetUp(error.into())
    }
}

impl Failure {
    pub(super) fn into_error(self, volume: &str) -> VolumeError {
        match self {
            Failure::SetUp(why) => VolumeError {
                reason: FAILED_MOUNT,
                message: format!("MountVolume.SetUp failed for volume \"{volume}\" : {why}"),
            },
            Failure::Other { reason, message } => VolumeError { reason, message },
        }
    }
}
