//! Injects slow disks and wrong clocks into a process, with libraries in its `LD_PRELOAD`. The libraries read the fsync delay and the clock
//! offset from two files, which may be changed while the process runs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

/// The library of the package `slow-fsync`.
pub const SLOW_FSYNC: &str = "libslow_fsync.so";
/// The file name of the shared library that the package `clock-offset` builds.
pub const CLOCK_OFFSET: &str = "libclock_offset.so";

/// The files in a folder that control the preloaded libraries for slow fsyncs and clock offsets.
pub struct Preload {
    delay_file: PathBuf,
    clock_file: PathBuf,
}

impl Preload {
    /// Returns a handle to the files in `folder` that set a process's injected fsync delay and clock offset. The folder must exist before
    /// any other call, and its path must be absolute.
    pub fn of(folder: &Path) -> Self {
        Self { delay_file: folder.join("fsync-delay"), clock_file: folder.join("clock-offset") }
    }

    /// Returns the environment variables that make a process preload the given fault injection libraries. The fsync delay and the clock
    /// offset of those libraries are reset to zero.
    pub fn environment(&self, slow_fsync: Option<&Path>, clock_offset: Option<&Path>) -> Result<Vec<(String, String)>> {
        let text = |path: &Path| path.display().to_string();
        let (mut libraries, mut environment) = (Vec::new(), Vec::new());
        if let Some(library) = slow_fsync {
            self.set_fsync_delay(Duration::ZERO)?;
            libraries.push(text(library));
            environment.push(("SLOW_FSYNC_FILE".to_owned(), text(&self.delay_file)));
        }
        if let Some(library) = clock_offset {
            self.set_clock(0)?;
            libraries.push(text(library));
            environment.push(("CLOCK_OFFSET_FILE".to_owned(), text(&self.clock_file)));
        }
        if !libraries.is_empty() {
            environment.push(("LD_PRELOAD".to_owned(), libraries.join(":")));
        }
        Ok(environment)
    }

    /// Delays every fsync of the process by `delay`.
    pub fn set_fsync_delay(&self, delay: Duration) -> Result<()> {
        // The file is replaced as a whole, so that the library never reads half a number.
        let new = self.delay_file.with_extension("new");
        fs::write(&new, delay.as_millis().to_string())?;
        Ok(fs::rename(new, &self.delay_file)?)
    }

    /// Offsets the process's wall clock by `seconds`.
    pub fn set_clock(&self, seconds: i64) -> Result<()> {
        // The file is written in place, since the process has mapped it.
        let mut options = File::options();
        options.create(true).truncate(false).write(true);
        let file = options.open(&self.clock_file)?;
        Ok(file.write_all_at(&(seconds * 1_000_000_000).to_ne_bytes(), 0)?)
    }

    /// Removes both the fsync delay and the clock offset.
    pub fn reset(&self) -> Result<()> {
        if self.delay_file.exists() {
            self.set_fsync_delay(Duration::ZERO)?;
        }
        if self.clock_file.exists() {
            self.set_clock(0)?;
        }
        Ok(())
    }
}
