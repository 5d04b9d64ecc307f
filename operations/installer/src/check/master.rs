//! Checks that the master to join is reachable, and that its clock agrees with this machine's.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use machine::service::Service;
use node::PreflightFailure;

use crate::Role;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for connecting to the master. It is shorter than the timeout for the master's response, so that the error can list each of
/// the master's addresses that was tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The clock difference in seconds above which a warning is shown. It is more than the rounding of the response header and a slow response
/// can explain.
const NOTICED_SECONDS: u64 = 5;
/// The difference between this machine's clock and a master's, in seconds, above which the preflight check fails. With a larger difference,
/// tokens that were just issued would be rejected.
const FATAL_SECONDS: u64 = 60;

pub async fn responds(url: &str) -> bool {
    matches!(tokio::time::timeout(RESPONSE_TIMEOUT, time_at(url)).await, Ok(Ok(_)))
}

/// Checks that the master at `url` is reachable and that its clock agrees with this machine's. `may_be_down` is set if the machine has
/// joined and knows other masters, or will wait for this one.
pub async fn check(url: &str, may_be_down: bool) -> Vec<PreflightFailure> {
    let theirs = node::reconnect(|| time_at(url), |_| true);
    let theirs = tokio::time::timeout(RESPONSE_TIMEOUT, theirs).await;
    let silence = |_| anyhow!("no response within {} s", RESPONSE_TIMEOUT.as_secs());
    let lack = match theirs.map_err(silence).flatten() {
        Ok(theirs) => {
            let seconds = Timestamp::now().duration_since(theirs).as_secs().unsigned_abs();
            (seconds > NOTICED_SECONDS).then(|| PreflightFailure {
                is_fatal: seconds > FATAL_SECONDS,
                what: format!("the clocks of this machine and of {url} differ by {seconds} s"),
                fix: "timedatectl set-ntp true (on both)".to_owned(),
                kind: None,
            })
        }
        Err(error) => Some(PreflightFailure {
            is_fatal: !may_be_down || !url.starts_with("https://"),
            what: format!("cannot reach {url}: {}", error.root_cause()),
            fix: if url.parse::<http::Uri>().is_ok_and(|url| url.port().is_none()) {
                "add the port to the URL: masters listen on 6443".to_owned()
            } else {
                "correct the URL, or run `xebec check` on that master".to_owned()
            },
            kind: None,
        }),
    };
    Vec::from_iter(lack)
}

/// Returns the failure for a machine that has joined another cluster than the one at `url`. It is `None` for a node with a join token, which
/// names the cluster that the node is to move to. A pre-shared token does not, because two clusters may have the same.
pub fn other_cluster(role: &Role, url: &str) -> Option<PreflightFailure> {
    let what = format!("this machine is in another cluster than {url}, or has missed a whole rotation of the CA");
    let fix = match role.service {
        Service::AGENT if role.token.is_some() && role.pre_shared_token().is_none() => return None,
        Service::AGENT => {
            "correct --server, or join that cluster with a --token from its `xebec token create`".to_owned()
        }
        _ if role.has_begun() => format!(
            "correct --join, or start the service if it has only been off. To leave this master's cluster for that one, run \
             `xebec cluster rejoin --join {url} --token TOKEN`, which moves its datastore aside"
        ),
        _ => "correct --join, or first join that cluster as a node, with `xebec install agent`".to_owned(),
    };
    Some(PreflightFailure::fatal(what, fix))
}

async fn time_at(url: &str) -> Result<Timestamp> {
    ensure!(url.starts_with("https://"), "the URL is not of the form https://HOST:6443");
    let mut config = kube::Config::new(url.parse()?);
    // No credentials are sent, and with a wrong clock no certificate is valid.
    config.accept_invalid_certs = true;
    config.root_cert = Some(Vec::new());
    config.default_retry = false;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    let request = http::Request::get("/livez").body(Vec::new().into())?;
    let response = node::master_client(&config)?.send(request).await?;
    let date = response.headers().get(http::header::DATE).context("the response has no valid Date header")?;
    Ok(DateTimeParser::new().parse_timestamp(date)?)
}
