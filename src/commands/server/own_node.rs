//! The node agent of a master. It is a client of the API like any other, and its failure never ends the master.

use anyhow::{Result, anyhow};
use control_plane::ControlPlane;
use node::{AgentConfig, Identity, Pem};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Identified;
use crate::cli::ServerArgs;
use crate::data_disk::{VOLUMES, check_links};
use crate::masters::ClusterSettings;

/// Runs the agent until `stop`, again whenever it fails. None with `--disable-agent`.
pub(super) fn start(
    args: &ServerArgs,
    identified: &Identified,
    settings: &ClusterSettings,
    control_plane: &ControlPlane,
    stop: &CancellationToken,
) -> Result<Option<JoinHandle<()>>> {
    if args.disable_agent {
        return Ok(None);
    }
    let config = config(args, identified, settings, control_plane)?;
    control_plane.join_pod_network();
    let check = identified.health.check(
        "node-agent",
        "fix the cause (`xebec check` may show it); the agent restarts automatically, and the API is not affected",
    );
    let (volumes, stop) = (args.data_dir.join(VOLUMES), stop.clone());
    let supervised = check.supervise(stop.clone(), move || {
        let linked = check_links(&volumes);
        let agent = node::run(config.clone(), None, stop.clone());
        async move {
            linked.map_err(|missing| anyhow!("{missing}: {}", missing.fix()))?;
            agent
                .await
                .map_err(|error| anyhow!(health::describe(&error)))
        }
    });
    Ok(Some(tokio::spawn(supervised)))
}

fn config(
    args: &ServerArgs,
    identified: &Identified,
    settings: &ClusterSettings,
    control_plane: &ControlPlane,
) -> Result<AgentConfig> {
    let server = control_plane.local_address();
    let node = control_plane.node_identity(&identified.node_name, &[identified.node_ip])?;
    // Files, so that renewed certificates are used without a restart.
    let identity = |files: &pki::KeyPairFiles| Identity {
        cert: Pem::Path(files.certificate.clone()),
        key: Pem::Path(files.key.clone()),
    };
    let mut config = AgentConfig::new(
        format!("https://{server}"),
        Pem::Path(node.ca.clone()),
        identity(&node.client),
        identity(&node.serving),
        identified.node_name.clone(),
        identified.node_ip,
        args.data_dir.join("agent"),
    );
    args.agent.configure(&mut config);
    config.cluster_dns = Some(settings.cluster_dns);
    config.cluster_domain = settings.cluster_domain.clone();
    config.cluster_cidr = settings.cluster_cidr.clone();
    config.service_cidr = settings.service_cidr.clone();
    config.health = identified.node_health.clone();
    Ok(config)
}
