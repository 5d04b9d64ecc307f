//! Loop devices, which present a file as a disk.
//!
//! The kernel knows which file backs which device, so nothing is recorded elsewhere, and the next agent finds what an earlier one attached.
//! A device that nobody has open may get another file at any moment, so it must be held open during any operation on it.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};

use tonic::Status;

use crate::driver::Result;
use crate::exec::{run, text};

const BLOCK_DEVICES: &str = "/sys/block";

/// An open loop device, which stays attached to its file as long as this value lives.
#[derive(Debug)]
pub(super) struct LoopDevice {
    pub(super) device: PathBuf,
    _open: File,
}

/// Returns the loop devices that are attached to files below `root`, each with its file.
pub fn below(root: &Path) -> Vec<(PathBuf, PathBuf)> {
    let entries = std::fs::read_dir(BLOCK_DEVICES);
    let entries = entries.into_iter().flatten().flatten();
    let one = |entry: std::fs::DirEntry| {
        let file = file_behind(&entry.file_name())?;
        let device = Path::new("/dev").join(entry.file_name());
        file.starts_with(root).then_some((device, file))
    };
    entries.filter_map(one).collect()
}

fn file_behind(name: &OsStr) -> Option<PathBuf> {
    let location = Path::new(BLOCK_DEVICES).join(name);
    let file = std::fs::read_to_string(location.join("loop/backing_file")).ok()?;
    let file = file.trim_end_matches('\n').trim_end_matches(" (deleted)");
    Some(PathBuf::from(file))
}

/// Returns the path of the loop device that `file` is attached to, if there is one.
pub(super) fn of(file: &Path) -> Option<PathBuf> {
    below(file).into_iter().next().map(|(device, _)| device)
}

/// Opens the loop device, if it is still attached to `file`.
fn hold(device: &Path, file: &Path) -> Result<Option<LoopDevice>> {
    let open = match File::open(device) {
        // It is just being freed.
        Err(error) if error.raw_os_error() == Some(libc::ENXIO) => return Ok(None),
        open => open.map_err(|e| Status::internal(format!("{}: {e}", device.display())))?,
    };
    let now = file_behind(device.file_name().unwrap_or_default());
    let attached = LoopDevice { device: device.to_path_buf(), _open: open };
    Ok((now.as_deref() == Some(file)).then_some(attached))
}

/// Attaches `file` to a loop device, unless it is already attached to one, and returns that device.
pub(super) fn attach(file: &Path) -> Result<LoopDevice> {
    let device = match of(file) {
        Some(device) => device,
        None => attach_new_device(file)?,
    };
    let attached = hold(&device, file)?;
    attached.ok_or_else(|| Status::unavailable(format!("{} was just freed", device.display())))
}

fn attach_new_device(file: &Path) -> Result<PathBuf> {
    let device = run("losetup", &["--find", "--show", text(file)?])?;
    // Past the host's page cache: what is in it would be there twice. A file system that cannot do it goes on without.
    if let Err(error) = run("losetup", &["--direct-io=on", &device]) {
        tracing::debug!(device, error = error.message(), "no direct I/O");
    }
    let device = PathBuf::from(device);
    keep_blocks(&device);
    Ok(device)
}

/// Disables discard on the loop device `device`, so that blocks which its file system frees stay allocated to the backing file. Otherwise
/// `fstrim` would release them to the host's file system, where other files could take them.
fn keep_blocks(device: &Path) {
    let name = device.file_name().unwrap_or_default();
    let limit = Path::new(BLOCK_DEVICES).join(name);
    if let Err(error) = std::fs::write(limit.join("queue/discard_max_bytes"), "0") {
        tracing::debug!(device = %device.display(), %error, "failed to disable discard on a loop device");
    }
}

/// Resizes the loop device to the size of its file.
pub(super) fn resize(device: &Path) -> Result<()> {
    run("losetup", &["--set-capacity", text(device)?]).map(drop)
}

/// Detaches the loop device if it is still attached to `file`: now, or as soon as nobody has it open.
pub fn detach(device: &Path, file: &Path) -> Result<()> {
    match hold(device, file)? {
        Some(attached) => run("losetup", &["--detach", text(&attached.device)?]).map(drop),
        // The kernel itself was faster, when the last mount ended.
        None => Ok(()),
    }
}
