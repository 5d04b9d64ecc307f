//! Compares three-member clusters of etcd 3.5 and of `xebec store`. It sends the ordinary test cases to followers, and also runs the cases
//! that change the membership.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Program, StoreCluster, eventually_async};
use xebec_proto::etcdserverpb as pb;

use super::differences::{Differences, OF_THREE};
use super::responses::ExpectedResponses;
use super::session::{self, Case, Session};
use super::{CASE_TIMEOUT, ENDED, FLAGS, cases, trace};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The index of the member that the tests make the leader of each three-member cluster.
const LEADER: usize = 0;
/// The comparison cases that leave the queried member unusable: either the case removes the member from its cluster, or it makes etcd
/// panic.
const FATAL: &[&str] = &["cluster::remove_the_only_member", "range::unknown_sort", "txn::bad_operations"];
/// The maximum number of times that a test case is run if leader elections keep interrupting it.
const TRIES: usize = 3;

/// A test case for the comparison between etcd and `xebec store` that may stop, start and remove members of the cluster.
pub struct MembersCase {
    pub name: &'static str,
    pub run: for<'a> fn(&'a mut Session, &'a mut StoreCluster) -> futures::future::BoxFuture<'a, Result<()>>,
}

async fn status(cluster: &StoreCluster, at: usize) -> Result<pb::StatusResponse> {
    let session = Session::at(cluster.port(at)).await?;
    let status = session.maintenance().status(pb::StatusRequest {}).await?;
    Ok(status.into_inner())
}

/// Makes the first member the leader, and returns its term.
pub async fn lead(cluster: &StoreCluster) -> Result<u64> {
    eventually_async("the first member leads", WAIT_TIMEOUT, async || {
        let own = status(cluster, LEADER).await?;
        let target_id = own.header.context("a header")?.member_id;
        if own.leader == target_id {
            return Ok(own.raft_term);
        }
        for at in 0..cluster.members.len() {
            // Only the leader does it; some are gone.
            if let Ok(session) = Session::at(cluster.port(at)).await {
                let request = pb::MoveLeaderRequest { target_id };
                let _ = session.maintenance().move_leader(request).await;
            }
        }
        anyhow::bail!("another leads")
    })
    .await
}

/// Waits until etcd accepts membership changes, for which it requires all members to have been connected for some seconds.
pub async fn healthy(session: &Session) -> Result<()> {
    let list = pb::MemberListRequest::default();
    let members = session.cluster().member_list(list).await?.into_inner();
    let known = members.members.first().context("a member")?;
    eventually_async("members may be changed", WAIT_TIMEOUT, async || {
        let request = pb::MemberAddRequest { peer_ur_ls: known.peer_ur_ls.clone(), is_learner: false };
        let refused = session.cluster().member_add(request).await;
        let refused = refused.err().context("a known URL was taken")?;
        ensure!(refused.message().contains("already exists"), "{refused}");
        Ok(())
    })
    .await
}

/// Runs one test case against the follower with the index `at` in each cluster, and returns the recorded responses of each. It repeats the
/// case if a leader election interrupts it.
async fn at_followers(case: &Case, clusters: &[StoreCluster], at: usize) -> Result<Vec<Vec<String>>> {
    for _ in 0..TRIES {
        let terms = futures::future::try_join_all(clusters.iter().map(lead)).await?;
        let traces = clusters.iter().map(|cluster| trace(case, cluster.port(at)));
        let traces = futures::future::try_join_all(traces).await?;
        let after = futures::future::try_join_all(clusters.iter().map(lead)).await?;
        if terms == after || traces.windows(2).all(|pair| pair[0] == pair[1]) {
            return Ok(traces);
        }
    }
    anyhow::bail!("{}: members elect all the time", case.name)
}

/// Runs the test cases for membership changes, in order, on one cluster of `program`. Returns the recorded responses of each case, and
/// stops after the first case that fails.
async fn changes(program: Program) -> Result<Vec<Vec<String>>> {
    let mut cluster = StoreCluster::bootstrap_with(program, FLAGS)?;
    let mut traces = Vec::new();
    for case in cases::MEMBERS {
        if cluster.members[LEADER].process.is_some() {
            lead(&cluster).await?;
        }
        let mut session = Session::open(cluster.port(1), case.name).await?;
        healthy(&session).await?;
        let ended = tokio::time::timeout(CASE_TIMEOUT, (case.run)(&mut session, &mut cluster)).await;
        let ended = ended.unwrap_or_else(|_| Err(anyhow::anyhow!("after {CASE_TIMEOUT:?}")));
        let mut lines = session.into_lines();
        let failed = ended.is_err();
        lines.extend(ended.err().map(|error| format!("{ENDED}: {error:#}")));
        traces.push(lines);
        if failed {
            // What follows builds on it.
            break;
        }
    }
    Ok(traces)
}

