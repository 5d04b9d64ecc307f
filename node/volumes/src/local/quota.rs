//! Project quotas: a directory that may hold so much and no more, where the administrator has switched them on for the disk
//! (`prjquota`). Such a volume needs no file system of its own.

use std::path::{Path, PathBuf};

use node_core::mounts;
use node_io::find_program;

use crate::driver::Result;
use crate::exec::{run, text};

/// What mount options say that projects are counted and held to their limits, on ext4 and on xfs.
const QUOTA_OPTIONS: [&str; 2] = ["prjquota", "pquota"];
/// Mark directories with their project, and set its limit.
const TOOLS: [&str; 2] = ["chattr", "setquota"];
/// Projects are numbered from here on: below are those of users, and of other programs that number them.
pub(super) const FIRST_PROJECT: u32 = 1_480_000_000;

/// The quotas of one disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Quotas {
    mounted_at: PathBuf,
    pub(super) fs_type: String,
}

impl Quotas {
    /// Those of the disk on which a directory is, if they are switched on and there is what sets them.
    pub(super) fn of(directory: &Path) -> Option<Quotas> {
        let all = mounts::below(Path::new("/")).ok()?;
        let over = all.into_iter().filter(|m| directory.starts_with(&m.point));
        let disk = over.max_by_key(|mount| mount.point.components().count())?;
        let is_on = disk.options.split(',').any(|o| QUOTA_OPTIONS.contains(&o));
        let has_tools = TOOLS.iter().all(|name| find_program(name).is_some());
        (is_on && has_tools).then_some(Quotas {
            mounted_at: disk.point,
            fs_type: disk.fs_type,
        })
    }

    /// Counts all that comes into an empty directory from now on as the project's.
    pub(super) fn mark(&self, directory: &Path, project: u32) -> Result<()> {
        let project = project.to_string();
        run("chattr", &["-p", &project, "+P", text(directory)?]).map(drop)
    }

    /// Lets the project have so many bytes; 0 is no limit.
    pub(super) fn limit(&self, project: u32, bytes: u64) -> Result<()> {
        let (project, blocks) = (project.to_string(), (bytes / 1024).to_string());
        let disk = text(&self.mounted_at)?;
        run("setquota", &["-P", &project, "0", &blocks, "0", "0", disk]).map(drop)
    }
}
