//! The flags of `xebec import`.

use std::path::PathBuf;

use clap::Args;
use cluster_settings::Values;

use super::host_name;
use super::snapshot::ClientTlsArgs;

#[derive(Args, Debug, Clone)]
pub struct ImportArgs {
    /// Snapshot of etcd, or k3s' SQLite file (/var/lib/rancher/k3s/server/db/state.db).
    #[arg(required_unless_present = "endpoints", conflicts_with_all = ["endpoints", "cacert", "cert"])]
    pub file: Option<PathBuf>,
    /// Read from this member of a running etcd, or from a kine that serves k3s' database, instead.
    #[arg(long, value_name = "URL")]
    pub endpoints: Option<String>,
    #[command(flatten)]
    pub tls: ClientTlsArgs,
    /// Directory with the old cluster's CAs and service-account key [default: server/tls of k3s if FILE is below its server/db, or
    /// /etc/kubernetes/pki].
    #[arg(long, value_name = "DIR")]
    pub pki_dir: Option<PathBuf>,
    /// The old API server's EncryptionConfiguration [default: cred/encryption-config.json beside k3s' --pki-dir].
    #[arg(long, value_name = "FILE")]
    pub encryption_provider_config: Option<PathBuf>,
    /// Data directory of the first master; it must hold no master yet [default: the installed service's, or /var/lib/xebec].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Read and check everything, print the report, and write nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Leave out what Xebec cannot serve, instead of failing.
    #[arg(long)]
    pub skip_unsupported: bool,
    /// Do not verify the checksum at the end of a snapshot.
    #[arg(long)]
    pub skip_hash_check: bool,
    /// The old API server's prefix for its keys.
    #[arg(long, value_name = "PREFIX", default_value = "/registry")]
    pub etcd_prefix: String,
    /// The old cluster's CIDR of pod IPs [default: what its objects tell].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    cluster_cidr: Option<String>,
    /// The old cluster's CIDR of Service IPs [default: what its objects tell].
    #[arg(long, value_name = "CIDR[,CIDR]")]
    service_cidr: Option<String>,
    /// The address of the old cluster's DNS [default: that of the Service kube-dns].
    #[arg(long, value_name = "IP[,IP]")]
    cluster_dns: Option<String>,
    /// The old cluster's DNS domain [default: what its objects tell, or cluster.local].
    #[arg(long, value_name = "DOMAIN", value_parser = host_name)]
    cluster_domain: Option<String>,
}

impl ImportArgs {
    /// The cluster settings that these flags name.
    pub fn settings(&self) -> Values {
        let all = [
            ("cluster-cidr", &self.cluster_cidr),
            ("service-cidr", &self.service_cidr),
            ("cluster-dns", &self.cluster_dns),
            ("cluster-domain", &self.cluster_domain),
        ];
        all.into_iter().filter_map(|(flag, value)| Some((flag.to_owned(), value.clone()?))).collect()
    }
}
