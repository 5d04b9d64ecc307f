//! containerd's `state` directory. It is under `/run`, so that `exec` and deletion work on a full disk, a reboot empties it, and the users
//! of a user namespace can reach their root filesystems.
//!
//! Up to version 0.2.0 it was `containerd/state` in the agent's directory. containerd keeps using that old path as long as containers that
//! were started there exist. Afterwards the old path is a bind mount of the new one, through which `xebec halt` finds the shims' sockets. A
//! symbolic link would dangle after a reboot.

use std::fs::Permissions;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use node_core::mounts;
use node_core::removal::remove_tree;
use node_io::{processes, same_file};
use sha2::{Digest, Sha256};

use super::config::Paths;
use super::{ContainerdError, default_socket};

const PARENT: &str = "/run/xebec";
const LEGACY_DIR: &str = "containerd/state";
/// The path below the state directory that has one bundle directory for each container with a process.
const BUNDLES: &str = "io.containerd.runtime.v2.task/k8s.io";
/// The directory in which runc keeps its own state, under each container's id.
pub(super) const RUNC_STATE: &str = "/run/containerd/runc/k8s.io";

/// Returns two paths for containerd's state directory: the current one under `/run`, and the legacy one inside `agent_dir`. The current
/// path is derived from the canonical form of `agent_dir`, so each agent directory has exactly one.
pub(super) fn state_paths(agent_dir: &Path) -> (PathBuf, PathBuf) {
    let real = agent_dir.canonicalize();
    let real = real.as_deref().unwrap_or(agent_dir);
    let hash = hex::encode(&Sha256::digest(real.as_os_str().as_bytes())[..8]);
    let state = Path::new(PARENT).join(format!("containerd-{hash}"));
    (state, agent_dir.join(LEGACY_DIR))
}

/// Returns this agent's directory below `/run`, whose contents are removed by a reboot and by `xebec halt`.
pub fn volatile_dir(agent_dir: &Path) -> PathBuf {
    state_paths(agent_dir).0
}

/// Prepares the state directory for a containerd that is about to start, and returns its path.
pub(super) fn prepare(paths: &Paths) -> Result<PathBuf, ContainerdError> {
    let (state, former) = (paths.state.as_path(), paths.former_state.as_path());
    if same_file(state, former) {
        return Ok(state.to_owned());
    }
    // A move behind a link changes the canonical path. With a new state directory, containerd would start every pod a second time.
    if let Some(used) = state_of_shims(&paths.socket).filter(|used| used != state && used.starts_with(PARENT)) {
        return Ok(used);
    }
    // In another mount namespace the bind mount is not seen, and the former directory is empty.
    if bundles(former).next().is_some() && has_shims(former) {
        return Ok(former.to_owned());
    }
    for dir in [Path::new(PARENT), state] {
        std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::set_permissions(dir, Permissions::from_mode(0o711)))
            .map_err(ContainerdError::file("cannot create", dir))?;
    }
    if let Err(error) = expose_at_legacy_path(state, former) {
        tracing::warn!(%error, "failed to mount containerd's state in the agent's directory");
    }
    Ok(state.to_owned())
}

/// Returns the state directory of the running shims that a containerd at `socket` has started.
fn state_of_shims(socket: &Path) -> Option<PathBuf> {
    let folder = socket.parent()?;
    processes().find_map(|(_, at)| {
        let bundle = at.join("cwd").read_link().ok()?;
        let state = bundle.parent()?.to_str()?.strip_suffix(BUNDLES)?.strip_suffix('/')?;
        let line = std::fs::read_to_string(at.join("cmdline")).ok()?;
        let address = line.split('\0').skip_while(|word| *word != "-address").nth(1)?;
        // In a container the same path is another directory.
        let is_own = same_file(Path::new(address).parent()?, folder) && same_file(&at.join("cwd"), &bundle);
        is_own.then(|| PathBuf::from(state))
    })
}

fn expose_at_legacy_path(state: &Path, former: &Path) -> io::Result<()> {
    if std::fs::read_dir(former).is_ok_and(|mut entries| entries.next().is_some()) {
        clear(former)?;
    }
    std::fs::create_dir_all(former)?;
    let none = None::<&str>;
    Ok(mount(Some(state), former, none, MsFlags::MS_BIND, none)?)
}

/// Returns whether any shim still uses the state directory. A shim's working directory is the bundle of its sandbox.
fn has_shims(state: &Path) -> bool {
    let Ok(state) = state.canonicalize() else {
        return false;
    };
    let mut directories = processes().filter_map(|(_, at)| at.join("cwd").read_link().ok());
    directories.any(|directory| directory.starts_with(&state))
}

