//! Implements `xebec certificate`, which manages the cluster's CA and keys. The command only calls the masters' API, and the masters do the
//! work.
//!
//! Upstream: `cmd/kubeadm/app/cmd/certs.go`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use futures::future::join_all;
use k8s_openapi::jiff::Timestamp;
use kube::{Client, ResourceExt};
use masters::CERTIFICATES_PATH as PATH;
use serde::Deserialize;

use crate::cluster::ClusterAccess;
use crate::credentials::{self, Credential};
use crate::{member, status};

/// The timeout for asking one master for its CAs and keys. A master that does not respond in time counts as not having applied a rotation.
const MASTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the end of a CA's rotation waits for Ready nodes, which report a new certificate within 30 s.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(45);

/// The CAs and service account keys that one master reports.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificates {
    pub authorities: Vec<Issuing>,
    pub service_account_keys: Vec<Issuing>,
}

/// The id, state and expiry of one CA or service account key, as a master reports them.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issuing {
    pub id: String,
    pub state: String,
    pub not_after: Option<i64>,
}

/// Fetches the CAs and service account keys from the master that `client` is connected to.
pub async fn ask(client: &Client) -> Result<Certificates> {
    let request = http::Request::get(PATH).body(Vec::new())?;
    client.request(request).await.context("failed to get the certificate status from the API")
}

/// Returns each master's name with the CAs and keys that it reports, or with `None` if it does not respond.
async fn all(cluster: &ClusterAccess, client: &Client) -> Result<Vec<(String, Option<Certificates>)>> {
    let mut masters = member::list(client).await?.members;
    // It has no certificate of the cluster CA.
    masters.retain(|member| !member.witness);
    let asked = masters.into_iter().map(|master| async move {
        let ask = async {
            let client = master.client(cluster, master.api_url.as_deref()?).await.ok()?;
            ask(&client).await.ok()
        };
        let said = tokio::time::timeout(MASTER_TIMEOUT, ask).await.ok().flatten();
        (master.name, said)
    });
    Ok(join_all(asked).await)
}

pub async fn rotate(cluster: &ClusterAccess, client: &Client) -> Result<()> {
    let mut missed = Vec::new();
    for master in member::list(client).await?.members {
        if master.witness {
            println!("{}: restart this witness to reissue its certificate", master.name);
            continue;
        }
        let issued = async {
            let url = master.api_url.as_deref().context("the master is down")?;
            let client = master.client(cluster, url).await?;
            let request = http::Request::post(format!("{PATH}/leaves")).body(Vec::new())?;
            Ok::<Certificates, anyhow::Error>(client.request(request).await?)
        };
        match issued.await {
            Ok(_) => println!("{}: certificates reissued", master.name),
            Err(error) => missed.push(format!("{}: {}", master.name, crate::errors::describe(&error))),
        }
    }
    if missed.is_empty() {
        Ok(())
    } else {
        bail!("failed on some masters: {}", missed.join("; "));
    }
}

/// A step of the rotation of the CA or of the service-account key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Begin,
    /// Finishes the rotation of the CA or of the service account key. Unless `force` is set, every master must already have applied the
    /// rotation.
    Finish {
        force: bool,
    },
    Revert,
}

pub async fn change(cluster: &ClusterAccess, client: &Client, what: &str, step: Step) -> Result<()> {
    let step_name = match step {
        Step::Begin => "begin",
        Step::Finish { .. } => "finish",
        Step::Revert => "revert",
    };
    if let Step::Finish { force } = step {
        let own = ask(client).await?;
        let said = if force { Vec::new() } else { all(cluster, client).await? };
        let behind = said.iter().filter(|(_, said)| said.as_ref() != Some(&own));
        let behind: Vec<&str> = behind.map(|(name, _)| name.as_str()).collect();
        if !behind.is_empty() {
            bail!(
                "not finished: {} does not respond or has not applied the rotation yet; see `xebec certificate status`, or add --force",
                behind.join(", ")
            );
        }
        if what == "ca" && own.authorities.len() > 1 {
            confirm_lockout(client, &own.authorities[0].id).await?;
        }
    }
    let request = http::Request::post(format!("{PATH}/{what}/{step_name}")).body(Vec::new())?;
    let changed: Certificates = client.request(request).await.context("nothing was changed")?;
    println!("{}", table(&changed));
    Ok(())
}

/// Waits for the running nodes to get certificates of the CA with the id `ca`. Then it names the nodes that the end of the rotation would
/// lock out, and at a terminal asks for confirmation.
async fn confirm_lockout(client: &Client, ca: &str) -> Result<()> {
    let deadline = Instant::now() + RENEWAL_TIMEOUT;
    let behind = loop {
        let mut nodes = status::nodes(client).await?;
        nodes.retain(|node| credentials::needs_other_ca(node, ca));
        if !nodes.iter().any(corev1_helpers::is_node_ready) || Instant::now() > deadline {
            break nodes;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    };
    if behind.is_empty() {
        return Ok(());
    }
    eprintln!(
        "warning: these nodes have reported no certificate of the new CA, and without one they need a new token to join again: {}",
        Vec::from_iter(behind.iter().map(ResourceExt::name_any)).join(", ")
    );
    crate::prompt::confirm_at_terminal("Finish the rotation?")
}

pub async fn show(cluster: &ClusterAccess, client: &Client) -> Result<()> {
    let own = ask(client).await?;
    println!("{}\n", table(&own));
    let mut masters = Table::new();
    masters.load_preset(NOTHING).set_header(["MASTER", "CERTIFICATES"]);
    for (name, said) in all(cluster, client).await? {
        let state = match said {
            Some(said) if said == own => "up to date",
            Some(_) => "differ from the above",
            None => "unknown: it does not respond",
        };
        masters.add_row([name.as_str(), state]);
    }
    println!("{masters}\n");
    let mut all = credentials::of_master(client).await?;
    all.extend(status::cached_nodes(client).await?.iter().filter_map(Credential::of_node));
    all.sort_by_key(|credential| credential.not_after);
    let mut expiries = Table::new();
    expiries.load_preset(NOTHING).set_header(["CERTIFICATE", "EXPIRES"]);
    for credential in all {
        expiries.add_row([&credential.name, &credential.last_day()]);
    }
    println!("{expiries}");
    Ok(())
}

/// Formats the CAs and keys as a table for the terminal.
pub fn table(certificates: &Certificates) -> Table {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["CERTIFICATES", "ID", "STATE", "EXPIRES"]);
    let authorities = certificates.authorities.iter().map(|row| ("CA", row));
    let keys = certificates.service_account_keys.iter();
    for (kind, row) in authorities.chain(keys.map(|row| ("service-account key", row))) {
        let end = row.not_after.and_then(|end| Timestamp::from_second(end).ok());
        let end = end.map_or("<never>".to_owned(), |end| end.strftime("%Y-%m-%d").to_string());
        table.add_row([kind, &row.id, &row.state, &end]);
    }
    table
}
