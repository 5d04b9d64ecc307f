//! Builds the part of containerd's configuration that Xebec itself provides. It is a pure function of the paths, the options and what is
//! available on the machine.
//!
//! This module must not know how containerd is started.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use node_core::config::RuntimeConfig;
use node_io::find_program;
use serde_json::json;
use toml::{Table, Value};

use super::handlers::Handler;
use super::{AgentMirror, ContainerdError, handlers, programs, state_dir};
use crate::containerd::PAUSE_IMAGE;

/// The program that containerd starts for each pod.
pub const SHIM: &str = "containerd-shim-runc-v2";
pub(super) const CRI_PLUGIN: &str = "io.containerd.grpc.v1.cri";
/// The name of the containerd plugin whose configuration section holds the image settings in containerd 2.
pub(super) const IMAGES_PLUGIN: &str = "io.containerd.cri.v1.images";
/// Where an operator writes `hosts.toml` files by hand.
pub(super) const HOSTS_DIR: &str = "/etc/containerd/certs.d";
pub(super) const SOCKET: &str = "containerd.sock";
/// The kernel's limit for a Unix socket path, in bytes, without the final zero.
const SOCKET_PATH_LIMIT: usize = 107;
/// CAP_SYS_RESOURCE as a bit number (`capabilities(7)`): needed to lower an `oom_score_adj`.
const CAP_SYS_RESOURCE: u32 = 24;
/// Where the reference CNI plugins are looked for: in Xebec's node archive, at Debian's path, then at upstream's.
const CNI_BIN_DIRS: [&str; 4] = ["/opt/xebec/libexec/cni", "/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];
/// Where other CNI providers put their configuration.
pub const PROVIDER_CONF_DIR: &str = "/etc/cni/net.d";
/// The directory in which other CNI providers put their plugins.
pub const PROVIDER_BIN_DIR: &str = "/opt/cni/bin";
/// Plugins of containerd that a CRI node has no use for; each costs memory or start time. The plugin `restart` also acts on labels that an
/// image can set (CVE-2026-53488). It has another name in containerd 2, which does not migrate this list.
const DISABLED_PLUGINS: [&str; 8] = [
    "io.containerd.internal.v1.opt",
    "io.containerd.internal.v1.restart",
    "io.containerd.internal.v1.tracing",
    "io.containerd.monitor.container.v1.restart",
    "io.containerd.snapshotter.v1.aufs",
    "io.containerd.snapshotter.v1.btrfs",
    "io.containerd.snapshotter.v1.devmapper",
    "io.containerd.snapshotter.v1.zfs",
];

/// Every path that containerd is given.
#[derive(Debug, Clone)]
pub(super) struct Paths {
    pub(super) config: PathBuf,
    pub(super) root: PathBuf,
    pub(super) state: PathBuf,
    pub(super) former_state: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) log: PathBuf,
    pub(super) drop_ins: PathBuf,
    pub(super) cni_conf_dir: PathBuf,
    /// The directory of the CNI plugins. With `None`, it is wherever the reference plugins are installed.
    pub(super) cni_bin_dir: Option<PathBuf>,
}

impl Paths {
    pub(super) fn new(agent_dir: &Path) -> Result<Paths, ContainerdError> {
        let agent = std::path::absolute(agent_dir);
        let agent = agent.map_err(ContainerdError::file("cannot resolve", agent_dir))?;
        let (state, former_state) = state_dir::state_paths(&agent);
        let base = agent.join("containerd");
        let paths = Paths {
            config: base.join("config.toml"),
            root: base.join("root"),
            state,
            former_state,
            socket: base.join(SOCKET),
            log: base.join("containerd.log"),
            drop_ins: agent.join("etc/containerd/config.toml.d"),
            cni_conf_dir: node_network::cni_conf_dir(&agent),
            cni_bin_dir: None,
        };
        let longest = format!("{}.ttrpc", paths.socket.display());
        if longest.len() > SOCKET_PATH_LIMIT {
            let length = longest.len();
            return Err(ContainerdError::PathTooLong { path: longest, length, limit: SOCKET_PATH_LIMIT });
        }
        Ok(paths)
    }
}

/// The containerd options that are fixed for one run of the agent.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub runtime: RuntimeConfig,
    pub(crate) systemd_cgroup: bool,
    pub(crate) mirror: Option<Arc<AgentMirror>>,
}

