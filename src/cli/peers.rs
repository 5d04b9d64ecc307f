//! Flags of `xebec store` about its cluster, named as etcd's.

use std::path::PathBuf;

use clap::{ArgAction, Args, ValueEnum};

#[derive(Args, Debug, Clone)]
pub struct PeerArgs {
    /// URLs to listen on for other members [default: http://localhost:2380, unless something else listens there].
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_peer_urls: Vec<String>,
    /// Peer URLs to advertise to other members.
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2380")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Initial members of the cluster, each as NAME=URL [default: this one].
    #[arg(long, value_name = "NAME=URL,…", value_delimiter = ',')]
    pub initial_cluster: Vec<String>,
    /// Whether this member bootstraps a new cluster, or was added to an existing one.
    #[arg(long, value_enum, default_value_t = ClusterState::New)]
    pub initial_cluster_state: ClusterState,
    /// Token that distinguishes clusters bootstrapped with the same URLs.
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// TLS certificate for the peer URLs, also presented to other members.
    #[arg(long, value_name = "FILE")]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file.
    #[arg(long, value_name = "FILE")]
    pub peer_key_file: Option<PathBuf>,
    /// CA for peer certificates; peers without a valid certificate are rejected.
    #[arg(long, value_name = "FILE")]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require peer certificates; implied by --peer-trusted-ca-file.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = super::boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true"
    )]
    pub peer_client_cert_auth: bool,
    /// Interval between the leader's heartbeats, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 100)]
    pub heartbeat_interval: u64,
    /// Time without a heartbeat after which another member takes over as leader, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 1000)]
    pub election_timeout: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    New,
    Existing,
}
