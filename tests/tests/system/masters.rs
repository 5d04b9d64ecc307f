//! System tests of clusters with several masters, and of joining, certificates and snapshots.

mod addresses;
mod ca_rotation;
pub(crate) mod continuous_backup;
mod high_availability;
mod import;
mod join;
mod kubeadm;
mod kubernetes_version;
mod latest;
mod pre_shared_token;
mod quota;
mod s3;
mod seaweedfs;
mod settings;
mod snapshots;
mod with_nodes;
mod witness;
