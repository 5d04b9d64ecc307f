//! Creates a symbolic link to the socket of the agent's containerd at containerd's default socket path, where `crictl` and `ctr` look for
//! it. The link is created only if nothing else is at that path.
//!
//! Another containerd that starts later replaces the link with its own socket, as it would any file at that path.

use std::path::Path;

use node_io::{find_program, same_file};

const PATH: &str = "/run/containerd/containerd.sock";

pub(super) fn link(socket: &Path) {
    // Docker takes any socket there for that of its own containerd.
    if !Path::new(PATH).exists() && find_program("dockerd").is_none() {
        link_at(Path::new(PATH), socket);
    }
}

fn link_at(path: &Path, socket: &Path) {
    // That of an agent whose data directory is gone.
    let is_stale =
        |target: std::path::PathBuf| target.ends_with("agent/containerd/containerd.sock") && !target.exists();
    if path.read_link().is_ok_and(is_stale) {
        let _ = std::fs::remove_file(path);
    }
    let _ = path.parent().map(std::fs::create_dir_all);
    // It fails if anything is there.
    let _ = std::os::unix::fs::symlink(socket, path);
}

/// Removes the link at containerd's usual socket path, if it points to the containerd in `folder`.
pub(super) fn unlink(folder: &Path) {
    let target = Path::new(PATH).read_link();
    if target.is_ok_and(|target| target.parent().is_some_and(|at| same_file(at, folder))) {
        let _ = std::fs::remove_file(PATH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containerd_default_socket_path_gets_a_link_only_if_no_other_program_uses_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        std::fs::write(at("socket"), "").expect("another's");
        let gone = at("gone/agent/containerd/containerd.sock");
        std::os::unix::fs::symlink(gone, at("stale")).expect("a link");
        std::os::unix::fs::symlink(at("stopped"), at("foreign")).expect("a link");
        let cases = [("new/free", true), ("stale", true), ("socket", false), ("foreign", false)];
        for (name, is_taken) in cases {
            link_at(&at(name), &at("ours"));
            let target = at(name).read_link().ok();
            assert_eq!(target == Some(at("ours")), is_taken, "{name}");
        }
    }
}