/// The programs and capabilities that the machine has; see [`machine_facts`].
#[derive(Debug, Clone)]
pub(super) struct MachineFacts {
    /// The containerd program.
    pub(super) containerd: PathBuf,
    pub(super) shim: PathBuf,
    /// runc, and the other runtimes that are installed.
    pub(super) handlers: Vec<Handler>,
    /// The directory of the CNI plugins.
    pub(super) cni_bin_dir: PathBuf,
    /// Whether this process may lower the `oom_score_adj` of others.
    pub(super) may_lower_oom_score: bool,
    pub(super) has_selinux: bool,
}

/// Locates containerd, the runtimes and the CNI plugins, and reads this process's capabilities.
pub(super) fn machine_facts(paths: &Paths) -> Result<MachineFacts, ContainerdError> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    Ok(MachineFacts {
        containerd: programs::locate("containerd")?,
        shim: programs::locate(SHIM)?,
        handlers: handlers::installed()?,
        cni_bin_dir: paths.cni_bin_dir.clone().or_else(cni_bin_dir).ok_or(ContainerdError::NotInstalled {
            program: "the CNI plugin bridge",
            package: "containernetworking-plugins",
        })?,
        may_lower_oom_score: has_capability(&status, CAP_SYS_RESOURCE),
        has_selinux: node_core::selinux::container_contexts().is_some(),
    })
}

pub(super) fn installed(program: &'static str, package: &'static str) -> Result<PathBuf, ContainerdError> {
    find_program(program).ok_or(ContainerdError::NotInstalled { program, package })
}

/// The directory of the CNI plugins.
pub fn cni_bin_dir() -> Option<PathBuf> {
    let mut dirs = CNI_BIN_DIRS.iter().map(PathBuf::from);
    dirs.find(|dir| dir.join("bridge").exists() && dir.join("host-local").exists())
}

/// Whether the `CapEff` line of `/proc/PID/status` holds a capability.
fn has_capability(status: &str, bit: u32) -> bool {
    status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << bit) != 0)
}

/// Returns the nested table at `path`. A missing table is created, and a value of another type is replaced by an empty table.
pub(super) fn table_at<'a>(table: &'a mut Table, path: &[&str]) -> &'a mut Table {
    path.iter().fold(table, |table, key| {
        let value = table.entry(*key).or_insert_with(|| Table::new().into());
        if !value.is_table() {
            *value = Table::new().into();
        }
        value.as_table_mut().expect("it was made a table")
    })
}

pub(super) fn path_value(path: &Path) -> Value {
    path.to_string_lossy().into_owned().into()
}

/// Returns containerd's configuration, before the operator's files are merged into it. It is in version 2 of the format, which containerd
/// 1.3 to 2.x understand. Each of those releases ignores the keys and plugins that were added after it.
pub(super) fn base(paths: &Paths, facts: &MachineFacts, options: &Options, snapshotter: &str) -> Table {
    let chosen = format!("io.containerd.snapshotter.v1.{snapshotter}");
    let disabled = DISABLED_PLUGINS.into_iter().filter(|name| *name != chosen);
    let disabled: Vec<&str> = disabled.collect();
    let default_runtime = options.runtime.default_runtime.as_deref();
    let cri = json!({
        "sandbox_image": PAUSE_IMAGE,
        "stream_server_address": "127.0.0.1",
        "stream_server_port": "0",
        "restrict_oom_score_adj": !facts.may_lower_oom_score,
        "enable_selinux": facts.has_selinux && options.runtime.selinux != Some(false),
        "enable_cdi": true,
        "enable_unprivileged_ports": true,
        "enable_unprivileged_icmp": true,
        "max_container_log_line_size": 16384,
        "containerd": {
            "snapshotter": snapshotter,
            "default_runtime_name": default_runtime.unwrap_or(handlers::DEFAULT),
            "runtimes": handlers::runtimes(&facts.handlers),
        },
        "registry": {"config_path": HOSTS_DIR},
        "cni": {
            "bin_dir": path_value(&facts.cni_bin_dir),
            "conf_dir": path_value(&paths.cni_conf_dir),
        },
    });
    let config = json!({
        "version": 2,
        // Without this key, containerd 2.3.9 and later load the host's drop-in files over these settings.
        "imports": [],
        "root": path_value(&paths.root),
        "state": path_value(&paths.state),
        "disabled_plugins": disabled,
        // Unless it is required, containerd runs on when CRI fails to load.
        "required_plugins": [CRI_PLUGIN],
        "oom_score": 0,
        "grpc": {"address": path_value(&paths.socket)},
        "plugins": {
            CRI_PLUGIN: cri,
            // The transfer service of containerd 2.1 has settings of its own for snapshotters and registries.
            IMAGES_PLUGIN: {"use_local_image_pull": true},
            // Its socket has one path for the whole machine: containerd 2 would take it from the distribution's own.
            "io.containerd.nri.v1.nri": {"disable": true},
        },
    });
    Table::try_from(config).expect("TOML can hold any JSON object without null")
}

