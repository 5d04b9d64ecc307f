//! Image files of volumes and snapshots, and the nodes that each volume is attached to.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tonic::Status;

use crate::run;
use crate::system::{device, mount_of};

/// The driver's volumes, snapshots and attachments. All are stored in files, because the driver's processes restart and several nodes share
/// them.
pub struct Disks {
    data: PathBuf,
    volumes: PathBuf,
    snapshots: PathBuf,
}

impl Disks {
    pub fn new(data: &Path) -> std::io::Result<Self> {
        let disks = Self { data: data.into(), volumes: data.join("volumes"), snapshots: data.join("snapshots") };
        fs::create_dir_all(&disks.volumes)?;
        fs::create_dir_all(&disks.snapshots)?;
        Ok(disks)
    }

    /// Returns the path of a volume's image file.
    pub fn volume(&self, id: &str) -> Result<PathBuf, Status> {
        existing(self.volumes.join(id).join("image"))
    }

    /// Returns the path of a snapshot's image file.
    pub fn snapshot(&self, id: &str) -> Result<PathBuf, Status> {
        existing(self.snapshots.join(id))
    }

    /// Returns the folder of an ephemeral inline volume, which exists for one pod only.
    pub fn inline(&self, id: &str) -> PathBuf {
        self.data.join("inline").join(id)
    }

    /// Returns the abnormal condition that a test has set for all volumes, if any.
    pub fn trouble(&self) -> Option<String> {
        fs::read_to_string(self.data.join("sick")).ok()
    }

    /// Creates a volume, either empty or with the content of the image `source`. If the volume already exists, it must have this size.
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
            return Err(Status::failed_precondition("violation: deleted while it is attached"));
        }
        gone(fs::remove_dir_all(self.volumes.join(id)))
    }

    /// Expands a volume's image to at least `bytes`, and returns its size.
    pub fn grow(&self, id: &str, bytes: u64) -> Result<u64, Status> {
        let image = self.volume(id)?;
        let bytes = bytes.max(size(&image)?);
        fs::File::options().write(true).open(&image)?.set_len(bytes)?;
        Ok(bytes)
    }

    /// The nodes that a volume is attached to.
    pub fn nodes(&self, id: &str) -> Result<Vec<String>, Status> {
        let entries = match fs::read_dir(self.volumes.join(id).join("nodes")) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let name = |entry: std::io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        entries.map(name).collect()
    }

    pub fn attach(&self, id: &str, node: &str, is_exclusive: bool) -> Result<(), Status> {
        self.volume(id)?;
        if is_exclusive && self.nodes(id)?.iter().any(|other| other != node) {
            return Err(Status::failed_precondition("violation: attached to another node"));
        }
        fs::write(self.volumes.join(id).join("nodes").join(node), "")?;
        Ok(())
    }

    pub fn detach(&self, id: &str, node: &str) -> Result<(), Status> {
        gone(fs::remove_file(self.volumes.join(id).join("nodes").join(node)))
    }

    /// Saves the current content of `volume` as the snapshot `id`, and returns its size.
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
    if image.exists() { Ok(image) } else { Err(Status::not_found(format!("{} is not there", image.display()))) }
}

fn gone(removed: std::io::Result<()>) -> Result<(), Status> {
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}

/// Copies an image file. If its file system is mounted, it is frozen during the copy.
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
