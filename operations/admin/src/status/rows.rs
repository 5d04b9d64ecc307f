//! Builds table rows with the status of masters, snapshots and certificates, for the web page and the report.

use anyhow::Result;
use jiff::Timestamp;
use kube::Client;
use ui::{Level, Row};

use super::masters::Master;
use super::{Problems, in_time, masters};
use crate::cluster::{ClusterAccess, Connection};
use crate::credentials;
use crate::errors::is_forbidden;

pub async fn all(cluster: &ClusterAccess, connection: &Connection, namespace: Option<&str>) -> Vec<Row> {
    let client = &connection.client;
    let (version, masters, certificates) = tokio::join!(
        in_time(async { Ok(client.apiserver_version().await?) }),
        masters::ask(cluster, client),
        in_time(certificates(client)),
    );
    let api = Row::new("Cluster", &connection.server)
        .with("scope", namespace)
        .with("warning", masters.as_deref().ok().and_then(down));
    let mut rows = vec![match version {
        Ok(version) => api.status(Level::Ok, "Reachable").with("version", version.git_version),
        Err(error) => api.status(Level::Error, "Unreachable").why(error.root_cause().to_string()),
    }];
    let differences = masters.as_deref().map(masters::differences).unwrap_or_default();
    if !differences.is_empty() {
        let settings = Row::new("Settings", "masters").status(Level::Warning, "Differ");
        rows.push(settings.why(Vec::from_iter(differences.iter().map(ToString::to_string)).join("\n")));
    }
    let redundancy = masters.as_deref().ok().and_then(super::redundancy::of);
    if let Some(view) = redundancy.filter(|view| !view.problems.is_empty()) {
        let lines = view.problems.iter().map(|(who, problem)| format!("{who}: {problem}"));
        let row = Row::new("Redundancy", "masters").status(Level::Warning, "Reduced");
        rows.push(row.why(Vec::from_iter(lines).join("\n")));
    }
    let masters = masters.map(|masters| masters.iter().flat_map(of_master).collect());
    for (kind, found) in [("Master", masters), ("Certificate", certificates)] {
        rows.extend(found.unwrap_or_else(|error| vec![notice(kind, &error)]));
    }
    rows
}

fn down(members: &[Master]) -> Option<String> {
    let masters = members.iter().filter(|master| !master.member.witness);
    let down = masters.clone().filter(|master| !master.is_up()).count();
    let verb = if down == 1 { "is" } else { "are" };
    (down > 0).then(|| format!("{down} of {} masters {verb} down.", masters.count()))
}

fn notice(kind: &str, error: &anyhow::Error) -> Row {
    let of_api = error.downcast_ref::<kube::Error>();
    let why = of_api.map_or_else(|| error.root_cause().to_string(), ui::api_error_message);
    let notice = Row::new("Notice", kind).why(why);
    if is_forbidden(error) {
        notice.status(Level::Idle, "Forbidden")
    } else if matches!(of_api, Some(kube::Error::Api(status)) if status.code == 404) {
        notice.status(Level::Idle, "Not served")
    } else {
        notice.status(Level::Error, "Unavailable")
    }
}

fn of_master(master: &Master) -> Vec<Row> {
    let Master { member, report, .. } = master;
    let mut problems = Problems::default();
    master.add_problems(&mut problems);
    let problems: Vec<_> = problems.0.iter().map(|(_, problem)| problem.to_string()).collect();
    let level = match report {
        _ if problems.is_empty() => Level::Ok,
        Ok((_, readyz)) if readyz.is_ready => Level::Warning,
        _ => Level::Error,
    };
    let name = if member.name.is_empty() { &member.id } else { &member.name };
    let role = if master.is_up() { member.role().to_owned() } else { format!("{}, down", member.role()) };
    let row = Row::new("Master", name)
        .status(level, role)
        .why(problems.join("\n"))
        .with("address", member.api_url.clone())
        .with("version", member.version.clone());
    let Ok((own, _)) = report else {
        return vec![row];
    };
    let row = row.with("revision", own.revision).with("term", own.raft_term).with("bytes", own.db_size_bytes);
    let snapshot = Row::new("Snapshot", name);
    match &own.snapshots {
        Some(report) => vec![row, last_snapshot(snapshot, report.last_good, report.error.as_deref())],
        None => vec![row, snapshot.status(Level::Idle, "Off")],
    }
}

fn last_snapshot(row: Row, taken: Option<Timestamp>, error: Option<&str>) -> Row {
    let row = row.with("taken", taken.map(|taken| taken.to_string()));
    match (error, taken) {
        (Some(error), _) => row.status(Level::Error, "Failed").why(error),
        (None, Some(_)) => row.status(Level::Ok, "Saved"),
        (None, None) => row.status(Level::Idle, "None yet"),
    }
}

/// Returns the rows for the cluster's CAs, and for the certificate files of the responding master.
async fn certificates(client: &Client) -> Result<Vec<Row>> {
    let now = Timestamp::now();
    let rows = credentials::of_master(client).await?.into_iter().map(|credential| {
        let row = Row::new("Certificate", &credential.name).with("expires", credential.not_after.to_string());
        if credential.not_after < now {
            row.status(Level::Error, "Expired")
        } else if credential.expires_soon(now) {
            row.status(Level::Warning, "Expires soon")
        } else {
            row.status(Level::Ok, "Valid")
        }
    });
    Ok(rows.collect())
}
