//! The node agent of a master. It is a client of the API like any other, and its failure never ends the master.

use anyhow::{Result, anyhow};
use control_plane::ControlPlane;
use node::{AgentConfig, Identity, Pem};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Identified;
use crate::cli::ServerArgs;
use crate::data_disk::{VOLUMES, check_links};
use crate::masters::settings::Current;

/// Runs the agent until `stop`, again whenever it fails. None with `--disable-agent`.
pub(super) fn start(
    args: &ServerArgs,
    identified: &Identified,
    settings: &Current,
    control_plane: &ControlPlane,
    shutdown: node::Shutdown,
    stop: &CancellationToken,
) -> Result<Option<JoinHandle<()>>> {
    if args.disable_agent {
        return Ok(None);
    }
    let mut config = config(args, identified, settings, control_plane)?;
    config.shutdown = shutdown;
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
    settings: &Current,
    control_plane: &ControlPlane,
) -> Result<AgentConfig> {
    let server = control_plane.local_address();
    let addresses = [
        vec![identified.node_ip],
        args.agent.further_ips(args.node_ip.as_ref()),
    ]
    .concat();
    let node = control_plane.node_identity(&identified.node_name, &addresses)?;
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
    if let Some(addresses) = &args.node_ip {
        config.node_ips.clone_from(&addresses.0);
    }
    config.settings = Some(settings.clone());
    config.health = identified.node_health.clone();
    Ok(config)
}
