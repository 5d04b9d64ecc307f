//! Takes over the files that cloud-init or a playbook has written for k3s. They are copied once, at a machine's first installation, so
//! that no service reads them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use file_util::atomic_file::private_folder;
use machine::service::{CONFIG_DIR, Service};

use crate::Role;

pub const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
pub const REGISTRIES: &str = "/etc/rancher/k3s/registries.yaml";
pub const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// Paths that exist once k3s has run, and until it is uninstalled.
const SIGNS_OF_USE: [&str; 3] =
    ["etc/rancher/k3s/k3s.yaml", "var/lib/rancher/k3s/server/tls", "var/lib/rancher/k3s/agent/kubelet.kubeconfig"];
/// The folder with the password of k3s' node, whatever its data directory is. Its uninstaller leaves this behind.
const NODE: &str = "etc/rancher/node";
/// The folders in which systemd and OpenRC define services.
const SERVICES: [&str; 2] = ["etc/systemd/system", "etc/init.d"];
/// The folders in which they list the services that start at boot, each with the command that takes one off that list.
const ENABLED: [(&str, &str); 2] = [
    ("etc/systemd/system/multi-user.target.wants", "systemctl disable"),
    ("etc/runlevels/default", "rc-update delete"),
];

/// Returns whether an installation of `service` takes the files over. `named` are the files of `--config`. Until a first installation that
/// has read the files works, the next one reads them again.
pub fn apply_to(service: Service, named: &[PathBuf]) -> bool {
    let may_repeat =
        |installed: Service| fs::read(installed.unfinished_file()).is_ok_and(|text| text == CONFIG.as_bytes());
    service != Service::WITNESS
        && named.iter().all(|file| file == Path::new(CONFIG))
        && Service::configured().all(may_repeat)
        && !is_in_use(Path::new("/"))
}

/// Returns whether k3s has run, and is still installed. Its files then describe a cluster that `xebec migrate` takes over, and include
/// k3s' own add-ons.
fn is_in_use(root: &Path) -> bool {
    SIGNS_OF_USE.iter().any(|path| root.join(path).exists())
        || root.join(NODE).exists() && SERVICES.iter().any(|folder| service_in(&root.join(folder)).is_some())
}

/// Returns the command that keeps k3s from starting at boot, if it does.
pub(crate) fn disable_command(root: &Path) -> Option<String> {
    ENABLED.iter().find_map(|(folder, command)| Some(format!("{command} {}", service_in(&root.join(folder))?)))
}

/// Returns the name of a service in `folder` that runs a server or an agent of k3s.
fn service_in(folder: &Path) -> Option<String> {
    folder.read_dir().ok()?.flatten().find_map(|entry| {
        let file = entry.file_name().into_string().ok()?;
        let name =
            Some(file.trim_end_matches(".service")).filter(|name| name.starts_with("k3s") && !name.contains('.'))?;
        let definition = fs::read_to_string(entry.path()).ok()?;
        let mut words = definition.split(|c: char| c.is_whitespace() || "\"'=".contains(c));
        words.any(|word| matches!(word, "server" | "agent")).then(|| name.to_owned())
    })
}

/// Copies the files besides [`CONFIG`], whose settings are among the installed ones.
pub(crate) fn take_over(role: &Role) -> Result<()> {
    let copy_folder = |name| copy(&Path::new(DATA_DIR).join(name), &role.data_dir.join(name));
    if role.service == Service::SERVER {
        copy_folder("server/manifests")?;
        copy_folder("server/static")?;
    }
    if role.node.is_some() {
        copy_folder("agent/images")?;
        copy(Path::new(REGISTRIES), &Path::new(CONFIG_DIR).join("registries.yaml"))?;
    }
    Ok(())
}

/// Copies a file or a folder if it exists, and replaces nothing.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        private_folder(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else if from.exists() && to.exists() {
        eprintln!("warning: {} is not used, because {} exists", from.display(), to.display());
    } else if from.exists() {
        let partial = to.with_file_name(".partial");
        let copied = fs::copy(from, &partial).and_then(|_| fs::File::open(&partial)?.sync_all());
        copied.and_then(|()| fs::rename(&partial, to)).with_context(|| format!("cannot copy {}", from.display()))?;
        println!("Copied {} to {}.", from.display(), to.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3s_is_in_use_from_its_first_start_until_it_is_uninstalled() {
        for (files, is_used, disable) in [
            ("etc/rancher/k3s/config.yaml etc/systemd/system/k3s.service", false, None),
            ("etc/rancher/node/password etc/systemd/system/k3s.service.env", false, None),
            ("etc/rancher/node/password etc/systemd/system/k3s-agent.service", true, None),
            ("var/lib/rancher/k3s/agent/kubelet.kubeconfig", true, None),
            ("etc/systemd/system/multi-user.target.wants/k3s-edge.service", false, Some("systemctl disable k3s-edge")),
            ("etc/systemd/system/multi-user.target.wants/k3s-backup.service", false, None),
            ("etc/runlevels/default/k3s", false, Some("rc-update delete k3s")),
        ] {
            let root = tempfile::tempdir().unwrap();
            for file in files.split(' ') {
                let text = if file.contains("backup") { "k3s etcd-snapshot save" } else { "k3s \\\n\tserver" };
                file_util::atomic_file::write_private(&root.path().join(file), text).unwrap();
            }
            assert_eq!(
                (is_in_use(root.path()), disable_command(root.path()).as_deref()),
                (is_used, disable),
                "{files}"
            );
        }
    }

    #[test]
    fn folders_are_copied_with_their_subfolders_and_replace_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        for file in ["k3s/shop/web.yaml", "k3s/own.yaml", "xebec/own.yaml"] {
            fs::create_dir_all(path(file).parent().unwrap()).unwrap();
            fs::write(path(file), file).unwrap();
        }
        copy(&path("k3s"), &path("xebec")).unwrap();
        assert_eq!(fs::read_to_string(path("xebec/shop/web.yaml")).unwrap(), "k3s/shop/web.yaml");
        assert_eq!(fs::read_to_string(path("xebec/own.yaml")).unwrap(), "xebec/own.yaml");
    }
}
