//! `xebec migrate`: moves one machine from k3s or kubeadm to Xebec, and retires the old add-ons (ADR 0118).
//!
//! The module `unit` reads from the old service's systemd unit how that service is started. From that, the modules `k3s` and `kubeadm`
//! build a migration plan (`plan`), which `xebec install` carries out. The old installation's files are read, but never changed.

pub mod addons;
mod containerd;
mod k3s;
mod kubeadm;
mod plan;
mod settings;
mod unit;

use std::ffi::OsString;

use anyhow::{Context, Result, bail, ensure};
use flag_sources::config_file::Configuration;
use flag_sources::k3s::Role;
use kubelet_config::LabelRules;
use machine::service::Service;

pub use plan::{Part, Plan};
use settings::Setting;
use unit::Unit;

const PLAN_ONLY: &str = "Nothing was changed. Add --apply to carry this plan out.";

/// The flags that all steps of `xebec migrate` share.
#[derive(Clone, Copy)]
pub struct Options {
    /// Whether to apply the plan, instead of only printing it.
    pub apply: bool,
    /// Whether to skip the settings that Xebec does not support, instead of failing.
    pub skip_unsupported: bool,
}

/// The descriptions of the flags that Xebec accepts. A migration translates the old installation's settings into these flags.
#[derive(Clone, Copy)]
pub struct OwnFlags {
    /// A function that returns the flags that `xebec server` or `xebec agent` accepts, given the name of the subcommand.
    pub role: fn(&str) -> Role,
    pub label_rules: &'static LabelRules,
}

/// The progress of this machine's migration into a Xebec cluster.
#[derive(Clone, Copy, Debug)]
pub struct MachineState {
    pub is_master: bool,
    pub is_installed: bool,
    /// Whether this machine is already part of a Xebec cluster.
    pub has_begun: bool,
    /// Whether the machine's flags give the URL of a master to join.
    pub has_master: bool,
    pub has_token: bool,
}

/// Reads the old installation, and plans the migration of `part` of it to Xebec: the control plane or the node.
pub fn plan(part: Part, join: Option<&str>, token: Option<&str>, own: OwnFlags) -> Result<Plan> {
    ensure!(machine::is_root(), "reading the old installation needs root: use sudo");
    let mut plan = survey(part, own)?;
    ensure!(
        part == Part::Node || plan.service == Service::SERVER,
        "no control plane was found on this machine; on a worker, run `xebec migrate node`"
    );
    keep_installed_settings(&mut plan)?;
    for (name, value) in [("join", join), ("token", token)] {
        plan.settings.flags.extend(value.map(|value| Setting::new(name, value)));
    }
    Ok(plan)
}

fn survey(part: Part, own: OwnFlags) -> Result<Plan> {
    let mut units = Vec::new();
    for name in ["k3s", "k3s-agent", "k3s-node", "kubelet"] {
        units.extend(Unit::read(name)?);
    }
    let unit = units.iter().find(|unit| unit.is_enabled()).or(units.first());
    let unit = unit.context(
        "this machine has no systemd unit of k3s or of the kubelet; disable their service, reboot, and give their settings to \
         `xebec install` instead",
    )?;
    match unit.name {
        "kubelet" => kubeadm::plan(unit, part, own),
        _ => k3s::plan(unit, part, own),
    }
}

/// Adjusts the plan so that it does not overwrite settings that an earlier step or the operator has put into Xebec's configuration.
fn keep_installed_settings(plan: &mut Plan) -> Result<()> {
    let file = plan.service.config_file();
    // The file alone shows no earlier step: the operator may have written it, or `xebec uninstall` may have left it.
    let is_installed = file.exists() && unit::is_enabled(&plan.service.name());
    if file.exists() {
        let installed = Configuration::WithDropIns(&file).entries(&plan.role().flags)?;
        plan.settings.flags.retain(|flag| !installed.contains_key(&flag.name));
        plan.note(format!("the settings that {} has already stay as they are", file.display()));
        let disables_agent = installed.get("disable-agent").and_then(|(_, value)| value.as_bool()) == Some(true);
        plan.is_node_migrated = is_installed && !disables_agent;
    }
    if plan.part == Part::ControlPlane && !is_installed {
        plan.settings.flags.push(Setting::switch("disable-agent"));
    }
    if (plan.part, plan.service) == (Part::Node, Service::SERVER) {
        plan.take("token");
        plan.set("disable-agent", "false");
    }
    Ok(())
}

