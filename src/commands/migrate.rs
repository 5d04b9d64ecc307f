//! `xebec migrate`: creates the migration plan for this machine, and applies it with `xebec install`.

use anyhow::{Context, Result};
use cluster_import::migrate::{self, MachineState, Options, OwnFlags, Part};
use installer::check::report_some;
use machine::service::Service;

use super::{check, install};
use crate::cli;
use crate::cli::Command;
use crate::cli::kubelet::LABEL_RULES;
use crate::cli::migrate::{MachineArgs, MigrateArgs, Step};

/// The preflight checks that `xebec migrate` can run while the Kubernetes installation that it replaces still exists. The other checks
/// examine the ports and the network that this installation still holds.
const CHECKS_BESIDE_THE_OLD: [&str; 6] = ["programs", "kernel", "disk", "security", "master", "token"];
const OWN_FLAGS: OwnFlags = OwnFlags { role: cli::k3s::role, label_rules: &LABEL_RULES };

pub async fn run(args: MigrateArgs) -> Result<()> {
    let options = Options { apply: args.apply, skip_unsupported: args.skip_unsupported };
    match &args.step {
        Step::ControlPlane { join, machine } => replace(options, Part::ControlPlane, machine, join.as_deref()).await,
        Step::Node(machine) => replace(options, Part::Node, machine, None).await,
        Step::Addons { names, cluster } => {
            let names = Vec::from_iter(names.iter().copied().map(Into::into));
            migrate::addons::run(options, &names, cluster.access().client().await?).await
        }
    }
}

async fn replace(options: Options, part: Part, given: &MachineArgs, join: Option<&str>) -> Result<()> {
    let mut plan = migrate::plan(part, join, given.token.as_deref(), OWN_FLAGS)?;
    let Command::Install(mut installation) = cli::parse(plan.install_command(&given.flags), [])?.command else {
        unreachable!("the line is that of `xebec install`");
    };
    let role = installation.role.options();
    let state = MachineState {
        is_master: role.service == Service::SERVER,
        is_installed: role.service.config_file().exists(),
        has_begun: role.has_begun(),
        has_master: role.master.is_some(),
        has_token: role.token.is_some(),
    };
    plan.complete(&given.flags, state);
    plan.print(&role.data_dir);
    let checks = check::options(&installation.role);
    // The plan is read before the cluster that issues the token exists, and itself refuses to be applied without one.
    let counts = |name: &str| CHECKS_BESIDE_THE_OLD.contains(&name) && (name != "token" || role.token.is_some());
    let checked = report_some(checks, false, counts).await;
    if !installation.skip_checks {
        checked.context("nothing was changed")?;
    }
    if !plan.is_to_apply(options)? {
        return Ok(());
    }
    installer::install::create_config_dir()?;
    plan.write_files(&role.data_dir)?;
    installation.is_migration = true;
    install::run(installation).await?;
    plan.disable_old_service()
}
