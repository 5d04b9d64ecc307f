//! The agent's own containerd, which this module configures, starts, monitors and restarts under `DATA_DIR/agent`.
//!
//! It exists so that `xebec server` needs no setup other than the installed packages. containerd and its shims deliberately outlive this
//! process: a restarted agent attaches to the running containerd, and containers keep running. This module must not depend on pods or the
//! Kubernetes API.

mod api;
mod config;
mod ctr;
mod default_socket;
mod desired;
mod drop_ins;
mod fingerprint;
mod handlers;
mod leaked_shims;
mod log_file;
mod process;
mod programs;
#[cfg(test)]
mod real_tests;
mod recovery;
mod registries;
mod reserve;
mod selinux;
mod snapshotter;
mod state_dir;
mod supervisor;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

pub use api::{Api, Image, Snapshot};
pub use config::{Options, PROVIDER_BIN_DIR, PROVIDER_CONF_DIR, SHIM, cni_bin_dir};
pub use ctr::client_environment;
pub use ctr::{ctr, ctr_with_input};
use file_util::atomic_file;
use health::{Check, Health};
pub(crate) use leaked_shims::sweep_shims;
use parking_lot::Mutex;
pub use recovery::remove_container;
#[cfg(test)]
pub(crate) use registries::Entries;
pub use registries::{AgentMirror, RegistryFindings, check_registries};
pub use selinux::check_labels;
pub use snapshotter::has_overlayfs;
pub use state_dir::{remove_state, shim_socket, volatile_dir};
pub(crate) use supervisor::{PROBE_PERIOD, PROBE_TIMEOUT};
use tokio::sync::watch;

use crate::cri::{Cri, Hold};

/// The name of the pause image that is embedded in the binary. The tag changes whenever its bytes do.
pub const PAUSE_IMAGE: &str = "localhost/xebec/pause:1";
/// The containerd namespace in which containerd's CRI plugin keeps its containers and images.
pub const NAMESPACE: &str = "k8s.io";

/// A receiver of the names of containerd's runtime handlers, which are `None` until containerd has responded.
pub type Handlers = watch::Receiver<Option<BTreeSet<String>>>;

/// Why containerd could not be started or kept running.
#[derive(Debug, thiserror::Error)]
pub enum ContainerdError {
    #[error("{program} is not installed")]
    NotInstalled {
        program: &'static str,
        /// The Debian and Ubuntu package that provides the missing program.
        package: &'static str,
    },
    /// The path of containerd's socket exceeds the kernel's limit of 107 bytes for a Unix socket.
    #[error(
        "data directory path is too long for containerd's sockets: {path} has {length} bytes, at most {limit} are possible"
    )]
    PathTooLong { path: String, length: usize, limit: usize },
    #[error("{action} {path}: {source}")]
    File {
        /// The file operation that failed, as a verb for the error message.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// containerd exited, with the fatal error from its log if it wrote one.
    #[error("containerd exited{}", .0.as_ref().map(|line| format!(": {line}")).unwrap_or_default())]
    Exited(Option<String>),
    #[error("containerd is outdated, and is not restarted while its disk is full")]
    NoRoomToRestart,
    #[error("--default-runtime: there is no handler {name}; this node has {handlers}")]
    UnknownDefaultRuntime { name: String, handlers: String },
    /// `ctr` failed; the text is its error message.
    #[error("{0}")]
    Ctr(String),
}

impl ContainerdError {
    fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> ContainerdError + use<> {
        let path = path.to_owned();
        move |source| ContainerdError::File { action, path, source }
    }

    /// Returns advice on how an operator can fix this error, when it keeps containerd from starting.
    fn fix(&self, log: &Path) -> String {
        match self {
            ContainerdError::NotInstalled { package, .. } => {
                format!("install the package {package}")
            }
            ContainerdError::UnknownDefaultRuntime { .. } => "install that runtime, or name another".into(),
            ContainerdError::Exited(Some(line)) if log_file::is_panic(line) => format!(
                "read {}; if containerd panics in bbolt at every start, its meta.db is damaged: see docs/runtime.md",
                log.display()
            ),
            _ => format!(
                "the agent starts it again; if this lasts, check that the disk has free space, and read {}",
                log.display()
            ),
        }
    }
}

