//! The settings of a master, node or witness that its installation and its checks depend on.

use std::io::ErrorKind;
use std::path::PathBuf;

use machine::service::Service;
use masters::join_token;
use masters::pre_shared::PreSharedToken;

/// The role that a machine is installed for (master, node or witness), with its settings.
pub struct Role {
    pub service: Service,
    pub data_dir: PathBuf,
    /// The node's name; `None` means the host name.
    pub node_name: Option<String>,
    /// The settings of the node agent; `None` for a machine that runs no pods.
    pub node: Option<Node>,
    /// The URL of the master through which the machine joins.
    pub master: Option<String>,
    /// The value of `--token`, which is never an empty string.
    pub token: Option<String>,
}

/// The settings of a machine's node agent.
pub struct Node {
    pub kubelet: kubelet_config::Settings,
    pub proxy_mode: node::ProxyMode,
    pub network_interface: Option<String>,
    pub self_fence: bool,
}

impl Role {
    /// Returns the name of the machine's Node and of its member of the store.
    pub(crate) fn name(&self) -> anyhow::Result<String> {
        self.node_name.clone().map_or_else(machine::node_name, Ok)
    }

    pub fn pre_shared_token(&self) -> Option<PreSharedToken> {
        self.token.as_ref()?.parse().ok()
    }

    /// Returns the role (server, witness or agent) in which this machine's join token must allow it to join.
    pub(crate) fn token_role(&self) -> join_token::Role {
        match self.service {
            Service::SERVER => join_token::Role::Server,
            Service::WITNESS => join_token::Role::Witness,
            _ => join_token::Role::Agent,
        }
    }

    /// Returns whether the machine is already part of a cluster. Also returns true if the current user may not read the data directory.
    pub fn has_begun(&self) -> bool {
        let exists = self.data_dir.join(self.service.marker()).try_exists();
        exists.unwrap_or_else(|error| error.kind() == ErrorKind::PermissionDenied)
    }
}
