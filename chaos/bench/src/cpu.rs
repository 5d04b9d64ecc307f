//! CPU time, memory and disk writes of processes, from `/proc`.

use std::time::Duration;

use anyhow::{Context, Result};

/// User and system time that the processes have used since they started.
pub fn cpu_time(pids: &[u32]) -> Result<Duration> {
    let ticks: u64 = pids.iter().map(|pid| ticks_of(*pid)).sum::<Result<u64>>()?;
    Ok(Duration::from_secs_f64(ticks as f64 / ticks_per_second() as f64))
}

/// Returns the resident memory of the processes, in bytes.
pub fn resident(pids: &[u32]) -> Result<u64> {
    Ok(sum(pids, "status", "VmRSS:")? * 1024)
}

/// Returns the bytes of the processes' resident memory that the kernel cannot reclaim.
pub fn anonymous(pids: &[u32]) -> Result<u64> {
    Ok(sum(pids, "status", "RssAnon:")? * 1024)
}

/// Returns the total number of bytes that the processes have written to disk since they started.
pub fn written(pids: &[u32]) -> Result<u64> {
    sum(pids, "io", "write_bytes:")
}

/// Returns the total number of wakeups of the processes' current threads, counted as their voluntary context switches.
pub fn wakeups(pids: &[u32]) -> Result<u64> {
    let mut count = 0;
    for pid in pids {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task")).context("the server has ended")? {
            let file = format!("task/{}/status", thread?.file_name().display());
            // The thread may have ended since.
            count += sum(&[*pid], &file, "voluntary_ctxt_switches:").unwrap_or(0);
        }
    }
    Ok(count)
}

fn sum(pids: &[u32], file: &str, key: &'static str) -> Result<u64> {
    let of = |pid| {
        let path = format!("/proc/{pid}/{file}");
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        let line = text.lines().find_map(|line| line.strip_prefix(key));
        let number = line.and_then(|line| line.split_whitespace().next());
        anyhow::Ok(number.context(key)?.parse::<u64>()?)
    };
    pids.iter().map(of).sum()
}

/// Waits until the processes are almost idle, which means that their background work has ended, or for a minute at most.
pub async fn at_rest(pids: &[u32]) -> Result<()> {
    let mut before = cpu_time(pids)?;
    for _ in 0..120 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let now = cpu_time(pids)?;
        if now.saturating_sub(before) < Duration::from_millis(50) {
            break;
        }
        before = now;
    }
    Ok(())
}

fn ticks_of(pid: u32) -> Result<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).context("the server has ended")?;
    // The name in parentheses may hold blanks: count from its end.
    let rest = stat.rsplit_once(')').context("/proc/PID/stat")?.1;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |at: usize| fields.get(at).context("/proc/PID/stat")?.parse::<u64>().context("/proc/PID/stat");
    Ok(field(11)? + field(12)?)
}

fn ticks_per_second() -> i64 {
    // Linux has answered 100 on every architecture for decades; a machine that differs would only scale the result.
    100
}
