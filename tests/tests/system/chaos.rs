//! The short form of chaos, five minutes in all: members of the store under mixed faults by a fixed seed and by a fresh
//! one, and whole masters by a fixed one; leaders of the store that are killed; members that lose power; and proof that the
//! checkers find bugs. The long forms are in docs/development/README.md.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{binary, built, contains};

/// `chaos COMMAND FLAGS`: what it says.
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

/// The short form of the training in `packaging/training.sh`: a server that is killed writes no profile.
#[test]
fn servers_of_a_benchmark_end_by_themselves() -> Result<()> {
    for load in [
        "api --only=create --operations=100",
        "store --only=put-100 --seconds=0.1",
    ] {
        let directory = tempfile::tempdir()?;
        let program = directory.path().join("xebec");
        let script = r#"#!/bin/sh
            setpriv --pdeathsig KILL "$SERVER" "$@" &
            trap 'kill $!; wait $!; echo $? >ended' TERM
            wait"#;
        std::fs::write(&program, script)?;
        std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
        let mut chaos = Command::new(built("chaos")?);
        chaos.arg("bench").args(load.split(' '));
        chaos.args(["--rounds=1", "--start=xebec=./xebec"]);
        chaos.env("SERVER", binary()?).current_dir(&directory);
        let output = chaos.output()?;
        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{load}: {why}");
        let code = std::fs::read_to_string(directory.path().join("ended"));
        let code = code.with_context(|| format!("{load}: the server was killed"))?;
        ensure!(code == "0\n", "{load}: the server ended with {code}");
    }
    Ok(())
}

#[test]
fn a_small_fleet_is_created_rolled_and_removed_on_three_masters() -> Result<()> {
    let plot = tempfile::NamedTempFile::new()?;
    let start = format!("--start=xebec={}", binary()?.display());
    let plot_flag = format!("--plot={}", plot.path().display());
    let flags = [
        &start,
        &plot_flag,
        "--masters=3",
        "--size=6:60",
        "--rest-seconds=0",
    ];
    let printed = run_chaos("bench fleet", &flags)?;
    contains(&printed, "of 60 pods have their Event Scheduled")?;
    contains(&printed, "all 6 nodes stayed Ready")?;
    contains(&std::fs::read_to_string(plot)?, "xebec, 3 masters")
}

/// The checkers are worth something: in a store with a bug, each that exists for that bug finds it. That they find nothing
/// without one is what the tests below hold. `scripts/build-planted-bugs.sh` builds that store.
#[test]
fn every_planted_bug_is_found() -> Result<()> {
    let store = format!("--program={}", built("planted-bugs")?.display());
    let printed = run_chaos("planted", &[&store, "--only-bugs"])?;
    ensure!(printed.matches("found by ").count() == 4, "{printed}");
    Ok(())
}

#[test]
fn nothing_promised_is_broken_under_faults_by_a_fixed_seed() -> Result<()> {
    chaos(&["--seed=1"])
}

#[test]
fn nothing_promised_is_broken_under_faults_by_a_fresh_seed() -> Result<()> {
    chaos(&[])
}

#[test]
fn whole_masters_keep_their_promises_under_faults() -> Result<()> {
    // Fewer calls: a master has more to do for each.
    chaos(&[
        "--level=cluster",
        "--seed=1",
        "--rate=40",
        "--faults=kill,pause,isolate,clock",
    ])
}

/// How long writes stand still is a matter of the machine, and checked by the long form.
#[test]
fn nothing_is_lost_with_leaders_that_are_killed_and_time_goes_forwards() -> Result<()> {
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
    let printed = run_chaos("power-loss", &["--points=40", "--transfer-points=8"])?;
    contains(&printed, "40 losses of power")?;
    contains(&printed, "8 losses of power of a member")
}

#[test]
fn a_lost_or_damaged_file_loses_nothing_acknowledged() -> Result<()> {
    let printed = run_chaos("file-sweep", &["--megabytes=2", "--faults=8"])?;
    contains(&printed, "8 of 8 faults on one of 1")?;
    contains(&printed, "8 of 8 faults on one of 3")
}

#[test]
fn procedures_of_the_manual_change_only_what_they_announce() -> Result<()> {
    let procedures = "--procedures=snapshot,replace-master,test-backup,restore";
    let flags = ["--level=operations", "--nodes=1", "--seed=1", procedures];
    contains(
        &run_chaos("run", &flags)?,
        "4 procedures kept the hashes equal",
    )
}
