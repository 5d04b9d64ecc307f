//! Flags of the commands that put Xebec on a machine and take it off.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args, Command, Subcommand};
use machine::service::Service;
use serde_json::{Map, Value};

use super::node_agent::NodeArgs;
use super::witness::WitnessArgs;
use super::{AgentArgs, DATA_DIR, ServerArgs};

/// The role in which a machine is installed or checked.
#[derive(Subcommand, Debug, Clone)]
pub enum Role {
    /// A master, with the flags of `xebec server`; add --join and --token for an additional master.
    Server(Box<ServerArgs>),
    /// A node, with the flags of `xebec agent`.
    Agent(Box<AgentArgs>),
    /// A witness, with the flags of `xebec witness`.
    Witness(Box<WitnessArgs>),
}

impl Role {
    /// The settings that the installation and the checks depend on.
    pub fn options(&self) -> installer::Role {
        let (service, data_dir, node_name, master, token) = match self {
            Role::Server(args) => (Service::SERVER, &args.data_dir, &args.node_name, args.join.as_ref(), &args.token),
            Role::Agent(args) => (Service::AGENT, &args.data_dir, &args.node_name, Some(&args.server), &args.token),
            Role::Witness(args) => (Service::WITNESS, &args.data_dir, &args.node_name, args.join.as_ref(), &args.token),
        };
        installer::Role {
            service,
            data_dir: data_dir.clone(),
            node_name: node_name.clone(),
            node: self.node().map(|node| installer::Node {
                kubelet: node.kubelet.clone(),
                proxy_mode: node.proxy_mode.into(),
                network_interface: node.network_interface.clone(),
                self_fence: node.self_fence,
            }),
            master: master.cloned(),
            token: token
                .clone()
                .filter(|token| !token.is_empty())
                .or_else(|| master.and_then(|_| service.pending_token())),
        }
    }

    /// Returns the node agent's flags, or `None` for a machine that runs no pods.
    pub fn node(&self) -> Option<&NodeArgs> {
        match self {
            Role::Server(args) => (!args.disable_agent).then_some(&args.agent),
            Role::Agent(args) => Some(&args.agent),
            Role::Witness(_) => None,
        }
    }

    /// Returns where a machine in this role looks for its address if no flag names one.
    pub fn address_search(&self) -> machine::Search {
        match self {
            Role::Server(args) => args.address_search(),
            Role::Agent(args) => args.address_search(),
            Role::Witness(args) => args.address_search(),
        }
    }
}

#[derive(Args, Debug, Clone)]
pub struct InstallArgs {
    #[command(subcommand)]
    pub role: Role,
    /// Write the files and enable the service, but do not run checks or start it: for building machine images.
    #[arg(long, global = true)]
    pub no_start: bool,
    /// Continue even if `xebec check` finds errors.
    #[arg(long, global = true)]
    pub skip_checks: bool,
    /// Remove the installed settings that the files of --config lack.
    #[arg(long, global = true)]
    pub prune: bool,
    /// The entries of the configuration file; none if the installed file has them all.
    #[arg(skip)]
    pub settings: Option<Map<String, Value>>,
    /// The names of the settings that differ from the installed ones.
    #[arg(skip)]
    pub changed_settings: Vec<String>,
    /// Whether this is a step of `xebec migrate`, which disables the former service afterwards.
    #[arg(skip)]
    pub is_migration: bool,
    /// Whether to copy the files that were written for k3s.
    #[arg(skip)]
    pub takes_over_k3s_files: bool,
}

#[derive(Args, Debug, Clone)]
#[command(override_usage = "xebec check [server|agent|witness] [FLAGS]")]
pub struct CheckArgs {
    #[command(subcommand)]
    pub role: Role,
}

#[derive(Args, Debug, Clone)]
pub struct UninstallArgs {
    /// Also delete the configuration and all data: datastore, keys, images, local volumes, and snapshots in the data directory.
    #[arg(long)]
    pub purge: bool,
}

#[derive(Args, Debug, Clone)]
pub struct HaltArgs {
    /// Data directory of the server or agent, which must be stopped.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// Also delete all its data: datastore, keys, images, local volumes, and snapshots in the data directory.
    #[arg(long)]
    pub purge: bool,
}

/// Arguments of `xebec ctr` and `xebec crictl`.
#[derive(Args, Debug, Clone)]
pub struct ClientArgs {
    /// Data directory of the server or agent. Without it, that of the node of `xebec run`, of the installed service, or else /var/lib/xebec.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Passed to the client; `help` lists its commands.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<std::ffi::OsString>,
}

/// The flags of `command` that were given, as entries of a configuration file. Paths become absolute.
pub fn settings(command: &Command, matches: &ArgMatches) -> Result<Map<String, Value>> {
    let mut settings = Map::new();
    for flag in command.get_arguments() {
        let (id, name) = (flag.get_id().as_str(), flag.get_long().unwrap_or_default());
        if matches!(name, "config" | "token") || matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let is_path = flag.get_value_names().is_some_and(|names| names[0] == "FILE" || names[0] == "DIR");
        let mut values = Vec::new();
        for given in matches.get_raw(id).into_iter().flatten() {
            let is_inline = super::s3::inline_ca(given).is_some();
            let given = if is_path && !given.is_empty() && given != "-" && !is_inline {
                std::path::absolute(given)?.into_os_string()
            } else {
                given.to_owned()
            };
            let value = Value::from(given.to_str().with_context(|| format!("--{name} is not UTF-8"))?);
            add(&mut values, value);
        }
        let value = match flag.get_action() {
            ArgAction::SetTrue => true.into(),
            ArgAction::Append => values.into(),
            _ => values.pop().into(),
        };
        settings.insert(name.to_owned(), value);
    }
    Ok(settings)
}

/// Adds a value of a repeated flag once. Of several `NAME=VALUE` the last one counts, so one that has been overridden moves to the end.
fn add(values: &mut Vec<Value>, value: Value) {
    if values.iter().rfind(|one| item_name(one) == item_name(&value)) != Some(&value) {
        values.retain(|one| *one != value);
        values.push(value);
    }
}

/// Returns an item of a list, or its `NAME` if it is a `NAME=VALUE`.
pub fn item_name(item: &Value) -> &str {
    flag_sources::k3s::split(item.as_str().unwrap_or_default()).0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn install_converts_command_line_flags_to_saved_settings_with_the_same_meaning() {
        let command = crate::cli::subcommand("agent").no_binary_name(true);
        let line = "--server s --node-label a=1,b=1 --node-label a=2 --node-label a=1,b=1 \
            --kubelet-arg max-pods=7 --seccomp-default --selinux=false --pod-max-pids -1 --pod-manifest-path=";
        let matches = command.clone().get_matches_from(line.split_whitespace());
        let saved = super::settings(&command, &matches).unwrap();
        let expected = json!({
            "server": "s", "node-label": ["b=1", "a=2", "a=1"], "kubelet-arg": ["max-pods=7"], "seccomp-default": "true",
            "selinux": "false", "pod-max-pids": "-1", "pod-manifest-path": "",
        });
        assert_eq!(json!(saved), expected);
    }
}
