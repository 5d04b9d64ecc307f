//! Image files of volumes and snapshots, and the nodes that each volume is attached to.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tonic::Status;

use crate::run;
use crate::system::{device, mount_of};

/// See the module's documentation. Everything is stored in files: processes come and go, and several nodes share them.
pub struct Disks {
    data: PathBuf,
    volumes: PathBuf,
    snapshots: PathBuf,
}

impl Disks {
    pub fn new(data: &Path) -> std::io::Result<Self> {
        let disks = Self {
            data: data.into(),
            volumes: data.join("volumes"),
            snapshots: data.join("snapshots"),
        };
        fs::create_dir_all(&disks.volumes)?;
        fs::create_dir_all(&disks.snapshots)?;
        Ok(disks)
    }

    /// A volume's image.
    pub fn volume(&self, id: &str) -> Result<PathBuf, Status> {
        existing(self.volumes.join(id).join("image"))
    }

    /// A snapshot's image.
    pub fn snapshot(&self, id: &str) -> Result<PathBuf, Status> {
        existing(self.snapshots.join(id))
    }

    /// The folder of a volume that exists for one pod alone.
    pub fn inline(&self, id: &str) -> PathBuf {
        self.data.join("inline").join(id)
    }

    /// What a test says is wrong with all volumes.
    pub fn trouble(&self) -> Option<String> {
        fs::read_to_string(self.data.join("sick")).ok()
    }

    /// Makes a volume, empty or with the content of another image. One that is there already must have this size.
    pub async fn create(&self, id: &str, bytes: u64, source: Option<&Path>) -> Result<(), Status> {
        if let Ok(image) = self.volume(id) {
            return if size(&image)? == bytes {
                Ok(())
            } else {
                Err(Status::already_exists("the volume has another size"))
            };
        }
        let folder = self.volumes.join(id);
        fs::create_dir_all(folder.join("nodes"))?;
        let new = folder.join("new");
        match source {
            Some(source) => copy(source, &new).await?,
            None => drop(fs::File::create(&new)?),
        }
        if size(&new)? > bytes {
            return Err(Status::out_of_range("the source is larger"));
        }
        fs::File::options().write(true).open(&new)?.set_len(bytes)?;
        Ok(fs::rename(new, folder.join("image"))?)
    }

    pub fn delete(&self, id: &str) -> Result<(), Status> {
        if !self.nodes(id)?.is_empty() {
            return Err(Status::failed_precondition(
                "violation: deleted while it is attached",
            ));
        }
        gone(fs::remove_dir_all(self.volumes.join(id)))
    }

    /// Lets the image have at least so many bytes, and returns how many it has.
    pub fn grow(&self, id: &str, bytes: u64) -> Result<u64, Status> {
        let image = self.volume(id)?;
        let bytes = bytes.max(size(&image)?);
        fs::File::options()
            .write(true)
            .open(&image)?
            .set_len(bytes)?;
        Ok(bytes)
    }

    /// The nodes that a volume is attached to.
    pub fn nodes(&self, id: &str) -> Result<Vec<String>, Status> {
        let entries = match fs::read_dir(self.volumes.join(id).join("nodes")) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let name = |entry: std::io::Result<fs::DirEntry>| {
            Ok(entry?.file_name().to_string_lossy().into_owned())
        };
        entries.map(name).collect()
    }

    pub fn attach(&self, id: &str, node: &str, is_exclusive: bool) -> Result<(), Status> {
        self.volume(id)?;
        if is_exclusive && self.nodes(id)?.iter().any(|other| other != node) {
            return Err(Status::failed_precondition(
                "violation: attached to another node",
            ));
        }
        fs::write(self.volumes.join(id).join("nodes").join(node), "")?;
        Ok(())
    }

    pub fn detach(&self, id: &str, node: &str) -> Result<(), Status> {
        gone(fs::remove_file(
            self.volumes.join(id).join("nodes").join(node),
        ))
    }

    /// Keeps what the volume holds now, and returns how large that is.
    pub async fn take_snapshot(&self, id: &str, volume: &str) -> Result<u64, Status> {
        let (source, kept) = (self.volume(volume)?, self.snapshots.join(id));
        if !kept.exists() {
            let new = self.snapshots.join(format!("{id}.new"));
            copy(&source, &new).await?;
            fs::rename(new, &kept)?;
        }
        size(&kept)
    }

    pub fn delete_snapshot(&self, id: &str) -> Result<(), Status> {
        gone(fs::remove_file(self.snapshots.join(id)))
    }
}

pub fn size(image: &Path) -> Result<u64, Status> {
    Ok(fs::metadata(image)?.len())
}

fn existing(image: PathBuf) -> Result<PathBuf, Status> {
    if image.exists() {
        Ok(image)
    } else {
        Err(Status::not_found(format!(
            "{} is not there",
            image.display()
        )))
    }
}

fn gone(removed: std::io::Result<()>) -> Result<(), Status> {
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Copies an image whose file system stands still meanwhile, if it is mounted.
async fn copy(from: &Path, to: &Path) -> Result<(), Status> {
    let mount = match device(from).await? {
        Some(device) => mount_of(&device).await,
        None => None,
    };
    if let Some(mount) = &mount {
        run!("fsfreeze", "--freeze", mount).await?;
    }
    let copied = run!("cp", "--sparse=always", from, to).await;
    if let Some(mount) = &mount {
        run!("fsfreeze", "--unfreeze", mount).await?;
    }
    copied.map(drop)
}
