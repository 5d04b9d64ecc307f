//! The agent's equivalent of the kubelet's root directory, which holds pods' volumes and the files of volume and device drivers.
//!
//! Drivers run in pods that mount `/var/lib/kubelet` from their node and know no other path. So that path is linked to this agent's own
//! directory, unless something else uses it. This module must not know what the directories are used for.

mod link;

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use health::Health;

use link::LinkError;

/// The path at which drivers expect the kubelet's directory.
const WELL_KNOWN: &str = "/var/lib/kubelet";
const LINK_PERIOD: Duration = Duration::from_secs(10);
const DIRECTORY: &str = "kubelet";
const PODS: &str = "pods";
const PLUGINS: &str = "plugins";
const REGISTRY: &str = "plugins_registry";
const DEVICE_PLUGINS: &str = "device-plugins";
const POD_RESOURCES: &str = "pod-resources";
const PARTS: [&str; 5] = [PODS, PLUGINS, REGISTRY, DEVICE_PLUGINS, POD_RESOURCES];

/// The agent's equivalent of `/var/lib/kubelet`.
#[derive(Debug, Clone)]
pub struct KubeletDir {
    root: PathBuf,
}

impl KubeletDir {
    /// Creates the directories below `agent_dir`, and links `/var/lib/kubelet` to them.
    pub(super) fn open(agent_dir: &Path) -> io::Result<KubeletDir> {
        std::fs::create_dir_all(agent_dir)?;
        // The kernel's table of mounts has no links.
        let agent_dir = std::fs::canonicalize(agent_dir)?;
        let kubelet_dir = KubeletDir { root: make_root(&agent_dir)? };
        // As a kubelet's: what pods keep is not for every user of the machine.
        std::fs::set_permissions(&kubelet_dir.root, Permissions::from_mode(0o750))?;
        for part in PARTS {
            std::fs::create_dir_all(kubelet_dir.root.join(part))?;
        }
        // Before any plugin's pod starts. `keep_linked` reports a failure.
        let _ = link::ensure(Path::new(WELL_KNOWN), &kubelet_dir.root, link::find_kubelet);
        Ok(kubelet_dir)
    }

    /// Keeps `/var/lib/kubelet` linked to this directory, and fails the check `kubelet-directory` while it is not. Never returns.
    pub async fn keep_linked(self, health: Health) {
        let check = health.check("kubelet-directory", "see docs/nodes.md");
        let mut has_warned = false;
        loop {
            match link::ensure(Path::new(WELL_KNOWN), &self.root, link::find_kubelet) {
                Ok(()) => check.pass(),
                // Several nodes on one machine are no fault.
                Err(error @ LinkError::OtherAgent(_)) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, own = %self.root.display(), "set the kubelet directory of CSI drivers and device plugins");
                    }
                    check.pass();
                }
                Err(error) => check.fail_with_fix(
                    format!("CSI drivers and device plugins do not find the agent in {WELL_KNOWN}: {error}"),
                    format!("{}, and then restart their pods", error.fix()),
                ),
            }
            tokio::time::sleep(LINK_PERIOD).await;
        }
    }

    /// Returns a kubelet directory at `root`, without creating or linking anything.
    pub fn at(root: &Path) -> KubeletDir {
        KubeletDir { root: root.into() }
    }

    pub(super) fn pods(&self) -> PathBuf {
        self.root.join(PODS)
    }

    pub(super) fn plugins(&self) -> PathBuf {
        self.root.join(PLUGINS)
    }

    /// Returns the directory in which plugins put their registration sockets.
    pub fn registry(&self) -> PathBuf {
        self.root.join(REGISTRY)
    }

    /// Returns the directory that holds the sockets of device plugins, and the agent's own socket at which they register.
    pub fn device_plugins(&self) -> PathBuf {
        self.root.join(DEVICE_PLUGINS)
    }

    pub fn pod_resources(&self) -> PathBuf {
        self.root.join(POD_RESOURCES)
    }

    pub fn pods_api(&self) -> PathBuf {
        self.root.join("pods-api")
    }

    /// Resolves the socket path `endpoint` that a driver has reported. Returns two paths: the path at which the agent reaches the socket,
    /// and the path of the kubelet directory as that driver sees it.
    pub fn resolve(&self, endpoint: &str) -> (PathBuf, PathBuf) {
        let path = Path::new(endpoint.strip_prefix("unix://").unwrap_or(endpoint));
        match path.strip_prefix(WELL_KNOWN) {
            Ok(rest) => (self.root.join(rest), WELL_KNOWN.into()),
            Err(_) => (path.to_path_buf(), self.root.clone()),
        }
    }

    /// Returns one of the agent's paths as pods that mount the kubelet's directory see it. If `/var/lib/kubelet` is linked to the agent's
    /// directory, the result is below `/var/lib/kubelet`. Otherwise it is `path` unchanged.
    pub(super) fn as_pods_see(&self, path: &Path) -> PathBuf {
        let well_known = Path::new(WELL_KNOWN);
        match well_known.join(PLUGINS).canonicalize() {
            Ok(plugins) if plugins == self.plugins() => self.shown(path, well_known),
            _ => path.to_path_buf(),
        }
    }

    /// Returns the path under which a driver sees the agent's `path`, given that the driver sees the kubelet directory at `root`. A path
    /// outside the kubelet directory is returned unchanged.
    pub(super) fn shown(&self, path: &Path, root: &Path) -> PathBuf {
        match path.strip_prefix(&self.root) {
            Ok(rest) => root.join(rest),
            Err(_) => path.to_path_buf(),
        }
    }
}

