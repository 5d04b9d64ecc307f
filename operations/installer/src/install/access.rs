//! Tells the operator how to reach a master that has just started with kubectl.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use admin::cluster::ClusterAccess;
use admin::kubeconfig;
use anyhow::Result;

use super::say;
use crate::k3s_files;

const GET_NODES: &str = "get nodes";

/// Gives root a kubeconfig, and shows how to use kubectl. `copy` is the file of `--write-kubeconfig`.
pub fn show_access(cluster: &ClusterAccess, copy: Option<PathBuf>, on_loopback: bool) -> Result<()> {
    // The kubectl of k3s prefers its own kubeconfig to root's.
    let is_default = kubeconfig::root::create(&std::path::absolute(cluster.path())?, on_loopback)
        && !Path::new(k3s_files::KUBECONFIG).exists();
    let file = copy.or_else(|| (!is_default).then(|| cluster.path()));
    let mode = file.as_ref().and_then(|file| file.metadata().ok()).map_or(0, |about| about.permissions().mode());
    let needs_sudo = std::env::var_os("SUDO_UID").is_some_and(|user| user != "0") && mode & 0o044 == 0;
    say(format_args!("\n{}", commands(file.as_deref(), needs_sudo)));
    Ok(())
}

/// `file` is the kubeconfig, unless root's kubectl finds it by itself.
fn commands(file: Option<&Path>, needs_sudo: bool) -> String {
    let without_root =
        "Only root may use kubectl, unless you add --write-kubeconfig-mode 640 --write-kubeconfig-group GROUP.";
    match (file.map(Path::display), needs_sudo) {
        (None, false) => format!("  kubectl {GET_NODES}"),
        (Some(file), false) => format!("  export KUBECONFIG={file}\n  kubectl {GET_NODES}"),
        (None, true) => format!("  sudo kubectl {GET_NODES}\n\n{without_root}"),
        (Some(file), true) => format!("  sudo kubectl --kubeconfig {file} {GET_NODES}\n\n{without_root}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_command_works_in_the_shell_that_has_called_sudo() {
        for (file, needs_sudo, first) in [
            (None, false, "kubectl get nodes"),
            (Some("/admin"), false, "export KUBECONFIG=/admin"),
            (None, true, "sudo kubectl get nodes"),
            (Some("/admin"), true, "sudo kubectl --kubeconfig /admin get nodes"),
        ] {
            assert_eq!(commands(file.map(Path::new), needs_sudo).lines().next().unwrap().trim(), first);
        }
    }
}
