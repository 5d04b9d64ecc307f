//! `xebec migrate`: moves one machine from k3s or kubeadm to Xebec, and retires the old add-ons (ADR 0118).
//!
//! `unit` reads how the old service is started, `k3s` and `kubeadm` make a `plan` from that, and `xebec install` carries it out.
//! The old installation's files are only read.

mod addons;
mod containerd;
mod k3s;
mod kubeadm;
mod plan;
mod unit;

use std::ffi::OsString;

use anyhow::{Context, Result, bail, ensure};

use super::{check, install};
use crate::cli::install::{InstallArgs, Role};
use crate::cli::migrate::{MachineArgs, MigrateArgs, Step, split_flag};
use crate::cli::{self, Command};
use crate::config_file::Configuration;
use crate::machine;
use crate::service::Service;
use plan::{Part, Plan};
use unit::Unit;

/// The old installation still has the ports and the network that the other checks look at.
const CHECKS_BESIDE_THE_OLD: [&str; 6] =
    ["programs", "kernel", "disk", "security", "master", "token"];
const PLAN_ONLY: &str = "Nothing was changed. Add --apply to carry this plan out.";

pub async fn run(args: MigrateArgs) -> Result<()> {
    match &args.step {
        Step::ControlPlane { join, machine } => {
            migrate(&args, Part::ControlPlane, machine, join.as_deref()).await
        }
        Step::Node(machine) => migrate(&args, Part::Node, machine, None).await,
        Step::Addons { names, cluster } => addons::run(&args, names, cluster).await,
    }
}

async fn migrate(
    args: &MigrateArgs,
    part: Part,
    given: &MachineArgs,
    join: Option<&str>,
) -> Result<()> {
    ensure!(
        machine::is_root(),
        "reading the old installation needs root: use sudo"
    );
    let mut plan = survey(part)?;
    ensure!(
        part == Part::Node || plan.service == Service::SERVER,
        "no control plane was found on this machine; on a worker, run `xebec migrate node`"
    );
    keep_installed_settings(&mut plan)?;
    plan.settings
        .flags
        .extend(join.map(|url| format!("--join={url}")));
    plan.settings
        .flags
        .extend(given.token.iter().map(|token| format!("--token={token}")));
    let installation = installation(&plan, &given.flags)?;
    let role = &installation.role;
    plan.preconditions
        .extend(precondition(part, role).map(str::to_owned));
    for (name, value) in unit::flags(&given.flags) {
        plan.set(&name, &value);
    }
    plan.print(role.data_dir());
    let checked =
        check::report_some(role, false, |name| CHECKS_BESIDE_THE_OLD.contains(&name)).await;
    if !installation.skip_checks {
        checked.context("nothing was changed")?;
    }
    ensure!(
        args.skip_unsupported || plan.settings.unsupported.is_empty(),
        "nothing was changed, because Xebec does not support some settings; --skip-unsupported leaves them out"
    );
    if !args.apply {
        println!("{PLAN_ONLY}");
        return Ok(());
    }
    if let Some(first) = plan.preconditions.first() {
        bail!("nothing was changed: {first}");
    }
    plan.write_files(role.data_dir())?;
    install::run(installation).await?;
    if part == Part::Node {
        machine::output("systemctl", &["disable", plan.old_service])?;
        println!(
            "{} is disabled. Reboot this machine now: that ends the old containers and starts Xebec's node.",
            plan.old_service
        );
    }
    Ok(())
}

fn survey(part: Part) -> Result<Plan> {
    let mut units = Vec::new();
    for name in ["k3s", "k3s-agent", "k3s-node", "kubelet"] {
        units.extend(Unit::read(name)?);
    }
    let unit = units
        .iter()
        .find(|unit| unit.is_enabled())
        .or(units.first());
    let unit = unit.context("this machine has no systemd unit of k3s or of the kubelet; give their settings to `xebec install` instead")?;
    match unit.name {
        "kubelet" => kubeadm::plan(unit, part),
        _ => k3s::plan(unit, part),
    }
}

/// What an earlier step or the operator has put into Xebec's configuration is not overwritten.
fn keep_installed_settings(plan: &mut Plan) -> Result<()> {
    let file = plan.service.config_file();
    if file.exists() {
        let installed =
            Configuration::WithDropIns(&file).entries(&cli::subcommand(plan.service.role))?;
        plan.settings
            .flags
            .retain(|flag| !installed.contains_key(split_flag(flag).0));
        plan.note(format!(
            "the settings that {} has already stay as they are",
            file.display()
        ));
    } else if plan.part == Part::ControlPlane {
        plan.settings.flags.push("--disable-agent".into());
    }
    if (plan.part, plan.service) == (Part::Node, Service::SERVER) {
        plan.take("token");
        plan.settings.flags.push("--disable-agent=false".into());
    }
    Ok(())
}

/// The `xebec install` that the plan amounts to.
fn installation(plan: &Plan, overrides: &[String]) -> Result<InstallArgs> {
    let mut line = vec!["xebec", "install", plan.service.role];
    line.extend((plan.part == Part::Node).then_some("--no-start"));
    line.extend(
        plan.settings
            .flags
            .iter()
            .chain(overrides)
            .map(String::as_str),
    );
    // Without any file, the parser would warn that k3s' config.yaml is not used.
    line.extend((!plan.service.config_file().exists()).then_some("--config=/dev/null"));
    match cli::parse(line.into_iter().map(OsString::from).collect(), [])?.command {
        Command::Install(args) => Ok(args),
        _ => unreachable!("the line is that of `xebec install`"),
    }
}

fn precondition(part: Part, role: &Role) -> Option<&'static str> {
    match (part, role) {
        (Part::Node, Role::Server(_))
            if !role.service().config_file().exists() || !role.has_begun() =>
        {
            Some("run `xebec migrate control-plane --apply` on this machine")
        }
        _ if role.has_begun() => None,
        (Part::ControlPlane, _) if role.master().is_none() => {
            Some("run `xebec import` on the first master; give further masters --join and --token")
        }
        _ if role.token().is_none() => {
            Some("pass --token, which `xebec token create` prints on a master")
        }
        _ => None,
    }
}
