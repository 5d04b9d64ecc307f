//! Project quotas, which limit the size of a directory if the administrator has enabled them for the disk (`prjquota`). Such a volume needs
//! no file system of its own.

use std::path::{Path, PathBuf};

use node_core::mounts;
use node_io::find_program;

use crate::driver::Result;
use crate::exec::{run, text};

/// The mount options that enable and enforce project quotas, on ext4 and on xfs.
const QUOTA_OPTIONS: [&str; 2] = ["prjquota", "pquota"];
/// The programs that are needed for file system project quotas: `chattr` assigns a directory to a project, and `setquota` sets the
/// project's limit.
const TOOLS: [&str; 2] = ["chattr", "setquota"];
/// The first project id that volumes use. Lower ids are left to users and to other programs that assign project ids.
pub(super) const FIRST_PROJECT: u32 = 1_480_000_000;

/// A handle to the project quotas of one file system, which limit the sizes of the local volumes on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Quotas {
    mounted_at: PathBuf,
    pub(super) fs_type: String,
}

impl Quotas {
    /// Returns the project quotas of the disk that holds `directory`, if they are enabled and the tools to set them are installed.
    pub(super) fn of(directory: &Path) -> Option<Quotas> {
        let disk = mounts::around(directory).ok()??;
        let is_on = disk.options.split(',').any(|o| QUOTA_OPTIONS.contains(&o));
        let has_tools = TOOLS.iter().all(|name| find_program(name).is_some());
        (is_on && has_tools).then_some(Quotas { mounted_at: disk.point, fs_type: disk.fs_type })
    }

    /// Assigns an empty directory to a project, so that everything created in it counts towards that project's quota.
    pub(super) fn mark(&self, directory: &Path, project: u32) -> Result<()> {
        let project = project.to_string();
        run("chattr", &["-p", &project, "+P", text(directory)?]).map(drop)
    }

    /// Sets a project's quota to `bytes`; 0 means no limit.
    pub(super) fn limit(&self, project: u32, bytes: u64) -> Result<()> {
        let (project, blocks) = (project.to_string(), (bytes / 1024).to_string());
        let disk = text(&self.mounted_at)?;
        run("setquota", &["-P", &project, "0", &blocks, "0", "0", disk]).map(drop)
    }
}
