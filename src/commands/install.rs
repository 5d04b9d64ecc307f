//! `xebec install`: passes the flags of the chosen role (server, agent or witness) to the installer, together with the preflight checks
//! that it runs first.

use std::net::Ipv4Addr;

use anyhow::Result;
use installer::{check, install};

use crate::cli::install::{InstallArgs, Role};

pub async fn run(args: InstallArgs) -> Result<()> {
    let server = match &args.role {
        Role::Server(server) => Some(server),
        Role::Agent(_) | Role::Witness(_) => None,
    };
    let options = install::Options {
        role: args.role.options(),
        no_start: args.no_start,
        settings: args.settings,
        changed_settings: args.changed_settings,
        master: server.map(|server| server.master_options()),
        takes_over_k3s_files: args.takes_over_k3s_files,
        cluster_reset: server.is_some_and(|server| server.cluster_reset),
        kubeconfig_copy: server.and_then(|server| Some(server.kubeconfig.file()?.path)),
        local_api: server.map(|server| {
            (server.specific_bind_address().unwrap_or(Ipv4Addr::LOCALHOST.into()), server.https_port).into()
        }),
    };
    let preflight = async || {
        if args.no_start || args.skip_checks {
            return Ok(());
        }
        let counts = |name: &str| !args.is_migration || name != check::K3S;
        check::report_some(super::check::options(&args.role), false, counts).await
    };
    install::run(options, preflight).await
}