fn bundles(state: &Path) -> impl Iterator<Item = std::fs::DirEntry> + use<> {
    let entries = std::fs::read_dir(state.join(BUNDLES));
    entries.into_iter().flatten().flatten()
}

/// Removes containerd's state directory `state`, after all of its containers and shims have ended. It also removes the runc state and the
/// shim sockets that they left elsewhere below `/run`.
fn clear(state: &Path) -> io::Result<()> {
    let Ok(state) = state.canonicalize() else {
        return Ok(());
    };
    mounts::unmount_below(&state)?;
    for bundle in bundles(&state) {
        remove_tree(&Path::new(RUNC_STATE).join(bundle.file_name()))?;
        // Several containers share a shim's socket.
        let _ = shim_socket(&bundle.path()).map(std::fs::remove_file);
    }
    remove_tree(&state)
}

/// Returns the socket path of the containerd shim that serves the container whose bundle directory is `bundle`. containerd 1 stores the
/// path in the bundle's file `address`, and containerd 2 in `bootstrap.json`.
pub fn shim_socket(bundle: &Path) -> Option<PathBuf> {
    let read = |file| std::fs::read_to_string(bundle.join(file)).ok();
    let text = read("address").or_else(|| read("bootstrap.json"))?;
    let (_, path) = text.split_once("unix://")?;
    path.split('"').next().map(PathBuf::from)
}

/// Returns the state directory in `parent` that is mounted at `former`. After a move of the agent's directory, it is still named after the
/// old path.
fn state_mounted_at(former: &Path, parent: &Path) -> Option<PathBuf> {
    let entries = std::fs::read_dir(parent).ok()?.flatten();
    entries.map(|entry| entry.path()).find(|state| same_file(state, former))
}

/// Removes containerd's state directory below `/run`, as a reboot would. containerd and its shims must have exited.
pub fn remove_state(agent_dir: &Path) -> io::Result<()> {
    default_socket::unlink(&agent_dir.join("containerd"));
    let (state, former) = state_paths(agent_dir);
    if let Some(mounted) = state_mounted_at(&former, Path::new(PARENT)) {
        // 0.2.0 may have mounted root filesystems by this path.
        let former = former.canonicalize()?;
        mounts::unmount_below(&former)?;
        mounts::cleanup_mount_point(&former)?;
        clear(&mounted)?;
    }
    clear(&state)?;
    // Other agents may still use it.
    let _ = std::fs::remove_dir(PARENT);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn socket_of_a_shim_is_read_from_the_bundles_of_containerd_1_and_2() {
        for (file, text, expected) in [
            ("address", "unix:///run/containerd/s/1", Some("/run/containerd/s/1")),
            ("bootstrap.json", r#"{"version":3,"address":"unix:///s/2","protocol":"ttrpc"}"#, Some("/s/2")),
            ("bootstrap.json", "", None),
        ] {
            let bundle = tempfile::tempdir().unwrap();
            std::fs::write(bundle.path().join(file), text).unwrap();
            assert_eq!(shim_socket(bundle.path()), expected.map(PathBuf::from), "{text}");
        }
    }

    #[test]
    fn mounted_state_is_found_whatever_its_name() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        for directory in ["run/old", "run/new", "unmounted"] {
            std::fs::create_dir_all(at(directory)).unwrap();
        }
        // The link stands for the bind mount.
        std::os::unix::fs::symlink("run/old", at("mounted")).unwrap();
        let found = ["mounted", "unmounted", "missing"].map(|name| state_mounted_at(&at(name), &at("run")));
        assert_eq!(found, [Some(at("run/old")), None, None]);
    }

    #[test]
    fn state_of_running_shims_is_found_after_a_move_behind_a_link() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().canonicalize().unwrap().join(name);
        let bundle = at("state").join(BUNDLES).join("sandbox");
        for directory in [&bundle, &at("old"), &at("other")] {
            std::fs::create_dir_all(directory).unwrap();
        }
        let mut command = Command::new("bash");
        command.args(["-c", "echo; read", "shim", "-address"]).arg(at("old/socket")).current_dir(bundle);
        let mut shim = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        shim.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        std::fs::rename(at("old"), at("new")).unwrap();
        std::os::unix::fs::symlink("new", at("old")).unwrap();
        let found = ["old", "new", "other"].map(|name| state_of_shims(&at(name).join("socket")));
        // This closes its input, which ends it.
        shim.wait().unwrap();
        assert_eq!(found, [Some(at("state")), Some(at("state")), None]);
    }
}
