//! The volume plugins, one for each kind of volume that pods define. Each has a row in a table, and a file that sets its volumes up.
//!
//! Upstream: `pkg/volume/plugins.go`.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::Volume;

use super::request::Request;
use super::{Failure, Ready, claims, content, empty_dir, host_path};

type SetUpFuture<'a> = BoxFuture<'a, Result<Ready, Failure>>;

/// An in-tree volume plugin.
pub(super) struct VolumePlugin {
    /// The plugin's name, which is the kubelet's name for it without the prefix `kubernetes.io/`.
    pub(super) name: &'static str,
    is: fn(&Volume) -> bool,
    /// The function that sets the volume up, or brings it up to date. It is called again whenever something has changed.
    pub(super) set_up: for<'a> fn(Request<'a>) -> SetUpFuture<'a>,
}

const PLUGINS: &[VolumePlugin] = &[
    VolumePlugin {
        name: "host-path",
        is: |v| v.host_path.is_some(),
        set_up: |request| Box::pin(host_path::set_up(request)),
    },
    VolumePlugin {
        name: empty_dir::PLUGIN,
        is: |v| v.empty_dir.is_some(),
        set_up: |request| Box::pin(empty_dir::set_up(request)),
    },
    VolumePlugin {
        name: "configmap",
        is: |v| v.config_map.is_some(),
        set_up: |request| Box::pin(content::set_up(request)),
    },
    VolumePlugin { name: "secret", is: |v| v.secret.is_some(), set_up: |request| Box::pin(content::set_up(request)) },
    VolumePlugin {
        name: "downward-api",
        is: |v| v.downward_api.is_some(),
        set_up: |request| Box::pin(content::set_up(request)),
    },
    VolumePlugin {
        name: "projected",
        is: |v| v.projected.is_some(),
        set_up: |request| Box::pin(content::set_up(request)),
    },
    VolumePlugin {
        name: "csi",
        is: |v| v.persistent_volume_claim.is_some() || v.ephemeral.is_some() || v.csi.is_some() || v.nfs.is_some(),
        set_up: |request| Box::pin(claims::set_up(request)),
    },
];

/// Returns the plugin for the volume's kind, if nodes support that kind.
pub(super) fn of(volume: &Volume) -> Option<&'static VolumePlugin> {
    PLUGINS.iter().find(|kind| (kind.is)(volume))
}
