//! Runs the system's programs that create devices, file systems and mounts.

use std::ffi::OsStr;
use std::path::Path;

use tonic::Status;

/// Runs a program and returns its output.
pub async fn run(program: &str, arguments: &[&OsStr]) -> Result<String, Status> {
    let output = tokio::process::Command::new(program).args(arguments).output().await?;
    let printed = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(printed(&output.stdout))
    } else {
        Err(Status::internal(format!("{program}: {}", printed(&output.stderr))))
    }
}

/// Runs a program with arguments that may be strings or paths.
#[macro_export]
macro_rules! run {
    ($program:literal $(, $argument:expr)*) => {
        $crate::system::run($program, &[$(std::ffi::OsStr::new($argument)),*])
    };
}

/// Returns the number of mounts at `path`.
pub fn mounts_at(path: &Path) -> Result<usize, Status> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(points.filter(|point| Path::new(point) == path).count())
}

/// Returns the loop device that an image file is currently attached to, if any.
pub async fn device(image: &Path) -> Result<Option<String>, Status> {
    let listed = run!("losetup", "--noheadings", "--output=NAME", "--associated", image).await?;
    Ok(listed.lines().next().map(|name| name.trim().to_owned()))
}

/// Returns the first mount point of a device's file system, if it is mounted.
pub async fn mount_of(device: &str) -> Option<String> {
    let output = "--output=TARGET";
    let found = run!("findmnt", "--noheadings", "--first-only", output, "--source", device).await;
    found.ok().filter(|target| !target.is_empty())
}
