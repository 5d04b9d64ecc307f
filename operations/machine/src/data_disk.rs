//! Handles a data disk that is mounted late, or not at all.
//!
//! An empty mount point looks like a first start. So an installed service records beside its configuration that it has data, and from then
//! on waits for that data: it never creates or joins a cluster a second time.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use health::Health;

use crate::service::Service;

const POLL: Duration = Duration::from_secs(1);
/// The directory of local volumes, relative to the data directory. It is often a symbolic link to a second disk.
pub const VOLUMES: &str = "agent/storage";
/// The file, relative to the data directory, that shows that a master has a datastore.
const MASTER_STORE: &str = "server/store/store.json";
/// The marker files of an unfinished restore, join or rejoin. Such an operation leaves one of these files, and no store, in the data
/// directory. The next start completes the operation.
const UNDER_WAY: [&str; 3] = ["server/staging/plan.json", "server/joined.json", "server/rejoin.json"];

/// Why a data directory cannot be used yet.
#[derive(Debug, thiserror::Error)]
pub enum Missing {
    #[error("{} is a link to {}, which does not exist", link.display(), target.display())]
    LinkTarget { link: PathBuf, target: PathBuf },
    #[error("this machine has run with data in {}, but {} is missing", data_dir.display(), file.display())]
    Data { data_dir: PathBuf, file: PathBuf, record: PathBuf },
    #[error("this master's cluster is in {}, but its data directory is now {}, which has none", former.display(), data_dir.display())]
    Elsewhere { data_dir: PathBuf, former: PathBuf, record: PathBuf },
    #[error("containers still run from the former data directory {}, so every pod would run twice", former.display())]
    Halt { former: PathBuf },
}

impl Missing {
    pub fn fix(&self) -> String {
        match self {
            Self::LinkTarget { .. } => "mount its disk, or correct the link".to_owned(),
            Self::Data { record, .. } => format!(
                "mount its disk; if the data is lost, join the cluster again or, if no master serves, restore a snapshot \
                 (docs/disaster-recovery.md); or remove {} to start without it",
                record.display()
            ),
            Self::Halt { former } => format!(
                "stop the service, move the data back if you have moved it, and run `xebec halt --data-dir {}`",
                former.display()
            ),
            Self::Elsewhere { former, record, .. } => format!(
                "set --data-dir {}, or move the data as docs/install.md describes; to create a new cluster instead, remove {}",
                former.display(),
                record.display()
            ),
        }
    }
}

/// The data directory of a server or agent.
pub struct DataDisk {
    data_dir: PathBuf,
    /// The path of a file in the data directory that the service creates at its first successful start. Its presence shows that the
    /// directory holds the service's data.
    file: PathBuf,
    /// The path of the directory for local volumes. Like the data directory, it must not lead through a dangling symbolic link.
    volumes: Option<PathBuf>,
    /// The path of the marker file that records that the installed Xebec service has data in its data directory. It is `None` unless this
    /// process is that service.
    record: Option<PathBuf>,
}

impl DataDisk {
    /// Describes the data directory of `service`. `config` is the process's `--config`.
    pub fn new(service: Service, config: Option<&Path>, data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            file: data_dir.join(match service {
                Service::WITNESS => "witness/store/store.json",
                Service::SERVER => MASTER_STORE,
                _ => "agent/pki/ca.crt",
            }),
            // A master's API does not wait for its node's volumes.
            volumes: (service == Service::AGENT).then(|| data_dir.join(VOLUMES)),
            record: service.is_installed_with(config).then(|| service.data_dir_record()),
        }
    }

    pub fn check(&self) -> Result<(), Missing> {
        check_links(&self.file)?;
        self.volumes.as_deref().map_or(Ok(()), check_links)?;
        let Some(record) = self.record.clone() else {
            return Ok(());
        };
        let former = recorded_directory(&record).filter(|former| *former != self.data_dir);
        // Through a link or a bind mount, both paths lead to the same runtime.
        if let Some(former) = &former
            && node::has_running_runtime(former)
            && !node::has_running_runtime(&self.data_dir)
        {
            return Err(Missing::Halt { former: former.clone() });
        }
        if self.has_data() {
            return Ok(());
        }
        let data_dir = self.data_dir.clone();
        if self.is_recorded(&record) {
            return Err(Missing::Data { data_dir, file: self.file.clone(), record });
        }
        match former.filter(|former| former.join(MASTER_STORE).exists()) {
            Some(former) => Err(Missing::Elsewhere { data_dir, former, record }),
            None => Ok(()),
        }
    }

    /// Waits until [`Self::check`] succeeds. Until then, the health check `data-dir` is reported as failing.
    pub async fn wait(&self, health: &Health) {
        let check = health.check("data-dir", "");
        while let Err(missing) = self.check() {
            check.fail_with_fix(&missing, missing.fix());
            tokio::time::sleep(POLL).await;
        }
        check.pass();
    }

    /// Writes a marker beside the installed service's configuration, which records that the service has data. Call it once the machine is
    /// part of a cluster. If the write fails, as with a read-only `/etc`, it only logs a warning.
    pub fn record(&self) {
        if let Some(record) = self.record.as_deref().filter(|r| !self.is_recorded(r))
            && let Err(error) = atomic_file::write(record, self.line(), 0o644)
        {
            let error = health::describe(&error);
            tracing::warn!(error, "an empty data directory would be mistaken for a first start");
        }
    }

    fn has_data(&self) -> bool {
        let mut under_way = UNDER_WAY.iter().map(|file| self.data_dir.join(file));
        self.file.exists() || under_way.any(|file| file.exists())
    }

    /// Returns whether the file `record` names this data directory. If it names another directory, the operator has changed `--data-dir` on
    /// purpose, which must not be mistaken for a missing disk.
    fn is_recorded(&self, record: &Path) -> bool {
        std::fs::read(record).is_ok_and(|recorded| recorded == self.line())
    }

    fn line(&self) -> Vec<u8> {
        let path: PathBuf = self.data_dir.components().collect();
        [path.as_os_str().as_bytes(), b"\n"].concat()
    }
}

