//! Tests of `xebec store` with the clients and tools of etcd.

mod backup;
mod basics;
mod clients;
mod cluster;
mod disasters;
mod etcd_compare;
mod etcd_snapshots;
mod etcdctl;
mod etcdctl_cluster;
pub mod etcdctl_load;
mod etcdctl_members;
mod flags;
mod listen;
mod metrics;
mod mixed_versions;
mod users;
