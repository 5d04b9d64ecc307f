//! The status that each master reports about itself. None of it needs a quorum.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use api_machinery::human_duration;
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use futures::future::join_all;
use health::Problem;
use jiff::Timestamp;
use kube::Client;

use super::{Problems, in_time};
use crate::cluster::ClusterAccess;
use crate::member;
use crate::member::{Member, Own};

/// The timeout after which a master that has not responded counts as down.
const TIMEOUT: Duration = Duration::from_secs(3);

pub struct Readyz {
    pub is_ready: bool,
    /// The master's problems, including those of checks that leave the master ready.
    pub problems: Vec<Problem>,
}

impl Readyz {
    /// Returns whether the master is ready, and the store has space. Without space, a master that an upgrade restarts has no heartbeat.
    pub fn accepts_writes(&self) -> bool {
        self.is_ready && self.problems.iter().all(|problem| problem.check != "store-space")
    }
}

pub async fn readyz(client: &Client) -> Result<Readyz> {
    let request = http::Request::get("/readyz?verbose").body(Vec::new().into())?;
    let response = client.send(request).await;
    let response = response.context("the API does not respond")?;
    let status = response.status();
    let body = response.into_body().collect_bytes().await?;
    let body = String::from_utf8_lossy(&body);
    let problems = failed_checks(&body);
    ensure!(status.is_success() || !problems.is_empty(), "the API is not ready: {status}: {}", body.trim());
    Ok(Readyz { is_ready: status.is_success(), problems })
}

fn failed_checks(body: &str) -> Vec<Problem> {
    let failed = |line: &str| {
        let line = line.strip_prefix("[-]").or(line.strip_prefix("[!]"))?;
        let (check, rest) = line.split_once(' ')?;
        let (_, reason) = rest.split_once(": ")?;
        let withheld = || Problem::new(check, reason, "run `xebec status` as an administrator");
        Some(Problem::decode(&format!("{check}: {reason}")).unwrap_or_else(withheld))
    };
    body.lines().filter_map(failed).collect()
}

/// A member of the store, with the status that its master reports.
pub struct Master {
    pub member: Member,
    pub report: Result<(Own, Readyz)>,
}

pub async fn ask(cluster: &ClusterAccess, client: &Client) -> Result<Vec<Master>> {
    let mut members = in_time(member::list(client)).await?;
    members.members.sort_by_key(|member| (member.witness, member.name.clone()));
    let (own, port) = (&members.own.id, cluster.port().await?);
    let asked = members.members.into_iter().map(|member| async move {
        let report = async {
            // A witness has no API to ask. This shows only if the list has no report of it.
            ensure!(!member.witness, "it has no heartbeat");
            let client = if member.id == *own {
                client.clone()
            } else {
                member.client(cluster, &api_url(&member, port)?).await?
            };
            let (members, readyz) = tokio::try_join!(member::list(&client), readyz(&client))?;
            ensure!(members.own.id == member.id, "another master has its address");
            Ok((members.own, readyz))
        };
        let report = tokio::time::timeout(TIMEOUT, report).await;
        let report = report.unwrap_or_else(|_| Err(anyhow!("timed out")));
        Master { member, report }
    });
    Ok(join_all(asked).await)
}

/// Returns the URL of a member's API. If the member has published none, the URL is guessed from its peer URL. This matters because a master
/// that cannot write loses the lease that holds its URL, and that is the master that has a problem to report.
fn api_url(member: &Member, port: u16) -> Result<String> {
    let guessed = || {
        let (host, _) = member.peer_urls.first()?.rsplit_once(':')?;
        Some(format!("{host}:{port}"))
    };
    let url = member.api_url.clone().or_else(guessed);
    url.context("its address is not known")
}

