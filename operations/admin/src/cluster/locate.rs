//! Determines the kubeconfig and the data directory that a `xebec` command uses. All commands follow this same rule
//! (docs/troubleshooting.md).

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};
use kube::config::{Kubeconfig, KubeconfigError};
use machine::service::Service;
use masters::data_dir::DATA_DIR;

use super::ClusterAccess;

/// The default path to which a copy of the admin kubeconfig is written. It is used if the flags set the copy's file mode, group or server,
/// but not its path.
pub const SHARED: &str = "/etc/xebec/admin.kubeconfig";

const ADMIN: &str = "server/admin.kubeconfig";

impl ClusterAccess {
    /// Returns the access settings for the master whose data directory is `data_dir`. Commands that use them never fail over to another
    /// master.
    pub fn at(data_dir: &Path) -> Self {
        Self { data_dir: Some(data_dir.to_owned()), is_pinned: true, ..Self::default() }
    }

    /// Returns the kubeconfig that `--kubeconfig` or `KUBECONFIG` names, if any.
    pub fn named_kubeconfig(&self) -> Option<&Path> {
        self.kubeconfig.as_deref().filter(|file| !file.as_os_str().is_empty())
    }

    pub fn data_dir(&self) -> PathBuf {
        let admin = self.named_kubeconfig().filter(|file| file.ends_with(ADMIN));
        let named = self.data_dir.as_deref().or_else(|| admin?.parent()?.parent());
        // A configuration that cannot be read must not stop a diagnosis.
        Service::find_data_dir(named).unwrap_or_else(|_| DATA_DIR.into())
    }

    /// Returns the path of the kubeconfig in use. If there is none, it returns the admin kubeconfig's path, so that the error names that
    /// file.
    pub fn path(&self) -> PathBuf {
        if let Some(named) = self.named_kubeconfig() {
            return named.to_owned();
        }
        let admin = self.data_dir().join(ADMIN);
        // While a master is starting, or lacks its disk, a command must not go to whatever other cluster kubectl uses.
        let is_awaited = Service::SERVER.config_file().exists() && matches!(admin.try_exists(), Ok(false));
        if self.data_dir.is_some() || is_awaited && self.context.is_none() {
            return admin;
        }
        let mut files = vec![admin.clone(), SHARED.into()];
        files.extend(std::env::home_dir().map(|home| home.join(".kube/config")));
        if self.context.is_some() {
            files.reverse();
        }
        files.into_iter().find(|file| File::open(file).is_ok()).unwrap_or(admin)
    }

    /// Whether the kubeconfig is the one in the data directory.
    pub fn is_local(&self) -> bool {
        self.path() == self.data_dir().join(ADMIN)
    }
}

/// Reads a kubeconfig. As in `KUBECONFIG`, `path` may list several files, some of which may be missing.
pub fn read(path: &Path) -> Result<Kubeconfig> {
    let mut files = std::env::split_paths(path).filter(|file| !path.exists() && file.exists());
    let first = read_one(files.next().as_deref().unwrap_or(path))?;
    files.try_fold(first, |all, file| Ok(all.merge(read_one(&file)?)?))
}

fn read_one(path: &Path) -> Result<Kubeconfig> {
    let file = path.display();
    Kubeconfig::read_from(path).map_err(|error| match error {
        KubeconfigError::ReadConfig(error, _) => match error.kind() {
            ErrorKind::PermissionDenied => anyhow!("you may not read {file}: use sudo, or name your own kubeconfig with --kubeconfig"),
            ErrorKind::NotFound => anyhow!("no cluster here: {file} does not exist; run this on a master, or name a cluster with --kubeconfig or --data-dir"),
            _ => anyhow!("cannot read {file}: {error}"),
        },
        // The snippet would show keys and tokens.
        KubeconfigError::Parse(error) => anyhow!("{file} is not a valid kubeconfig: {}", error.without_snippet()),
        error => anyhow!("{file}: {error}"),
    })
}