/// Writes a file that only root can read, unless it already has this text. A missing file counts as empty.
pub(crate) fn write_if_changed(path: &Path, text: &str) -> std::io::Result<()> {
    if std::fs::read(path).unwrap_or_default() != text.as_bytes() {
        std::fs::create_dir_all(path.parent().unwrap_or(path))?;
        atomic_file::write_private(path, text)?;
    }
    Ok(())
}

/// The agent's containerd, which [`Containerd::run`] keeps running.
pub struct Containerd {
    paths: config::Paths,
    options: Options,
    snapshotter: String,
    rewriter: registries::Rewriter,
    search: Mutex<drop_ins::Search>,
    /// Whether the current containerd process has responded yet.
    has_responded: AtomicBool,
    handlers: watch::Sender<Option<BTreeSet<String>>>,
    cri: Cri,
    reserve: reserve::Reserve,
    /// The health check of whether containerd responds.
    check: Check,
    /// The health check of whether containerd has loaded its containers.
    load_check: Check,
    /// The health check `containerd-update`, which fails if a running containerd is outdated and cannot be replaced.
    update_check: Check,
    /// The health check of whether all drop-in files and options take effect.
    config_check: Check,
    registries_check: Check,
}

impl Containerd {
    /// Makes containerd use the configuration and plugins of a third-party CNI provider, in `/etc/cni/net.d` and `/opt/cni/bin`, instead of
    /// Xebec's own.
    pub(crate) fn with_cni_provider(mut self) -> Containerd {
        self.paths.cni_conf_dir = PROVIDER_CONF_DIR.into();
        self.paths.cni_bin_dir = Some(PROVIDER_BIN_DIR.into());
        self
    }

    /// Creates the supervisor of containerd without starting anything. `agent_dir` is `DATA_DIR/agent`, and must exist.
    pub fn new(agent_dir: &Path, options: Options, health: &Health) -> Result<Containerd, ContainerdError> {
        let paths = config::Paths::new(agent_dir)?;
        let cri = Cri::new(&paths.socket.to_string_lossy());
        cri.gate().hold(Hold::Containers);
        let snapshotter = snapshotter::choose(&paths.root, options.runtime.snapshotter.as_deref());
        selinux::label(&paths.root, &snapshotter, &options.runtime);
        Ok(Containerd {
            cri,
            snapshotter,
            options,
            rewriter: registries::Rewriter::default(),
            search: Mutex::default(),
            has_responded: AtomicBool::new(false),
            handlers: watch::Sender::new(None),
            reserve: reserve::Reserve(paths.root.with_file_name("reserve")),
            paths,
            check: health.check("runtime", "see containerd's log"),
            load_check: health.check("runtime-containers", "free some space on that disk"),
            config_check: health.check("containerd-config", "correct it; containerd runs without it meanwhile"),
            registries_check: health.check("registries", "correct the file; it is read again within 10 s"),
            update_check: health.check(
                "containerd-update",
                "correct the setting, install containerd's package again, or free some space; the former containerd keeps running",
            ),
        })
    }

    pub(crate) fn has_cni_provider(&self) -> bool {
        self.paths.cni_bin_dir.is_some()
    }

    pub fn snapshotter(&self) -> &str {
        &self.snapshotter
    }

    pub fn handlers(&self) -> Handlers {
        self.handlers.subscribe()
    }

    pub fn cri(&self) -> &Cri {
        &self.cri
    }

    /// Returns the path of containerd's socket, in the form that `ctr --address` accepts.
    pub fn socket(&self) -> &Path {
        &self.paths.socket
    }
}
