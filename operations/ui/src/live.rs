//! Decides whether the page's rows are live: a master with a quorum has answered a moment ago, and every kind is being watched
//! (docs/adr/0171).

use std::time::Duration;

use http::StatusCode;
use kube::Client;
use tokio::time::{Instant, timeout};

use crate::kinds;
use crate::row::{Rows, key};
use crate::sources::message;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The checks of `/readyz` that tell whether a master's reads are current, each with the meaning of its failure. The other checks do not
/// matter here: a master with a full disk is not ready, but its reads are current.
const CHECKS: [(&str, ProbeError); 2] = [("etcd", ProbeError::NoQuorum), ("informer-sync", ProbeError::Lagging)];

/// Why a probe failed, as the page says it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    #[error("The API does not respond")]
    Timeout,
    #[error("The API does not respond: {0}")]
    Unreachable(String),
    #[error("The API responds with {0}")]
    Unexpected(StatusCode),
    #[error("The master has no quorum")]
    NoQuorum,
    #[error("The master's caches lag behind the datastore")]
    Lagging,
}

/// The time at which a probe that passed was sent.
pub type Probe = Result<Instant, ProbeError>;

/// The rows of the page, and how current they are.
#[derive(Default)]
pub struct View {
    pub rows: Rows,
    /// The last time at which the rows were known to be current.
    pub confirmed: Option<Instant>,
    /// Why the rows are no longer being confirmed. It is empty while they are, or while they are only being loaded.
    pub why: String,
}

impl View {
    /// Returns the view that follows this one. A probe confirms `rows` only if each kind is watched, or is one that the user cannot get.
    pub fn next(&self, rows: Rows, probe: Option<&Probe>) -> Self {
        let notices = kinds::watched().filter_map(|kind| rows.get(&*key("Notice", "", kind.name)));
        let outdated = notices.filter(|notice| !matches!(&*notice.status, "Forbidden" | "Not served"));
        let (confirmed, why) = match (probe, outdated.max_by_key(|notice| notice.level)) {
            (Some(Ok(sent)), None) => (Some(*sent), String::new()),
            (Some(Err(error)), _) => (self.confirmed, error.to_string()),
            (_, notice) => (self.confirmed, notice.map(|notice| notice.why.clone()).unwrap_or_default()),
        };
        Self { rows, confirmed, why }
    }
}

/// Asks the master whether its reads are current. Every user may read `/readyz`, but no object, and not the path of a single check.
pub async fn probe(client: &Client) -> Probe {
    let sent = Instant::now();
    let ask = async {
        let request = http::Request::get("/readyz?verbose").body(Vec::new().into()).map_err(kube::Error::HttpError)?;
        let response = client.send(request).await?;
        Ok::<_, kube::Error>((response.status(), response.into_body().collect_bytes().await?))
    };
    let response = timeout(PROBE_TIMEOUT, ask).await.map_err(|_| ProbeError::Timeout)?;
    let (status, body) = response.map_err(|error| ProbeError::Unreachable(message(&error)))?;
    failure(status, &String::from_utf8_lossy(&body)).map_or(Ok(sent), Err)
}

fn failure(status: StatusCode, body: &str) -> Option<ProbeError> {
    let has = |start: String| body.lines().any(|line| line.starts_with(&start));
    let (check, meaning) = CHECKS.into_iter().find(|(check, _)| !has(format!("[+]{check} ok")))?;
    Some(if has(format!("[-]{check} ")) { meaning } else { ProbeError::Unexpected(status) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{Level, Row};

    #[test]
    fn probe_passes_only_if_the_master_reads_with_a_quorum() {
        for (status, body, expect) in [
            (200, "[+]etcd ok\n[+]informer-sync ok\n", None),
            (500, "[+]etcd ok\n[-]disk failed: full\n[+]informer-sync ok\n", None),
            (500, "[-]etcd failed: reason withheld\n[+]informer-sync ok\n", Some(ProbeError::NoQuorum)),
            (401, "{}", Some(ProbeError::Unexpected(StatusCode::UNAUTHORIZED))),
            (200, "ok", Some(ProbeError::Unexpected(StatusCode::OK))),
        ] {
            assert_eq!(failure(StatusCode::from_u16(status).unwrap(), body), expect);
        }
    }

    #[test]
    fn probe_confirms_no_rows_while_a_watch_is_missing() {
        for (kind, status, is_confirmed) in [
            ("Pod", "Loading", false),
            ("Pod", "Unavailable", false),
            ("Pod", "Forbidden", true),
            ("Ingress", "Not served", true),
            ("NodeMetrics", "Unavailable", true),
        ] {
            let rows = Rows::from([Row::new("Notice", kind).status(Level::Idle, status).entry()]);
            let view = View::default().next(rows, Some(&Ok(Instant::now())));
            assert_eq!(view.confirmed.is_some(), is_confirmed, "{kind} {status}");
        }
    }
}
