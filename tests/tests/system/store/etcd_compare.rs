//! Sends the same calls to etcd 3.4, etcd 3.5 and `xebec store`, and compares the responses field by field and error by error.
//!
//! Each case is a function in a file under `cases/`, with a row in that file's list of cases. Every difference must be listed, with a
//! reason, in `docs/datastore/etcd-differences.md`. The test also fails if a listed difference no longer exists, or if the response for it
//! differs from the one recorded in `responses/`.

mod cases;
mod differences;
mod http;
mod responses;
mod semantics;
mod session;
mod streams;
mod three;
mod watching;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Program, StoreProcess};

use differences::Differences;
use responses::ExpectedResponses;
use session::{Case, Session};

const PROGRAMS: [Program; 3] = [Program::Xebec, Program::Etcd34, Program::Etcd35];
/// The flags with which etcd and `xebec store` are started for the comparison. They fix the limits on requests, make password hashing
/// cheap, and shorten the interval of watch progress notifications.
const FLAGS: &[&str] = &[
    "--bcrypt-cost=4",
    "--max-txn-ops=128",
    "--max-request-bytes=1572864",
    "--experimental-watch-progress-notify-interval=500ms",
];
/// How long a case may take on a busy machine. The largest computes for about ten seconds, and may get only a fifth of a core.
const CASE_TIMEOUT: Duration = Duration::from_secs(120);

/// The text that marks the last line in the recorded responses of a test case that did not run to completion.
const ENDED: &str = "the case ended";

/// Runs a case against the store at `port`, and returns the trace of its responses.
async fn trace(case: &Case, port: u16) -> Result<Vec<String>> {
    let mut session = Session::open(port, case.name).await?;
    let ended = tokio::time::timeout(CASE_TIMEOUT, (case.run)(&mut session)).await;
    let ended = ended.unwrap_or_else(|_| Err(anyhow::anyhow!("after {CASE_TIMEOUT:?}")));
    let mut lines = session.into_lines();
    // A response that the case did not expect is a difference like any other.
    lines.extend(ended.err().map(|error| format!("{ENDED}: {error:#}")));
    ensure!(!lines.is_empty(), "{}: the case compares nothing", case.name);
    Ok(lines)
}

/// The result of one comparison test case: the recorded responses of `xebec store`, and the first difference for each etcd program that
/// responded differently.
struct Compared {
    ours: Vec<String>,
    different: Vec<(Program, String)>,
}

/// Runs one test case on each of `stores`, of which the first is `xebec store` and the others are etcd. Returns Xebec's recorded responses,
/// and a description of the differences for each etcd that responded differently.
async fn compare(case: &Case, stores: &[StoreProcess]) -> Result<Compared> {
    let run = async |store: &StoreProcess| {
        let traced = trace(case, store.port()).await;
        traced.with_context(|| store.log())
    };
    let mut traces = futures::future::try_join_all(stores.iter().map(run)).await?;
    let ours = traces.remove(0);
    let theirs = PROGRAMS[1..].iter().zip(traces);
    let different = theirs
        .filter(|(_, theirs)| *theirs != ours)
        .map(|(program, theirs)| (*program, session::first_difference(&ours, &theirs)))
        .collect();
    Ok(Compared { ours, different })
}

/// Returns the problems to report for a test case that has run against `xebec store` and each version of etcd. These include a difference
/// from etcd that is not listed as known, and a listed difference that no longer occurs.
fn compare_case(
    case: &str,
    compared: &Compared,
    differences: &mut Differences,
    responses: &mut ExpectedResponses,
) -> Result<Vec<String>> {
    let mut findings = Vec::new();
    let mut any_listed = false;
    for program in &PROGRAMS[1..] {
        let mut different = compared.different.iter();
        let found = different.find(|(found, _)| found == program);
        let listed = differences.take(case, program.name());
        any_listed |= listed;
        match (found, listed) {
            (Some((_, found)), false) => {
                findings.push(format!("{case} differs from etcd {}:\n{found}", program.name()))
            }
            (None, true) => {
                findings.push(format!("{case} no longer differs from etcd {}: remove it from the list", program.name()))
            }
            _ => {}
        }
    }
    if any_listed {
        findings.extend(responses.check(case, &compared.ours)?);
    }
    Ok(findings)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_responses_match_those_of_etcd() -> Result<()> {
    let only = std::env::var("XEBEC_COMPARE").unwrap_or_default();
    let mut differences = Differences::read()?;
    let mut responses = ExpectedResponses::of("alone")?;
    let mut findings = Vec::new();
    let mut stores = Vec::new();
    for program in PROGRAMS {
        stores.push(StoreProcess::start(program, FLAGS)?);
    }
    let mut count = 0;
    for case in cases::all().filter(|case| case.name.contains(&only)) {
        count += 1;
        println!("{}", case.name);
        // Some requests make an etcd panic, which then is a difference.
        stores.iter_mut().try_for_each(StoreProcess::revive)?;
        let compared = compare(case, &stores).await?;
        let found = compare_case(case.name, &compared, &mut differences, &mut responses)?;
        findings.extend(found);
    }
    for case in cases::PROMISES {
        println!("{}", case.name);
        let broken = trace(case, stores[0].port()).await?;
        let broken = broken.into_iter().filter(|line| line.starts_with(ENDED));
        findings.extend(broken.map(|line| format!("{}: {line}", case.name)));
    }
    if only.is_empty() {
        findings.extend(differences.unknown(false));
        findings.extend(responses.unknown());
    }
    ensure!(count > 0, "no case is called {only:?}");
    ensure!(findings.is_empty(), "\n{}", findings.join("\n\n"));
    println!("{count} cases");
    Ok(())
}
