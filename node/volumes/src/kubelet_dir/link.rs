//! Makes `/var/lib/kubelet` a link to the agent's directory. The directory of a kubelet that no longer runs is moved aside, and is put
//! back when the node is halted. Nothing in it is deleted.

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use node_core::mounts;
use node_io::{processes, same_file};

use super::{DIRECTORY, PARTS, PODS};

/// The file name extension that is given to an existing `/var/lib/kubelet` when it is renamed to make room for the link to the agent's
/// directory.
const SAVED: &str = "before-xebec";
/// The name of a file that every kubelet keeps in its root directory. Its presence shows that a kubelet has used the directory.
const KUBELET_MARKER: &str = "cpu_manager_state";
/// The names of the processes and systemd units that run a kubelet.
const KUBELETS: [&str; 6] = ["kubelet", "k3s", "k3s-server", "k3s-agent", "rke2-server", "rke2-agent"];
const ENABLED_UNITS: &str = "/etc/systemd/system/multi-user.target.wants";

/// The reason why `/var/lib/kubelet` is not linked to the agent's directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the path leads to another agent, at {}", .0.display())]
    OtherAgent(PathBuf),
    #[error("{0} is running, or starts at the next boot")]
    Kubelet(&'static str),
    #[error("something is mounted at {}", .0.display())]
    Mounted(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl LinkError {
    pub(super) fn fix(&self) -> &'static str {
        match self {
            Self::Kubelet(_) => "stop that service with `systemctl disable --now`",
            Self::Mounted(_) => "unmount it, or reboot if a former kubelet has left it",
            Self::OtherAgent(_) | Self::Io(_) => "move that directory away",
        }
    }
}

/// Returns the name of a kubelet that uses `path` or will use it, if there is one. Such a kubelet would delete the directories of the
/// agent's pods.
pub(super) fn find_kubelet(path: &Path) -> Option<&'static str> {
    let running = processes().find_map(|(_, process)| {
        let name = std::fs::read_to_string(process.join("comm")).ok()?;
        let name = KUBELETS.into_iter().find(|known| *known == name.trim())?;
        // For a kubelet in a container the same path is another directory.
        let seen = process.join("root").join(path.strip_prefix("/").ok()?);
        same_file(&seen, path).then_some(name)
    });
    let is_enabled = |name: &&str| Path::new(&format!("{ENABLED_UNITS}/{name}.service")).exists();
    running.or_else(|| KUBELETS.into_iter().find(is_enabled))
}

/// Makes `path` (normally `/var/lib/kubelet`) a symbolic link to the agent's directory `root`. `find_kubelet` returns the name of a kubelet
/// service that is running or enabled, if there is one. The path is not taken away from such a kubelet, or from another agent.
pub(super) fn ensure(
    path: &Path,
    root: &Path,
    find_kubelet: impl Fn(&Path) -> Option<&'static str>,
) -> Result<(), LinkError> {
    if link_if_free(path, root).is_ok() {
        return Ok(());
    }
    let pods = path.join(PODS).canonicalize().unwrap_or_default();
    let is_an_agents = |owner: &&Path| owner.ends_with("agent/kubelet") || owner.ends_with("agent");
    if let Some(other) = pods.parent().filter(is_an_agents).filter(|owner| *owner != root) {
        return Err(LinkError::OtherAgent(other.into()));
    }
    let taken = match find_kubelet(path) {
        Some(name) => Err(LinkError::Kubelet(name)),
        None => take_over(path, root),
    };
    // A directory that cannot be moved, and that no kubelet has used, can still hold a link for each part.
    let link_part = |name: &&str| link_if_free(&path.join(name), &root.join(name)).is_ok();
    match taken {
        Err(_) if !path.join(KUBELET_MARKER).exists() && PARTS.iter().all(link_part) => Ok(()),
        taken => taken,
    }
}