/// Removes the links from `/var/lib/kubelet` into `agent_dir`, and restores what was at that path before.
pub fn leave(agent_dir: &Path) -> io::Result<()> {
    link::remove(Path::new(WELL_KNOWN), agent_dir)
}

/// Creates the kubelet directory and returns its path.
///
/// Xebec's first release kept its pods directly in the agent's directory. If such pods exist, they are not moved, and the kubelet directory
/// becomes a symbolic link to the agent's directory. The first release recognizes the pods' mounts by their old paths. If they were moved,
/// it would not recognize these mounts after a downgrade, and would delete the files inside them.
fn make_root(agent_dir: &Path) -> io::Result<PathBuf> {
    let root = agent_dir.join(DIRECTORY);
    if !root.exists() && agent_dir.join(PODS).is_dir() {
        symlink(".", &root)?;
    }
    std::fs::create_dir_all(&root)?;
    std::fs::canonicalize(root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_directories_that_an_older_xebec_created_in_the_agent_directory_stay_in_place() {
        for (has_pods, expect) in [(true, ""), (false, DIRECTORY)] {
            let directory = tempfile::tempdir().unwrap();
            let agent = directory.path().canonicalize().unwrap();
            if has_pods {
                std::fs::create_dir(agent.join(PODS)).unwrap();
            }
            for _start in 0..2 {
                assert_eq!(make_root(&agent).unwrap(), agent.join(expect));
            }
        }
    }

    #[test]
    fn paths_are_translated_between_the_agents_directory_and_var_lib_kubelet_for_drivers() {
        let kubelet_dir = KubeletDir { root: "/data/agent/kubelet".into() };
        let check = |endpoint: &str, socket: &str, shown: &str| {
            let (found, root) = kubelet_dir.resolve(endpoint);
            assert_eq!(found, Path::new(socket));
            assert_eq!(kubelet_dir.shown(&kubelet_dir.pods(), &root), Path::new(shown));
        };
        let own = "/data/agent/kubelet/plugins/a/csi.sock";
        check("/var/lib/kubelet/plugins/a/csi.sock", own, "/var/lib/kubelet/pods");
        check(own, own, "/data/agent/kubelet/pods");
        check("/run/a.sock", "/run/a.sock", "/data/agent/kubelet/pods");
    }
}
