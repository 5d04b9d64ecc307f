//! CSI plugins: their registration on this node, the calls to them, and the node's CSINode object.
//!
//! Upstream: `pkg/volume/csi`.

mod calls;
mod csi_node;
mod plugin;
mod registration;

pub(super) use csi_node::CsiNode;