/// Whether containerd is started with its CRI plugin. It is started without that plugin only while the agent repairs containerd's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plugins {
    WithCri,
    WithoutCri,
}

/// Renders containerd's configuration file as text, with `state` as containerd's state directory. `plugins` says whether the CRI plugin is
/// disabled.
pub(super) fn render(config: &Table, state: &Path, plugins: Plugins) -> String {
    let mut config = config.clone();
    config.insert("state".into(), path_value(state));
    if plugins == Plugins::WithoutCri {
        config.remove("required_plugins");
        if let Some(Value::Array(disabled)) = config.get_mut("disabled_plugins") {
            disabled.push(CRI_PLUGIN.into());
        }
    }
    format!("# Written by xebec: changes here are lost. Put yours into ../etc/containerd/config.toml.d.\n{config}")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::containerd) fn facts() -> MachineFacts {
        MachineFacts {
            containerd: "/usr/bin/containerd".into(),
            shim: "/usr/bin/containerd-shim-runc-v2".into(),
            handlers: handlers::detect(|name| (name == "runc").then(|| "/usr/sbin/runc".into())),
            cni_bin_dir: "/usr/lib/cni".into(),
            may_lower_oom_score: false,
            has_selinux: false,
        }
    }

    fn paths(agent_dir: &str) -> Result<Paths, ContainerdError> {
        Paths::new(Path::new(agent_dir))
    }

    #[test]
    fn containerd_config_reflects_the_machines_capabilities_and_the_agents_options() {
        let paths = paths("/var/lib/xe\"bec/agent").expect("short path");
        let cri = |facts: &MachineFacts, selinux, snapshotter| {
            let mut options = Options::default();
            options.runtime.selinux = selinux;
            let config = base(&paths, facts, &options, snapshotter);
            let text = render(&config, &paths.state, Plugins::WithCri);
            let config: Table = text.parse().expect("valid TOML");
            assert_eq!(config["grpc"]["address"], path_value(&paths.socket));
            assert_eq!(config["imports"], Value::Array(Vec::new()));
            let disabled = config["disabled_plugins"].to_string();
            assert!(!disabled.contains(snapshotter), "{disabled}");
            config["plugins"][CRI_PLUGIN].clone()
        };
        let plain = cri(&facts(), None, "overlayfs");
        assert_eq!(plain["restrict_oom_score_adj"], true.into());
        assert_eq!(plain["enable_selinux"], false.into());
        let rich = MachineFacts { may_lower_oom_score: true, has_selinux: true, ..facts() };
        let found = cri(&rich, None, "btrfs");
        assert_eq!(found["restrict_oom_score_adj"], false.into());
        assert_eq!(found["enable_selinux"], true.into());
        assert_eq!(found["containerd"]["snapshotter"], "btrfs".into());
        let turned_off = cri(&rich, Some(false), "native");
        assert_eq!(turned_off["enable_selinux"], false.into());
    }

    #[test]
    fn data_directory_that_is_too_long_for_the_containerd_socket_path_is_rejected() {
        let error = paths(&format!("/{}", "d".repeat(100))).expect_err("too long");
        assert!(error.to_string().contains("at most 107"), "{error}");
    }

    #[test]
    fn linux_capabilities_of_a_process_are_read_from_its_effective_set() {
        let status = "CapPrm:\t000001ffffffffff\nCapEff:\t000001fffeffffff\n";
        assert!(!has_capability(status, CAP_SYS_RESOURCE));
        assert!(has_capability("CapEff:\t000001ffffffffff\n", CAP_SYS_RESOURCE));
        assert!(!has_capability("", CAP_SYS_RESOURCE));
    }
}
