//! Runs short versions of the chaos tests. They cover store members and whole masters under mixed faults, each with a fixed seed; killed
//! store leaders; and members that lose power. They also prove that the checkers find bugs. The long versions, which draw new seeds, are
//! described in docs/development/README.md.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{binary, built, contains, output, short_or_long};

/// Runs `chaos COMMAND FLAGS`, and returns its output.
pub fn run_chaos(command: &str, flags: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    // As root, it too runs only in a sandbox.
    let mut chaos = Command::new(binary()?.with_file_name("chaos"));
    chaos.args(command.split(' ')).arg("--data-dir");
    chaos.arg(directory.path().join("chaos")).args(flags);
    let output = chaos.output().context("chaos")?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    // A fresh seed is known from this alone.
    println!("{printed}");
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{printed}\n{why}");
    Ok(printed)
}

fn chaos(flags: &[&str]) -> Result<()> {
    let printed = run_chaos("run", &[&["--minutes=0.75"], flags].concat())?;
    contains(&printed, "linearizable   holds")
}

/// Checks that the servers that a benchmark starts exit gracefully, because a server that is killed writes no profile for profile-guided
/// optimization. The test is a short version of the training run in `packaging/training.sh`.
#[test]
#[ignore = "slow"]
fn training_load_runs_and_stops_its_servers_gracefully() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let program = directory.path().join("xebec");
    let script = r#"#!/bin/sh
        setpriv --pdeathsig KILL "$SERVER" "$@" &
        trap 'kill $!; wait $!; echo "$1 $?" >>ended' TERM
        wait"#;
    std::fs::write(&program, script)?;
    std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
    let mut chaos = Command::new(built("chaos")?);
    chaos.args(["bench", "training", "--scale=0.03", "--start=xebec=./xebec"]);
    let output = chaos.env("SERVER", binary()?).current_dir(&directory).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let ended = std::fs::read_to_string(directory.path().join("ended")).context("the servers were killed")?;
    ensure!(ended == "server 0\nstore 0\n", "the servers ended with: {ended}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn fleet_benchmark_creates_rolls_out_and_removes_a_small_workload_on_three_masters() -> Result<()> {
    let plot = tempfile::NamedTempFile::new()?;
    let start = format!("--start=xebec={}", binary()?.display());
    let plot_flag = format!("--plot={}", plot.path().display());
    let flags = [&start, &plot_flag, "--masters=3", "--size=6:60", "--rest-seconds=0"];
    let printed = run_chaos("bench fleet", &flags)?;
    contains(&printed, "of 60 pods have their Event Scheduled")?;
    contains(&printed, "all 6 nodes stayed Ready")?;
    contains(&std::fs::read_to_string(plot)?, "xebec, 3 masters")
}

/// Checks that the checkers work: when the store has a deliberately planted bug, every checker that is meant to detect that bug finds it.
/// The tests below show that the checkers find nothing in a store without a bug. `scripts/build-planted-bugs.sh` builds the store with the
/// planted bugs.
#[test]
#[ignore = "slow"]
fn the_chaos_checkers_detect_every_deliberately_injected_store_bug() -> Result<()> {
    let store = format!("--program={}", built("planted-bugs")?.display());
    let printed = run_chaos("planted", &[&store, "--only-bugs"])?;
    ensure!(printed.matches("found by ").count() == 4, "{printed}");
    Ok(())
}

#[test]
fn store_guarantees_hold_under_faults_with_a_fixed_seed() -> Result<()> {
    chaos(&["--seed=1"])
}

#[test]
fn consistency_guarantees_hold_for_a_cluster_of_masters_under_faults() -> Result<()> {
    // Fewer calls: a master has more to do for each.
    chaos(&["--level=cluster", "--seed=1", "--rate=40", "--faults=kill,pause,isolate,clock"])
}

/// Checks that killing leaders loses no write, and that revisions never go backwards. How long writes stall depends on the machine, so only
/// the long-running variant of this test checks the stall time.
#[test]
fn killing_leaders_loses_no_write_and_revisions_never_go_backwards() -> Result<()> {
    let flags = ["--level=store", "--runs=2", "--write-limit=0"];
    let printed = run_chaos("failover", &flags)?;
    contains(&printed, "2 runs")?;
    for checker in ["linearizable", "replay", "revisions", "watches"] {
        contains(&printed, &format!("{checker:14} holds"))?;
    }
    Ok(())
}

#[test]
fn a_loss_of_power_at_any_moment_loses_nothing_acknowledged() -> Result<()> {
    let (points, transfers) = short_or_long((12, 3), (40, 8));
    let printed = run_chaos("power-loss", &[&format!("--points={points}"), &format!("--transfer-points={transfers}")])?;
    contains(&printed, &format!("{points} losses of power"))?;
    contains(&printed, &format!("{transfers} losses of power of a member"))
}

#[test]
#[ignore = "slow"]
fn store_loses_no_acknowledged_write_when_one_of_its_files_is_lost_or_damaged() -> Result<()> {
    let printed = run_chaos("file-sweep", &["--megabytes=2", "--faults=8"])?;
    contains(&printed, "8 of 8 faults on one of 1")?;
    contains(&printed, "8 of 8 faults on one of 3")
}

#[test]
#[ignore = "slow"]
fn operational_procedures_in_the_manual_change_only_what_the_manual_says_they_change() -> Result<()> {
    let procedures = "--procedures=snapshot,replace-master,test-backup,restore";
    let flags = ["--level=operations", "--nodes=1", "--seed=1", procedures];
    contains(&run_chaos("run", &flags)?, "4 procedures kept the hashes equal")
}

/// Runs the first steps of a seed of `chaos operator`. Its rules allow a command to fail, so this names the steps that must succeed.
fn operator(seed: &str, steps: &str, successes: &[&str]) -> Result<()> {
    let flags = ["operator", "--no-probe", "--timeout-seconds=240", "--seed", seed, "--steps", steps];
    let printed = output(Command::new(built("chaos")?).args(flags))?;
    successes.iter().try_for_each(|step| contains(&printed, &format!("{step}: Success")))
}

#[test]
#[ignore = "slow"]
fn operator_undoes_a_deletion_applies_an_edit_and_rolls_back_a_build_that_does_not_start() -> Result<()> {
    operator("184", "11", &["Mistake(Rescue)", "Undo { partial: false }", "Install(Config)", "RollBack"])
}

#[test]
#[ignore = "slow"]
fn operator_purges_a_master_and_restores_a_damaged_one_without_its_revoked_credentials() -> Result<()> {
    operator("103", "13", &["Purge", "Revoke(Certificate)", "Revoke(JoinToken)", "Restore { of: 0 }"])
}
