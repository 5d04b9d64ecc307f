//! Finds the master on this machine for commands that work on its data directory. The master may or may not be installed as a service.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use installer::install;
use machine::service::{Service, State};
use masters::backups::Bucket;
use masters::backups::continuous::Archive;
use masters::data_dir;

use crate::cli;
use crate::cli::s3::S3Args;
use crate::cli::{Command, DATA_DIR, ServerArgs};

pub struct LocalMaster {
    pub data_dir: PathBuf,
    /// The configuration of the installed service, if that service runs on this data directory.
    pub installed: Option<Box<ServerArgs>>,
}

impl LocalMaster {
    /// Finds the local master: the one in the `named` data directory, or else the installed service, or else the one in the default
    /// directory.
    pub fn find(named: Option<&Path>) -> Result<Self> {
        let installed = match installed() {
            // Another master's configuration is no reason to fail.
            Err(_) if named.is_some() => None,
            found => found?,
        };
        // A service runs in the root directory.
        let its_dir = installed.as_ref().map(|args| Path::new("/").join(&args.data_dir));
        let data_dir = named.map(Path::to_owned).or(its_dir.clone());
        let data_dir = data_dir.unwrap_or_else(|| DATA_DIR.into());
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let is_it = its_dir.is_some_and(|its| real(&its) == real(&data_dir));
        Ok(Self { data_dir, installed: installed.filter(|_| is_it) })
    }

    pub fn server(&self) -> PathBuf {
        self.data_dir.join("server")
    }

    pub fn snapshot_dir(&self) -> PathBuf {
        let installed = self.installed.as_ref();
        let configured = installed.and_then(|args| args.snapshots.etcd_snapshot_dir.as_ref());
        masters::backups::snapshot_dir(&self.server(), configured.map(|folder| Path::new("/").join(folder)))
    }

    /// Returns the S3 bucket that the command's flags name, or else the one that the installed service uses.
    pub fn bucket(&self, given: &S3Args) -> Result<Option<Bucket>> {
        let installed = self.installed.as_ref().map(|args| &args.snapshots.s3);
        let installed = installed.filter(|s3| s3.etcd_s3 && !given.names_storage());
        let args = installed.or(given.is_given().then_some(given));
        args.map(S3Args::bucket).transpose()
    }

    /// Returns the continuous backup that the command's flags name, or else the one that the installed service uses.
    pub fn archive(&self, folder: Option<PathBuf>, s3: &S3Args) -> Result<Option<Archive>> {
        let installed = self.installed.as_ref().filter(|_| !s3.is_given());
        let installed = installed.and_then(|args| args.snapshots.continuous.continuous_backup_dir.as_ref());
        match folder.or(installed.map(|folder| Path::new("/").join(folder))) {
            Some(folder) => Ok(Some(Archive::Folder(folder))),
            None => Ok(self.bucket(s3)?.map(Archive::Bucket)),
        }
    }

    /// Returns whether the master is an installed service, which [`Self::while_stopped`] stops and starts.
    pub fn is_service(&self) -> bool {
        self.installed.is_some() && Service::SERVER.init().is_booted()
    }

    /// Runs `work` while no master is running on the data directory. If the master is installed as a service, the service is stopped first.
    /// Afterwards it is started again, and the call waits for it. If `work` fails, the service is started only if it was running before.
    pub async fn while_stopped<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let data_dir = self.data_dir.clone();
        let work = move || {
            let _seized = data_dir::seize(&data_dir)?;
            data_dir::check(&data_dir)?;
            work()
        };
        if !self.is_service() {
            return tokio::task::spawn_blocking(work).await?;
        }
        let service = Service::SERVER;
        ensure!(machine::is_root(), "stopping {} needs root: use sudo", service.name());
        let ran = service.init().state()?.1 != State::Stopped;
        println!("Stopping {}.", service.name());
        service.init().stop()?;
        let outcome = tokio::task::spawn_blocking(work).await?;
        match &outcome {
            Ok(_) => install::start(service).await?,
            Err(_) if ran => service.init().restart()?,
            Err(_) => {}
        }
        outcome
    }
}

fn installed() -> Result<Option<Box<ServerArgs>>> {
    let file = Service::SERVER.config_file();
    if !file.exists() {
        return Ok(None);
    }
    let line = vec!["xebec".into(), "server".into(), "--config".into(), file.into()];
    Ok(match cli::parse_flags(line, [])?.command {
        Command::Server(args) => Some(args),
        _ => None,
    })
}
