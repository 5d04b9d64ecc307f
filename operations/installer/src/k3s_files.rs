//! Takes over the files that cloud-init or a playbook has written for k3s. They are copied once, at a machine's first installation, so
//! that no service reads them.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file::private_folder;
use machine::service::{CONFIG_DIR, Service};

use crate::Role;

pub const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
pub const REGISTRIES: &str = "/etc/rancher/k3s/registries.yaml";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// Paths that exist once k3s has run. Its files then describe a cluster that `xebec migrate` takes over, and include k3s' own add-ons.
const SIGNS_OF_USE: [&str; 3] = ["/etc/rancher/node", "/etc/rancher/k3s/k3s.yaml", "/var/lib/rancher/k3s/server/tls"];

/// Returns whether an installation of `service` takes the files over. `named` is the file of `--config`.
pub fn apply_to(service: Service, named: Option<&Path>) -> bool {
    service != Service::WITNESS
        && named.is_none_or(|file| file == Path::new(CONFIG))
        && Service::configured().next().is_none()
        && !SIGNS_OF_USE.iter().any(|path| Path::new(path).exists())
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