/// Returns the data directory that the file `record` names.
fn recorded_directory(record: &Path) -> Option<PathBuf> {
    let line = std::fs::read(record).ok()?;
    Some(PathBuf::from(OsStr::from_bytes(line.strip_suffix(b"\n")?)))
}

/// Fails if the path, or a directory above it, is a link to nothing.
pub fn check_links(path: &Path) -> Result<(), Missing> {
    let mut missing = path.ancestors().take_while(|path| !path.exists());
    let dangling = missing.find_map(|link| Some((link.to_owned(), link.read_link().ok()?)));
    dangling.map_or(Ok(()), |(link, target)| Err(Missing::LinkTarget { link, target }))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::fs::symlink;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn empty_data_directory_is_accepted_at_the_first_start_but_later_reported_as_missing_data() {
        for service in Service::ALL {
            let root = tempfile::tempdir().unwrap();
            let disk = |data_dir: &str| DataDisk {
                record: Some(root.path().join("record")),
                ..DataDisk::new(service, None, &root.path().join(data_dir))
            };
            let ours = disk("data");
            ours.check().unwrap();
            atomic_file::write_private(&ours.file, "").unwrap();
            ours.record();
            ours.check().unwrap();
            std::fs::remove_file(&ours.file).unwrap();
            assert!(matches!(ours.check(), Err(Missing::Data { .. })));
            assert!(disk("data/").check().is_err());
            disk("elsewhere").check().unwrap();
        }
    }

    #[test]
    fn master_creates_no_cluster_in_another_directory_while_its_own_is_still_there() {
        let root = tempfile::tempdir().unwrap();
        let disk = |data_dir: &str| DataDisk {
            record: Some(root.path().join("record")),
            ..DataDisk::new(Service::SERVER, None, &root.path().join(data_dir))
        };
        atomic_file::write_private(&disk("old").file, "").unwrap();
        disk("old").record();
        assert!(matches!(disk("new").check(), Err(Missing::Elsewhere { .. })));

        std::fs::rename(root.path().join("old"), root.path().join("new")).unwrap();
        disk("new").check().unwrap();
    }

    #[test]
    fn node_uses_no_other_directory_while_containers_run_from_its_former_one() {
        let root = tempfile::tempdir().unwrap();
        let disk = |data_dir: &str| DataDisk {
            record: Some(root.path().join("record")),
            ..DataDisk::new(Service::AGENT, None, &root.path().join(data_dir))
        };
        let config = root.path().join("old/agent/containerd/config.toml");
        atomic_file::write_private(&config, "").unwrap();
        symlink("old", root.path().join("link")).unwrap();
        disk("old").record();
        let mut command = Command::new("bash");
        command.arg0("containerd").args(["-c", "echo; read"]).arg(config);
        let mut runtime = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        runtime.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let [new, linked] = ["new", "link"].map(|data_dir| disk(data_dir).check());
        std::fs::rename(root.path().join("old"), root.path().join("moved")).unwrap();
        let moved = disk("moved").check();
        // This closes its input, which ends it.
        runtime.wait().unwrap();
        assert!(matches!(new, Err(Missing::Halt { .. })), "{new:?}");
        assert!(matches!(moved, Err(Missing::Halt { .. })), "{moved:?}");
        linked.unwrap();
        disk("new").check().unwrap();
    }

    #[test]
    fn dangling_symlink_at_any_level_of_the_data_directory_is_reported() {
        for (service, link) in [
            (Service::SERVER, "data"),
            (Service::SERVER, "data/server"),
            (Service::SERVER, "data/server/store"),
            (Service::AGENT, "data/agent"),
            (Service::AGENT, "data/agent/storage"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let (link, target) = (root.path().join(link), root.path().join("disk"));
            std::fs::create_dir_all(link.parent().unwrap()).unwrap();
            symlink(&target, &link).unwrap();
            let disk = DataDisk::new(service, None, &root.path().join("data"));
            let said = disk.check().unwrap_err().to_string();
            assert!(said.starts_with(&format!("{} is a link", link.display())), "{said}");
            std::fs::create_dir(target).unwrap();
            disk.check().unwrap();
        }
    }
}