impl Plan {
    /// Returns the `xebec install` command line that applies the plan.
    pub fn install_command(&self, overrides: &[String]) -> Vec<OsString> {
        let mut line = Vec::from(["xebec", "install", self.service.role].map(String::from));
        line.extend((self.part == Part::Node).then(|| "--no-start".into()));
        line.extend(self.settings.flags.iter().map(Setting::to_string));
        line.extend_from_slice(overrides);
        // Without any file, the parser would warn that k3s' config.yaml is not used.
        line.extend((!self.service.config_file().exists()).then(|| "--config=/dev/null".into()));
        line.into_iter().map(OsString::from).collect()
    }

    /// Completes the migration plan. It applies the flags that the operator gave in `overrides`. If the machine's `state` shows that the
    /// operator must do something else first, such as run `xebec import`, it adds that as a precondition.
    pub fn complete(&mut self, overrides: &[String], state: MachineState) {
        self.preconditions.extend(precondition(self.part, state).map(str::to_owned));
        for (name, value) in unit::flags(overrides) {
            self.set(&name, &value);
        }
    }

    /// Returns whether to apply the plan, or false if it is only to be shown. Fails if the plan cannot be applied.
    pub fn is_to_apply(&self, options: Options) -> Result<bool> {
        ensure!(
            options.skip_unsupported || self.settings.unsupported.is_empty(),
            "nothing was changed, because Xebec does not support some settings; --skip-unsupported leaves them out"
        );
        if !options.apply {
            println!("{PLAN_ONLY}");
            return Ok(false);
        }
        if let Some(first) = self.preconditions.first() {
            bail!("nothing was changed: {first}");
        }
        Ok(true)
    }

    /// Disables the systemd service that ran the node before the migration. This is the last step, once Xebec is installed. It does nothing
    /// unless the plan migrates a node, because only then is the old service still enabled.
    pub fn disable_old_service(&self) -> Result<()> {
        if self.part == Part::Node {
            machine::output("systemctl", &["disable", self.old_service])?;
            println!(
                "{} is disabled. Reboot this machine now: that ends the old containers and starts Xebec's node.",
                self.old_service
            );
        }
        Ok(())
    }
}

fn precondition(part: Part, state: MachineState) -> Option<&'static str> {
    match part {
        Part::Node if state.is_master && !(state.is_installed && state.has_begun) => {
            Some("run `xebec migrate control-plane --apply` on this machine")
        }
        _ if state.has_begun => None,
        Part::ControlPlane if !state.has_master => {
            Some("run `xebec import` on the first master; give further masters --join and --token")
        }
        _ if !state.has_token => Some("pass --token, which `xebec token create` prints on a master"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_migration_step_names_its_missing_precondition() {
        for (part, facts, expected) in [
            (Part::ControlPlane, "master", Some("run `xebec import`")),
            (Part::ControlPlane, "master begun", None),
            (Part::ControlPlane, "master url", Some("pass --token")),
            (Part::ControlPlane, "master url token", None),
            (Part::Node, "master begun", Some("run `xebec migrate control-plane")),
            (Part::Node, "master installed", Some("run `xebec migrate control-plane")),
            (Part::Node, "master installed begun", None),
            (Part::Node, "url", Some("pass --token")),
            (Part::Node, "url token", None),
            (Part::Node, "url installed begun", None),
        ] {
            let state = MachineState {
                is_master: facts.contains("master"),
                is_installed: facts.contains("installed"),
                has_begun: facts.contains("begun"),
                has_master: facts.contains("url"),
                has_token: facts.contains("token"),
            };
            match (precondition(part, state), expected) {
                (Some(found), Some(start)) => assert!(found.starts_with(start), "{facts}: {found}"),
                (found, _) => assert_eq!(found, expected, "{facts}"),
            }
        }
    }
}
