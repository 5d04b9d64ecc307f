//! Tests etcdctl 3.4 and 3.5 against `xebec store` under load: `check perf`, `check datascale`, and the alarm of a store that has no free
//! space.

use anyhow::{Context, Result, ensure};
use tests::{Etcdctl, Program, StoreProcess, contains};

/// The names of the measures that `etcdctl check perf` checks.
const MEASURES: [&str; 3] = ["Throughput", "Slowest request", "Stddev"];

/// Returns the lines of the `etcdctl check perf` output `printed` that report a failed check. A check has failed if its line lacks PASS,
/// because etcdctl writes FAIL only for some checks. Returns an error if etcdctl reports failed requests.
pub fn failed_lines(printed: &str) -> Result<Vec<String>> {
    ensure!(!printed.contains("too many errors"), "{printed}");
    let mut failed = Vec::new();
    for measure in MEASURES {
        let line = printed.lines().find(|line| line.contains(measure));
        let line = line.with_context(|| format!("nothing is said of {measure}: {printed}"))?;
        if !line.contains("PASS") {
            failed.push(line.to_owned());
        }
    }
    Ok(failed)
}

#[test]
fn every_failed_check_in_the_output_of_etcdctl_check_perf_is_detected() -> Result<()> {
    let lines = [
        ("PASS: Throughput is 150 writes/s", "FAIL: Throughput too low: 90 writes/s"),
        ("PASS: Slowest request took 0.01s", "Slowest request took too long: 0.55s"),
        ("PASS: Stddev is 0.002s", "Stddev too high: 0.2s"),
    ];
    let good = lines.map(|(good, _)| good).join("\n");
    ensure!(failed_lines(&good)?.is_empty());
    ensure!(failed_lines(&format!("FAIL: too many errors\n{good}")).is_err());
    for (passed, failed) in lines {
        ensure!(failed_lines(&good.replace(passed, failed))? == [failed]);
        ensure!(failed_lines(&good.replace(passed, "")).is_err());
    }
    Ok(())
}

/// `etcdctl check datascale` writes ten thousand keys, and reads the memory that they take from the metrics.
#[test]
fn etcdctl_check_datascale_passes() -> Result<()> {
    for number in 0..2 {
        let store = StoreProcess::start(Program::Xebec, &[])?;
        let ctl = &Etcdctl::all(&store)?[number];
        let output = ctl.run("check datascale --load=s --auto-compact --auto-defrag", "")?;
        let printed = output.stdout + &output.stderr;
        println!("{printed}");
        ensure!(output.success, "{printed}");
        contains(&printed, "PASS: Approximate system memory used")?;
        ensure!(!printed.contains("FAIL"), "{printed}");
        let left = ctl.ok("get --prefix --keys-only /etcdctl-check-datascale/")?;
        ensure!(left.is_empty(), "what was written is left: {left}");
    }
    Ok(())
}

/// Text that does not compress.
fn noise(seed: u64, bytes: usize) -> String {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut letter = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'0' + (state % 64) as u8)
    };
    (0..bytes).map(|_| letter()).collect()
}

/// Fills the store's quota and checks that the NOSPACE alarm is listed. Then frees space as etcd's documentation describes, and disarms the
/// alarm.
#[test]
fn full_store_raises_an_alarm_that_can_be_disarmed_after_freeing_space() -> Result<()> {
    const FULL: &str = "database space exceeded";
    for number in 0..2 {
        let store = StoreProcess::start(Program::Xebec, &["--quota-backend-bytes=16777216"])?;
        let ctl = &Etcdctl::all(&store)?[number];
        ctl.check("alarm list", "", "")?;
        let mut refused = None;
        for put in 0..40 {
            let output = ctl.run(&format!("put k{put}"), &noise(put + 1, 1_000_000))?;
            if !output.success {
                refused = Some(output.stderr);
                break;
            }
        }
        contains(&refused.context("the quota is not kept")?, FULL)?;
        let member = ctl.ok("member list -w fields")?;
        let id = member.lines().find_map(|line| line.strip_prefix("\"ID\" : "));
        let alarm = format!("memberID:{} alarm:NOSPACE", id.context("an id")?.trim());
        let listed = ctl.ok("alarm list")?;
        ensure!(listed.trim() == alarm, "{listed:?}, not {alarm:?}");
        // 3.4 asks for no alarms.
        if number == 1 {
            let health = ctl.run("endpoint health", "")?;
            ensure!(!health.success, "it says that it is healthy");
            contains(&(health.stdout + &health.stderr), "NOSPACE")?;
        }
        contains(&ctl.ok("endpoint status")?, &alarm)?;
        ctl.ok("get k0 --keys-only")?;
        ctl.ok("del --prefix k")?;
        let status = ctl.ok("endpoint status -w fields")?;
        let revision = status.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
        let revision = revision.context("a revision")?.trim();
        ctl.ok(&format!("compaction --physical {revision}"))?;
        ctl.ok("defrag")?;
        ctl.fail("put k 1", FULL)?;
        let disarmed = ctl.ok("alarm disarm")?;
        ensure!(disarmed.trim() == alarm, "{disarmed:?}, not {alarm:?}");
        ctl.check("alarm list", "", "")?;
        ctl.check("put k 1", "", "OK\n")?;
        contains(&ctl.run("endpoint health", "").map(|printed| printed.stdout + &printed.stderr)?, "is healthy")?;
    }
    Ok(())
}
