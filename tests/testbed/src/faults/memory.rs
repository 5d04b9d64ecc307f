//! Caps the memory of a running process, through `scripts/capped.sh`. It needs root in a sandbox.

use std::process::Command;

use anyhow::Result;

use crate::command::output;
use crate::files::script;
use crate::process::Process;

/// A limit on the further memory of a process. It ends when this value is dropped.
pub struct MemoryCap {
    cgroup: String,
}

impl MemoryCap {
    /// Lets the process take `bytes` beyond what it has, including page cache and files in memory. The kernel kills it if it needs more.
    pub fn on(process: &Process, bytes: u64) -> Result<Self> {
        let pid = process.pid().to_string();
        let cgroup = format!("capped-{pid}");
        output(Command::new(script("capped.sh")).args(["--memory", &cgroup, &bytes.to_string(), &pid]))?;
        Ok(Self { cgroup })
    }
}

impl Drop for MemoryCap {
    fn drop(&mut self) {
        if let Err(error) = output(Command::new(script("capped.sh")).args(["--lift", &self.cgroup])) {
            eprintln!("lifting a cap on memory: {error:#}");
        }
    }
}