/// Compares the recorded responses of `xebec store` and etcd for one test case on a three-member cluster. Returns the failure messages,
/// such as for a difference that is not listed as known.
fn compare_case(
    case: &str,
    traces: [&[String]; 2],
    differences: &mut Differences,
    responses: &mut ExpectedResponses,
) -> Result<Vec<String>> {
    let [ours, theirs] = traces;
    let etcd = format!("{}{OF_THREE}", Program::Etcd35.name());
    let mut findings = Vec::new();
    // What one member answers otherwise, three may.
    let with_one = differences.take(case, Program::Etcd35.name());
    let with_three = differences.take(case, &etcd);
    if with_one || with_three {
        findings.extend(responses.check(case, ours)?);
    }
    match (ours == theirs, with_three) {
        (false, false) if !with_one => {
            findings.push(format!("{case} differs from etcd {etcd}:\n{}", session::first_difference(ours, theirs)))
        }
        (true, true) => findings.push(format!("{case} no longer differs from etcd {etcd}: remove it from the list")),
        _ => {}
    }
    Ok(findings)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn followers_respond_like_the_followers_of_etcd() -> Result<()> {
    let only = std::env::var("XEBEC_COMPARE").unwrap_or_default();
    let mut differences = Differences::read()?;
    let mut responses = ExpectedResponses::of("followers")?;
    let mut findings = Vec::new();
    let clusters =
        [StoreCluster::bootstrap_with(Program::Xebec, FLAGS)?, StoreCluster::bootstrap_with(Program::Etcd35, FLAGS)?];
    let asked = cases::all().filter(|case| case.name.contains(&only));
    for (number, case) in asked.enumerate() {
        if FATAL.contains(&case.name) {
            continue;
        }
        println!("{}", case.name);
        let traces = at_followers(case, &clusters, 1 + number % 2).await?;
        let traces = [&*traces[0], &*traces[1]];
        let found = compare_case(case.name, traces, &mut differences, &mut responses)?;
        findings.extend(found);
    }
    if only.is_empty() {
        findings.extend(responses.unknown());
    }
    ensure!(findings.is_empty(), "\n{}", findings.join("\n\n"));
    Ok(())
}

/// Compares the responses that `xebec store` (`ours`) and etcd (`theirs`) gave in the test cases for membership changes. Returns a message
/// for each problem found.
fn compare_changes(ours: &[Vec<String>], theirs: &[Vec<String>]) -> Result<Vec<String>> {
    let mut differences = Differences::read()?;
    let mut responses = ExpectedResponses::of("members")?;
    let mut findings = Vec::new();
    for (case, (ours, theirs)) in cases::MEMBERS.iter().zip(ours.iter().zip(theirs)) {
        let traces = [&**ours, &**theirs];
        let found = compare_case(case.name, traces, &mut differences, &mut responses)?;
        findings.extend(found);
    }
    let gone_through = ours.len().min(theirs.len());
    if gone_through < cases::MEMBERS.len() && findings.is_empty() {
        findings.push(format!("only {gone_through} cases were gone through"));
    }
    findings.extend(differences.unknown(true));
    findings.extend(responses.unknown());
    Ok(findings)
}

/// Checks that membership changes get the same responses from Xebec's store as from etcd. On a busy machine etcd sometimes drops a change,
/// or holds an election in the middle of one. So etcd is run several times and Xebec's store only once, and its responses must match one
/// whole run of etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn member_changes_get_the_same_responses_as_from_etcd() -> Result<()> {
    let ours = tokio::spawn(changes(Program::Xebec));
    let mut first = Some(tokio::spawn(changes(Program::Etcd35)).await?);
    let ours = ours.await??;
    for run in 1..=TRIES {
        let theirs = match first.take() {
            Some(theirs) => theirs,
            None => changes(Program::Etcd35).await,
        };
        let findings = match theirs {
            Ok(theirs) => compare_changes(&ours, &theirs)?,
            Err(error) => vec![format!("etcd did not get through: {error:#}")],
        };
        if findings.is_empty() {
            return Ok(());
        }
        println!("run {run} of etcd:\n{}", findings.join("\n\n"));
    }
    anyhow::bail!("none of {TRIES} runs of etcd agrees; the differences are printed above")
}
