//! The directory of pods' volumes and of what drivers of volumes and devices leave on the node: what a kubelet calls its root.
//!
//! Drivers run in pods that mount `/var/lib/kubelet` from their node and know no other path. So that path leads to this agent's own
//! directory, unless something else has it. Must not know what the directories are used for.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// Where drivers look for a kubelet.
const WELL_KNOWN: &str = "/var/lib/kubelet";
/// A file that each kubelet keeps in its directory.
const KUBELET_MARKER: &str = "cpu_manager_state";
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
    /// Makes the directories below `agent_dir`, and leads the well-known path there.
    pub(super) fn open(agent_dir: &Path) -> io::Result<KubeletDir> {
        std::fs::create_dir_all(agent_dir)?;
        // The kernel's table of mounts has no links.
        let agent_dir = std::fs::canonicalize(agent_dir)?;
        let kubelet_dir = KubeletDir {
            root: make_root(&agent_dir)?,
        };
        // As a kubelet's: what pods keep is not for every user of the machine.
        std::fs::set_permissions(&kubelet_dir.root, Permissions::from_mode(0o750))?;
        for part in PARTS {
            std::fs::create_dir_all(kubelet_dir.root.join(part))?;
        }
        if !ensure_symlinks(Path::new(WELL_KNOWN), &kubelet_dir.root) {
            tracing::warn!(
                path = WELL_KNOWN,
                to = %kubelet_dir.root.display(),
                "the kubelet directory is in use by another program: set the kubelet directory of CSI drivers and device plugins"
            );
        }
        Ok(kubelet_dir)
    }

    /// One that leads nowhere else.
    pub fn at(root: &Path) -> KubeletDir {
        KubeletDir { root: root.into() }
    }

    pub(super) fn pods(&self) -> PathBuf {
        self.root.join(PODS)
    }

    pub(super) fn plugins(&self) -> PathBuf {
        self.root.join(PLUGINS)
    }

    /// Where plugins make themselves known.
    pub fn registry(&self) -> PathBuf {
        self.root.join(REGISTRY)
    }

    /// Where device plugins have their sockets, beside the agent's.
    pub fn device_plugins(&self) -> PathBuf {
        self.root.join(DEVICE_PLUGINS)
    }

    pub fn pod_resources(&self) -> PathBuf {
        self.root.join(POD_RESOURCES)
    }

    /// The socket that a driver names, and the root under which that driver knows ours.
    pub fn resolve(&self, endpoint: &str) -> (PathBuf, PathBuf) {
        let path = Path::new(endpoint.strip_prefix("unix://").unwrap_or(endpoint));
        match path.strip_prefix(WELL_KNOWN) {
            Ok(rest) => (self.root.join(rest), WELL_KNOWN.into()),
            Err(_) => (path.to_path_buf(), self.root.clone()),
        }
    }

    /// A path of ours as a driver knows it that has `root` for ours.
    pub(super) fn shown(&self, path: &Path, root: &Path) -> PathBuf {
        match path.strip_prefix(&self.root) {
            Ok(rest) => root.join(rest),
            Err(_) => path.to_path_buf(),
        }
    }
}

/// Removes the links from the well-known path into `agent_dir`.
pub fn leave(agent_dir: &Path) -> io::Result<()> {
    let parts = PARTS.map(|name| Path::new(WELL_KNOWN).join(name));
    let links = parts.into_iter().chain([WELL_KNOWN.into()]);
    let mut ours = links.filter(|link| link.read_link().is_ok_and(|to| to.starts_with(agent_dir)));
    ours.try_for_each(std::fs::remove_file)
}

/// The first release has its pods in the agent's directory itself. They stay there: that version knows their mounts by this path, and
/// after a downgrade it would delete through mounts that it does not know.
fn make_root(agent_dir: &Path) -> io::Result<PathBuf> {
    let root = agent_dir.join(DIRECTORY);
    if !root.exists() && agent_dir.join(PODS).is_dir() {
        symlink(".", &root)?;
    }
    std::fs::create_dir_all(&root)?;
    std::fs::canonicalize(root)
}

/// Leads a path to `root`, or its parts where it is a directory that others use too; whether it does now. Not if a kubelet has it, though
/// that may have no pods: it would clear ours away.
fn ensure_symlinks(path: &Path, root: &Path) -> bool {
    ensure_symlink(path, root)
        || path.is_dir()
            && !path.is_symlink()
            && !path.join(KUBELET_MARKER).exists()
            && PARTS
                .iter()
                .all(|name| ensure_symlink(&path.join(name), &root.join(name)))
}

fn ensure_symlink(path: &Path, to: &Path) -> bool {
    if std::fs::canonicalize(path).is_ok_and(|found| found == to) {
        return true;
    }
    match std::fs::symlink_metadata(path) {
        // Left by an agent whose data are gone.
        Ok(about) if about.is_symlink() && !path.exists() => {
            let _ = std::fs::remove_file(path);
        }
        // Only an empty one goes.
        Ok(about) if about.is_dir() => {
            let _ = std::fs::remove_dir(path);
        }
        _ => {}
    }
    let parent = path.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(parent).is_ok() && symlink(to, path).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_well_known_path_leads_to_one_agent() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        let [first, second, known] = ["first", "second", "var/known"].map(at);
        for root in [&first, &second] {
            for part in PARTS {
                std::fs::create_dir_all(root.join(part)).expect("made");
            }
        }
        assert!(ensure_symlinks(&known, &first) && ensure_symlinks(&known, &first));
        assert!(!ensure_symlinks(&known, &second), "it is the first one's");
        std::fs::remove_dir_all(&first).expect("removed");
        assert!(ensure_symlinks(&known, &second), "nobody has it any more");
        std::fs::remove_file(&known).expect("removed");
        std::fs::create_dir_all(known.join("seccomp")).expect("made");
        assert!(ensure_symlinks(&known, &second), "its parts lead there");
        assert_eq!(
            std::fs::canonicalize(known.join(PODS)).expect("a link"),
            std::fs::canonicalize(second.join(PODS)).expect("a directory")
        );
        std::fs::remove_file(known.join(PODS)).expect("removed");
        std::fs::create_dir_all(known.join("pods/running")).expect("made");
        assert!(
            !ensure_symlinks(&known, &second),
            "a kubelet has pods there"
        );
        std::fs::remove_dir(known.join("pods/running")).expect("removed");
        std::fs::write(known.join(KUBELET_MARKER), "").expect("written");
        assert!(!ensure_symlinks(&known, &second), "a kubelet may start any");
    }

    #[test]
    fn pods_of_the_first_release_stay_where_they_are() {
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
    fn drivers_are_answered_in_their_own_paths() {
        let kubelet_dir = KubeletDir {
            root: "/data/agent/kubelet".into(),
        };
        let check = |endpoint: &str, socket: &str, shown: &str| {
            let (found, root) = kubelet_dir.resolve(endpoint);
            assert_eq!(found, Path::new(socket));
            assert_eq!(
                kubelet_dir.shown(&kubelet_dir.pods(), &root),
                Path::new(shown)
            );
        };
        let own = "/data/agent/kubelet/plugins/a/csi.sock";
        check(
            "/var/lib/kubelet/plugins/a/csi.sock",
            own,
            "/var/lib/kubelet/pods",
        );
        check(own, own, "/data/agent/kubelet/pods");
        check("/run/a.sock", "/run/a.sock", "/data/agent/kubelet/pods");
    }
}
