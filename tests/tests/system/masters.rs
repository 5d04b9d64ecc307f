//! Several masters, joining, certificates and snapshots.

mod ca_rotation;
mod high_availability;
mod join;
mod kubeadm;
mod snapshots;
mod with_nodes;
mod witness;