fn take_over(path: &Path, root: &Path) -> Result<(), LinkError> {
    let real = path.canonicalize()?;
    if root.starts_with(&real) {
        return Err(io::Error::other("it holds the data directory").into());
    }
    let mounted = mounts::below(&real).map_err(io::Error::from)?;
    if let Some(mount) = mounted.into_iter().next() {
        return Err(LinkError::Mounted(mount.point));
    }
    let saved = path.with_extension(SAVED);
    // The operator's files, such as `seccomp` and `config.json`, keep their paths.
    for entry in std::fs::read_dir(path)? {
        let name = entry?.file_name();
        let own = root.join(&name);
        if name != KUBELET_MARKER && own.symlink_metadata().is_err() {
            symlink(saved.join(&name), own)?;
        }
    }
    std::fs::rename(path, &saved)?;
    tracing::info!(from = %path.display(), to = %saved.display(), "moved the former kubelet directory aside");
    Ok(symlink(root, path)?)
}

fn link_if_free(path: &Path, to: &Path) -> io::Result<()> {
    if same_file(path, to) {
        return Ok(());
    }
    // A link that an agent with deleted data has left is removed, and so is an empty directory.
    let _ = if path.exists() { std::fs::remove_dir(path) } else { std::fs::remove_file(path) };
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    symlink(to, path)
}

/// Removes the symbolic links that [`ensure`] has created from `path` (normally `/var/lib/kubelet`) into `agent_dir`, and restores what was
/// at `path` before.
pub(super) fn remove(path: &Path, agent_dir: &Path) -> io::Result<()> {
    let root = agent_dir.join(DIRECTORY);
    let unlink = |link: &Path, to: &Path| {
        // The operator may have made the agent's path the link.
        let is_reversed = || to.read_link().is_ok_and(|target| target == link);
        if link.is_symlink() && same_file(link, to) && !is_reversed() { std::fs::remove_file(link) } else { Ok(()) }
    };
    unlink(path, &root)?;
    let saved = path.with_extension(SAVED);
    if path.symlink_metadata().is_err() && saved.exists() {
        std::fs::rename(saved, path)?;
    }
    let mut parts = PARTS.iter().filter(|_| !same_file(path, &root));
    parts.try_for_each(|name| unlink(&path.join(name), &root.join(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agent(directory: &Path, name: &str) -> PathBuf {
        let root = directory.canonicalize().unwrap().join(name).join("agent/kubelet");
        for part in PARTS {
            std::fs::create_dir_all(root.join(part)).unwrap();
        }
        root
    }

    #[test]
    fn kubelet_directory_link_of_one_agent_is_not_taken_over_by_a_second_agent() {
        let directory = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| agent(directory.path(), name));
        let path = directory.path().join("lib/kubelet");
        for _ in 0..2 {
            ensure(&path, &first, |_| None).unwrap();
        }
        let outcome = ensure(&path, &second, |_| None);
        assert!(matches!(outcome, Err(LinkError::OtherAgent(_))));
        remove(&path, second.parent().unwrap()).unwrap();
        assert!(same_file(&path, &first));
        std::fs::remove_dir_all(&first).unwrap();
        ensure(&path, &second, |_| None).unwrap();
        assert!(same_file(&path, &second));
    }

    #[test]
    fn directory_of_a_stopped_kubelet_is_moved_aside_and_later_restored() {
        let directory = tempfile::tempdir().unwrap();
        let (root, path) = (agent(directory.path(), "a"), directory.path().join("kubelet"));
        std::fs::create_dir_all(path.join("pods/old")).unwrap();
        for file in [KUBELET_MARKER, "config.json"] {
            std::fs::write(path.join(file), "").unwrap();
        }
        let outcome = ensure(&path, &root, |_| Some("k3s"));
        assert!(matches!(outcome, Err(LinkError::Kubelet("k3s"))));
        for _ in 0..2 {
            assert!(path.join("pods/old").exists());
            ensure(&path, &root, |_| None).unwrap();
            assert!(same_file(&path, &root) && path.join("config.json").exists());
            assert!(!path.join("pods/old").exists());
            remove(&path, root.parent().unwrap()).unwrap();
        }
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 3);
    }

    #[test]
    fn kubelet_directory_that_cannot_become_a_symlink_gets_a_symlink_for_each_subdirectory() {
        let directory = tempfile::tempdir().unwrap();
        let (root, path) = (agent(directory.path(), "a"), directory.path().join("kubelet"));
        std::fs::create_dir_all(path.join("seccomp")).unwrap();
        ensure(&path, &root, |_| Some("kubelet")).unwrap();
        assert!(same_file(&path.join(PODS), &root.join(PODS)));
        remove(&path, root.parent().unwrap()).unwrap();
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1);
    }
}
