//! containerd's configuration as text: a pure function of the paths and of what the machine offers.
//!
//! It must not know how containerd is started.

use std::path::{Path, PathBuf};

use node_io::find_program;

use super::{ContainerdError, state_dir};
use crate::images::PAUSE_IMAGE;

/// The program that containerd starts for each pod.
pub(crate) const SHIM: &str = "containerd-shim-runc-v2";
const CRI_PLUGIN: &str = "io.containerd.grpc.v1.cri";
/// The kernel's limit for a Unix socket path, in bytes, without the final zero.
const SOCKET_PATH_LIMIT: usize = 107;
/// CAP_SYS_RESOURCE as a bit number (`capabilities(7)`): needed to lower an `oom_score_adj`.
const CAP_SYS_RESOURCE: u32 = 24;
/// Where the reference CNI plugins are looked for: Debian's path first, then upstream's.
const CNI_BIN_DIRS: [&str; 3] = ["/usr/lib/cni", "/opt/cni/bin", "/usr/libexec/cni"];
/// Where other CNI providers put their configuration.
pub(crate) const PROVIDER_CONF_DIR: &str = "/etc/cni/net.d";
/// Where they put their plugins.
pub(crate) const PROVIDER_BIN_DIR: &str = "/opt/cni/bin";
/// Plugins of containerd that a CRI node has no use for; each costs memory or start time.
const DISABLED_PLUGINS: [&str; 7] = [
    "io.containerd.internal.v1.opt",
    "io.containerd.internal.v1.restart",
    "io.containerd.internal.v1.tracing",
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
    pub(super) cni_conf_dir: PathBuf,
    /// None: wherever the reference plugins are installed.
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
            socket: base.join("containerd.sock"),
            log: base.join("containerd.log"),
            cni_conf_dir: node_network::cni_conf_dir(&agent),
            cni_bin_dir: None,
        };
        let longest = format!("{}.ttrpc", paths.socket.display());
        if longest.len() > SOCKET_PATH_LIMIT {
            let length = longest.len();
            return Err(ContainerdError::PathTooLong {
                path: longest,
                length,
                limit: SOCKET_PATH_LIMIT,
            });
        }
        Ok(paths)
    }
}

/// What the machine has; see [`machine_facts`].
#[derive(Debug, Clone)]
pub(super) struct MachineFacts {
    /// The containerd program.
    pub(super) containerd: PathBuf,
    pub(super) shim: PathBuf,
    /// The runc program.
    pub(super) runc: PathBuf,
    /// The directory of the CNI plugins.
    pub(super) cni_bin_dir: PathBuf,
    /// Whether this process may lower the `oom_score_adj` of others.
    pub(super) may_lower_oom_score: bool,
    pub(super) snapshotter: &'static str,
}

/// Looks for containerd, runc and the CNI plugins, and at what this process may do.
pub(super) fn machine_facts(paths: &Paths) -> Result<MachineFacts, ContainerdError> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    Ok(MachineFacts {
        containerd: installed("containerd", "containerd")?,
        shim: installed(SHIM, "containerd")?,
        runc: installed("runc", "runc")?,
        cni_bin_dir: paths.cni_bin_dir.clone().or_else(cni_bin_dir).ok_or(
            ContainerdError::NotInstalled {
                program: "the CNI plugin bridge",
                package: "containernetworking-plugins",
            },
        )?,
        may_lower_oom_score: has_capability(&status, CAP_SYS_RESOURCE),
        snapshotter: snapshotter(),
    })
}

pub(super) fn installed(
    program: &'static str,
    package: &'static str,
) -> Result<PathBuf, ContainerdError> {
    find_program(program).ok_or(ContainerdError::NotInstalled { program, package })
}

/// The directory of the CNI plugins.
pub(crate) fn cni_bin_dir() -> Option<PathBuf> {
    let mut dirs = CNI_BIN_DIRS.iter().map(PathBuf::from);
    dirs.find(|dir| dir.join("bridge").exists() && dir.join("host-local").exists())
}

pub(crate) fn has_overlayfs() -> bool {
    let filesystems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    // Not listed before the module is loaded, which mounting does by itself: then the module's file decides.
    filesystems.contains("overlay") || overlay_module_exists()
}

pub(crate) fn snapshotter() -> &'static str {
    if has_overlayfs() {
        "overlayfs"
    } else {
        "native"
    }
}

fn overlay_module_exists() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let dir = PathBuf::from("/lib/modules")
        .join(release.trim())
        .join("kernel/fs/overlayfs");
    dir.is_dir()
}

/// Whether the `CapEff` line of `/proc/PID/status` holds a capability.
fn has_capability(status: &str, bit: u32) -> bool {
    status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << bit) != 0)
}