/// Returns a table of the masters, with the progress of each one's store.
pub(super) fn table(masters: &[Master]) -> Table {
    let mut table = Table::new();
    table
        .load_preset(NOTHING)
        .set_header(["MASTER", "ROLE", "API", "REVISION", "TERM", "STORE", "VERSION", "SNAPSHOT"]);
    for master in masters {
        let Master { member, report } = master;
        let [revision, term, size, snapshot] = match report {
            Ok((own, _)) => [
                own.revision.to_string(),
                own.raft_term.to_string(),
                format!("{} MB", own.db_size_bytes.div_ceil(1_000_000)),
                match own.snapshots.as_ref().map(|report| report.last_good) {
                    Some(Some(taken)) => format!("{} ago", human_duration(taken, Timestamp::now())),
                    Some(None) => "none yet".to_owned(),
                    None => "off".to_owned(),
                },
            ],
            Err(_) if member.problems.is_some() => Default::default(),
            Err(_) => ["<none>", "", "", ""].map(str::to_owned),
        };
        let version = member.version.as_deref().unwrap_or_default();
        table.add_row([&member.name, member.role(), member.api(), &revision, &term, &size, version, &snapshot]);
    }
    table
}

/// Returns a warning if a store has more room than its flag gives. It is not a problem, which would stop the upgrade that causes it.
pub(super) fn quota_warning(masters: &[Master]) -> Option<String> {
    let bytes = masters.iter().filter_map(|master| master.report.as_ref().ok()?.0.quota_allowance_bytes).max()?;
    Some(format!(
        "Warning: the datastore's keys and values needed more room than its quota gives, and got it at an upgrade or restore. \
         Fix: set --quota-backend-bytes to at least {bytes} on all masters"
    ))
}

pub(super) fn add_problems(masters: &[Master], problems: &mut Problems) {
    masters.iter().for_each(|master| master.add_problems(problems));
    super::backup::add_problems(masters, problems);
    problems.add_all("masters", &differences(masters));
}

pub(super) fn differences(masters: &[Master]) -> Vec<Problem> {
    let digests = masters.iter().filter_map(|master| {
        let (own, _) = master.report.as_ref().ok()?;
        Some((master.member.name.as_str(), own.settings.as_ref()?))
    });
    super::settings::differences(&digests.collect::<Vec<_>>())
}

impl Master {
    /// Returns whether the master responds or, for a witness, has a heartbeat.
    pub fn is_up(&self) -> bool {
        self.report.is_ok() || self.member.problems.is_some()
    }

    pub(super) fn add_problems(&self, problems: &mut Problems) {
        let Member { id, name, .. } = &self.member;
        let role = if self.member.witness { "witness" } else { "master" };
        let who = format!("{role} {}", if name.is_empty() { id } else { name });
        if let Some(reported) = &self.member.problems {
            return problems.add_all(&who, reported);
        }
        let (own, readyz) = match &self.report {
            Ok(report) => report,
            Err(error) => {
                let cause = error.root_cause();
                let fix = format!(
                    "run `xebec status` on it; if it is permanently lost, run `xebec member remove {id}` while a majority of the \
                     masters runs, or else see docs/disaster-recovery.md"
                );
                return problems.add(&who, Problem::new("", format_args!("does not respond: {cause}"), fix));
            }
        };
        problems.add_all(&who, &readyz.problems);
        if let Some(error) = own.snapshots.as_ref().and_then(|s| s.error.as_ref()) {
            let fix = "fix the cause; the snapshot is retried within five minutes";
            let problem = Problem::new("snapshots", format_args!("the last snapshot of {name} failed: {error}"), fix);
            problems.add(&who, problem);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_master_accepts_writes_unless_the_store_is_out_of_space() {
        let ready = |body: &str| Readyz { is_ready: true, problems: failed_checks(body) };
        assert!(ready("[!]history warning: reason withheld").accepts_writes());
        assert!(!ready("[!]store-space warning: reason withheld").accepts_writes());
    }

    #[test]
    fn readyz_failures_and_warnings_are_extracted_as_check_cause_and_fix() {
        let body = "[+]ping ok\n[-]etcd failed: no quorum: 1 of 3. Fix: start them\n\
                    [!]node-agent warning: it ended. Fix: wait\n[!]addons warning: reason withheld\nreadyz check failed\n";
        assert_eq!(
            failed_checks(body),
            [
                Problem::new("etcd", "no quorum: 1 of 3", "start them"),
                Problem::new("node-agent", "it ended", "wait"),
                Problem::new("addons", "reason withheld", "run `xebec status` as an administrator")
            ]
        );
    }
}
