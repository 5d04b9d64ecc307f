//! Finds out whether this machine is in the cluster that responds at its `--server` or `--join`.

use std::path::Path;
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::member;
use anyhow::{Context, Result};
use file_util::text_file;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use machine::health_socket;
use machine::service::Service;
use node::EnrollError;

use crate::Role;

/// The timeout for asking a master for its CAs or members.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A name that the certificate of every master has, whatever address leads to it.
const MASTER_NAME: &str = "kubernetes.default.svc";
const AGENT_CA: &str = "agent/pki/ca.crt";

/// Returns whether this machine has joined a cluster, and the master that its flags name is proven to be of another. It is false if that
/// master does not respond, and for a witness, which does not know the cluster's CA.
pub async fn is_of_other_cluster(role: &Role) -> bool {
    let ca = match role.service {
        Service::SERVER if role.has_begun() => "server/tls/ca.crt",
        // This is a node that becomes a master.
        Service::SERVER if Service::AGENT.config_file().exists() => AGENT_CA,
        Service::AGENT => AGENT_CA,
        _ => return false,
    };
    let Some(url) = &role.master else {
        return false;
    };
    let url = url.trim_end_matches('/');
    lacks_every_ca(url, &role.data_dir.join(ca)).await || ca != AGENT_CA && lacks_this_master(url, &role.data_dir).await
}

/// Returns whether the master in `data_dir` serves, and the one at `url` responds that it has no such member. A cluster that was restored
/// from a snapshot has the CA of the original, so only the members tell the two apart.
async fn lacks_this_master(url: &str, data_dir: &Path) -> bool {
    let cluster = ClusterAccess::at(data_dir);
    let is_missing = async {
        let own = member::list(&cluster.client().await?).await?.own.id;
        let mut config = cluster.config().await?;
        config.cluster_url = url.parse()?;
        config.tls_server_name = Some(MASTER_NAME.to_owned());
        let theirs = member::list(&node::master_client(&config)?).await?;
        anyhow::Ok(theirs.members.iter().all(|member| member.id != own))
    };
    matches!(tokio::time::timeout(TIMEOUT, Box::pin(is_missing)).await, Ok(Ok(true)))
}

/// Returns whether the witness in `data_dir` runs, and reports that it has a quorum.
pub async fn witness_has_quorum(data_dir: &Path) -> bool {
    let problems = health_socket::ask(data_dir).await.and_then(|report| report.master);
    problems.is_some_and(|all| all.iter().all(|problem| problem.check != masters::witness::QUORUM))
}

/// Returns whether the file `trusted` has CAs, and the master at `url` responds that it has none of them.
async fn lacks_every_ca(url: &str, trusted: &Path) -> bool {
    let certificates = pki::certificates(&text_file::read(trusted).unwrap_or_default());
    let hashes = Vec::from_iter(certificates.iter().flat_map(|pem| node::pem_key_hash(pem.as_bytes())));
    for hash in &hashes {
        let found = tokio::time::timeout(TIMEOUT, node::cluster_ca(url, hash)).await;
        if !matches!(found, Ok(Err(EnrollError::WrongCa { .. }))) {
            return false;
        }
    }
    !hashes.is_empty()
}

/// Reads the Node `name` from the master at `url` with the certificate of the agent in `data_dir`. That succeeds only if the cluster
/// accepts the agent, and the agent has registered.
pub async fn find_own_node(data_dir: &Path, url: &str, name: &str) -> Result<()> {
    let ca = text_file::read(data_dir.join(AGENT_CA)).context("this node has no certificate of the cluster")?;
    let identity = data_dir.join("agent/pki/client.pem").display().to_string();
    let mut config = kube::Config::new(url.parse()?);
    config.root_cert = Some(pki::certificates(&ca).iter().flat_map(|pem| node::pem_der(pem.as_bytes())).collect());
    config.tls_server_name = Some(MASTER_NAME.to_owned());
    config.auth_info.client_certificate = Some(identity.clone());
    config.auth_info.client_key = Some(identity);
    Api::<Node>::all(node::master_client(&config)?).get(name).await?;
    Ok(())
}