fn quoted(path: &Path) -> String {
    toml_string(&path.to_string_lossy())
}

/// A TOML basic string.
fn toml_string(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if c.is_control() => out.push_str(&format!("\\u{:04X}", c as u32)),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Without CRI containerd only runs to be repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Plugins {
    WithCri,
    WithoutCri,
}

/// The configuration file. Version 2 is understood by containerd 1.3 to 2.x.
pub(super) fn render(
    paths: &Paths,
    state: &Path,
    facts: &MachineFacts,
    plugins: Plugins,
) -> String {
    let mut disabled = DISABLED_PLUGINS.map(toml_string).to_vec();
    // Unless it is required, containerd runs on when CRI fails to load.
    let mut required = toml_string(CRI_PLUGIN);
    if plugins == Plugins::WithoutCri {
        disabled.push(std::mem::take(&mut required));
    }
    format!(
        r#"# Written by xebec at every start: changes here are lost.
version = 2
root = {root}
state = {state}
disabled_plugins = [{disabled}]
required_plugins = [{required}]
oom_score = 0

[grpc]
  address = {socket}

# Its socket has one path for the whole machine: containerd 2 would take it from the distribution's own.
[plugins."io.containerd.nri.v1.nri"]
  disable = true

[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = {sandbox}
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  restrict_oom_score_adj = {restrict}
  enable_unprivileged_ports = true
  enable_unprivileged_icmp = true
  max_container_log_line_size = 16384

[plugins."io.containerd.grpc.v1.cri".containerd]
  snapshotter = "{snapshotter}"
  default_runtime_name = "runc"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
  BinaryName = {runc}
  SystemdCgroup = false

[plugins."io.containerd.grpc.v1.cri".registry]
  config_path = "/etc/containerd/certs.d"

[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = {cni_bin}
  conf_dir = {cni_conf}
"#,
        root = quoted(&paths.root),
        state = quoted(state),
        disabled = disabled.join(", "),
        socket = quoted(&paths.socket),
        sandbox = toml_string(PAUSE_IMAGE),
        snapshotter = facts.snapshotter,
        restrict = !facts.may_lower_oom_score,
        runc = quoted(&facts.runc),
        cni_bin = quoted(&facts.cni_bin_dir),
        cni_conf = quoted(&paths.cni_conf_dir),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> MachineFacts {
        MachineFacts {
            containerd: "/usr/bin/containerd".into(),
            shim: "/usr/bin/containerd-shim-runc-v2".into(),
            runc: "/usr/sbin/runc".into(),
            cni_bin_dir: "/usr/lib/cni".into(),
            may_lower_oom_score: false,
            snapshotter: "overlayfs",
        }
    }

    fn paths(agent_dir: &str) -> Result<Paths, ContainerdError> {
        Paths::new(Path::new(agent_dir))
    }

    #[test]
    fn machine_decides_oom_and_snapshotter() {
        let paths = paths("/var/lib/xebec/agent").expect("short path");
        let text = render(&paths, &paths.state, &facts(), Plugins::WithCri);
        assert!(
            text.contains(r#"state = "/run/xebec/containerd-"#),
            "{text}"
        );
        assert!(text.contains("restrict_oom_score_adj = true"), "{text}");
        assert!(text.contains(r#"snapshotter = "overlayfs""#), "{text}");
        assert!(
            text.contains(r#"address = "/var/lib/xebec/agent/containerd/containerd.sock""#),
            "{text}"
        );
        let rich = MachineFacts {
            may_lower_oom_score: true,
            snapshotter: "native",
            ..facts()
        };
        let text = render(&paths, &paths.state, &rich, Plugins::WithCri);
        assert!(text.contains("restrict_oom_score_adj = false"), "{text}");
        assert!(text.contains(r#"snapshotter = "native""#), "{text}");
    }

    #[test]
    fn long_data_directory_is_refused() {
        let error = paths(&format!("/{}", "d".repeat(100))).expect_err("too long");
        assert!(error.to_string().contains("at most 107"), "{error}");
    }

    #[test]
    fn capabilities_are_read_from_the_effective_set() {
        let status = "CapPrm:\t000001ffffffffff\nCapEff:\t000001fffeffffff\n";
        assert!(!has_capability(status, CAP_SYS_RESOURCE));
        assert!(has_capability(
            "CapEff:\t000001ffffffffff\n",
            CAP_SYS_RESOURCE
        ));
        assert!(!has_capability("", CAP_SYS_RESOURCE));
    }

    #[test]
    fn strings_are_escaped() {
        assert_eq!(toml_string("a\"b\\c\n"), r#""a\"b\\c\u000A""#);
    }
}
