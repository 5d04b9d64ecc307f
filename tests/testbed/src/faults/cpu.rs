//! Caps the processor time of a running process, through `scripts/capped.sh`. It needs root in a sandbox, whose end removes the cgroup.

use std::process::Command;

use anyhow::Result;

use crate::command::output;
use crate::files::script;

/// Gives the process `pid` at most `percent` of one core from now on.
pub fn cap_cpu(pid: u32, percent: u32) -> Result<()> {
    let arguments = ["--cpu".to_owned(), format!("cpu-{pid}"), percent.to_string(), pid.to_string()];
    output(Command::new(script("capped.sh")).args(arguments)).map(drop)
}
