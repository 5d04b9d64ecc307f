//! Counts a server's instructions with valgrind's callgrind, which works where the processor's counters are not available.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use testbed::output_async;
use tokio::process::Command;

/// Returns the valgrind command line to put in front of the server's command line. Valgrind counts no instructions until [`count`] is first
/// called, so that the server starts faster.
pub fn valgrind(folder: &Path) -> Result<Vec<String>> {
    std::process::Command::new("valgrind")
        .arg("--version")
        .output()
        .context("--instructions needs valgrind: install the package of that name")?;
    let file = format!("--callgrind-out-file={}", folder.join("callgrind.out").display());
    let words = ["valgrind", "--tool=callgrind", "--instr-atstart=no", &file];
    Ok(words.map(str::to_owned).into())
}

/// Returns the number of CPU instructions that the process has executed since this function was first called for it.
pub async fn count(pid: u32) -> Result<u64> {
    let ask = async |words: [&str; 2]| output_async(Command::new("vgdb").arg(format!("--pid={pid}")).args(words)).await;
    ask(["instrumentation", "on"]).await?;
    sum_of_threads(&ask(["status", "internal"]).await?)
}

fn sum_of_threads(status: &str) -> Result<u64> {
    let threads = status.lines().filter_map(|line| line.strip_prefix("events-")?.split_once(':'));
    // `events-THREAD-FRAME` is the share of a function.
    let threads = threads.filter(|(thread, _)| !thread.contains('-'));
    let counts = threads.map(|(_, count)| count.trim().parse::<u64>());
    let counts = counts.collect::<Result<Vec<_>, _>>()?;
    ensure!(!counts.is_empty(), "callgrind counts nothing: {status}");
    Ok(counts.into_iter().sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instruction_counts_of_all_threads_are_summed() {
        let status = "events: Ir\nthreads: 1 2\nevents-1: 30\nframes-1: 1\nevents-1-0: 7\nevents-2: 12\n";
        assert_eq!(sum_of_threads(status).unwrap(), 42);
        assert!(sum_of_threads("instrumentation: off\n").is_err());
    }
}
