//! `xebec cluster kubernetes-version`: shows the cluster's version of Kubernetes, or changes it and waits for masters and nodes. The
//! masters carry out a change by themselves, so the command can be interrupted and repeated.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use features::KubernetesVersion;
use http::Request;
use k8s_openapi::api::core::v1::Node;
use kube::Client;
use masters::kubernetes_version::{Change, Listing, PATH};
use masters::version;

use crate::cluster::{ClusterAccess, Connection};
use crate::poll::every;
use crate::{Output, status};

const POLL: Duration = Duration::from_millis(500);

pub struct Options {
    pub cluster: ClusterAccess,
    /// The Kubernetes version to change to. If `None`, the current version is only shown.
    pub version: Option<KubernetesVersion>,
    pub dry_run: bool,
    /// The timeout for the masters to change to the new version, and then for the nodes to do so.
    pub timeout: Duration,
    pub output: Output,
}

pub async fn run(options: Options) -> Result<()> {
    let client = options.cluster.client().await?;
    let mut listing = get(&client).await?;
    if let Some(version) = options.version {
        let dry_run = options.dry_run;
        let body = serde_json::to_vec(&Change { version, dry_run })?;
        match client.request::<Listing>(Request::post(PATH).body(body)?).await {
            Err(error) if node::is_unavailable(&error) => bail!(error),
            Err(kube::Error::Api(status)) => bail!("{}", status.message),
            response => drop(response.context("the API does not respond")?),
        }
        if dry_run {
            eprintln!("Nothing is in the way of Kubernetes {version}. This was a dry run.");
        } else {
            listing = wait(&options, version).await?;
        }
    }
    match options.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&listing)?),
        Output::Text => println!("{}", text(&listing)),
    }
    Ok(())
}

/// Returns the cluster's Kubernetes version and the state of its masters.
pub async fn get(client: &Client) -> Result<Listing> {
    match client.request(Request::get(PATH).body(Vec::new())?).await {
        Err(error) if node::is_unavailable(&error) => bail!(error),
        Err(kube::Error::Api(status)) => bail!("{}", status.message),
        response => response.context("the API does not respond"),
    }
}

/// Waits until all masters that are up, and all nodes that are ready, report the Kubernetes version `version`.
async fn wait(options: &Options, version: KubernetesVersion) -> Result<Listing> {
    const GOES_ON: &str = "the change goes on without this command; run it again to keep waiting";
    // Each attempt finds a master that is ready, because all of them restart.
    let connect = async || anyhow::Ok(Connection::open(&options.cluster).await?.client);
    let mut announced = Vec::new();
    let masters = every(POLL, options.timeout, async || {
        let listing = get(&connect().await?).await?;
        for master in listing.masters.iter().filter(|master| master.restarting) {
            if !announced.contains(&master.name) {
                eprintln!("{}: restarting with Kubernetes {}", master.name, listing.version);
                announced.push(master.name.clone());
            }
        }
        if listing.version == version {
            // A master that has just started responds before it has a heartbeat, so one master at least must be done.
            let is_begun = listing.masters.iter().any(|one| one.done);
            let awaited = listing.masters.iter();
            let awaited = awaited.filter(|one| one.restarting || !one.done && (one.up || !is_begun));
            ensure_none("masters", awaited.map(|master| master.name.as_str()))?;
        }
        Ok(listing)
    });
    let listing = masters.await.context(GOES_ON)?;
    ensure!(
        listing.version == version || !listing.undone_by.is_empty(),
        "somebody else has changed the version to {}",
        listing.version
    );
    ensure!(
        listing.version == version,
        "the cluster returns to Kubernetes {}, because these objects were written while the masters restarted:\n  {}",
        listing.version,
        listing.undone_by.join("\n  ")
    );
    let nodes = every(POLL, options.timeout, async || {
        let nodes = status::nodes(&connect().await?).await?;
        let awaited = nodes.iter().filter(|node| is_awaited(node, version));
        ensure_none("nodes", awaited.filter_map(|node| node.metadata.name.as_deref()))
    });
    nodes.await.context(GOES_ON)?;
    Ok(listing)
}

fn ensure_none<'a>(what: &str, awaited: impl Iterator<Item = &'a str>) -> Result<()> {
    let names = Vec::from_iter(awaited).join(", ");
    ensure!(names.is_empty(), "these {what} have not finished: {names}");
    Ok(())
}

/// Returns whether the node is Ready and is expected to report the Kubernetes `version`, but does not yet. This is never expected of a
/// kubelet, which reports its own version, or of an agent that is too old to know `version`.
fn is_awaited(node: &Node, version: KubernetesVersion) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    let reported = info.map_or("", |info| &info.kubelet_version);
    corev1_helpers::is_node_ready(node)
        && version::in_git_version(reported).is_some_and(|has| has >= version::first_with(version))
        && reported.parse() != Ok(version)
}

fn text(listing: &Listing) -> String {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["MASTER", "KUBERNETES", "STATE"]);
    for master in &listing.masters {
        let state = match (master.restarting, master.up, master.done) {
            (true, ..) => "restarting",
            (_, true, true) => "up",
            (_, true, false) => "changing",
            (_, false, true) => "down",
            (_, false, false) => "down; the change ends when it starts or is removed",
        };
        table.add_row([&master.name, &master.kubernetes, state]);
    }
    let is_newest = listing.newest == listing.version.to_string();
    let mut lines = vec![summary(listing.version, is_newest), table.trim_fmt()];
    if !listing.undone_by.is_empty() {
        let objects = listing.undone_by.join("\n  ");
        lines.push(format!("The last lowering was undone because of:\n  {objects}"));
    }
    lines.join("\n")
}

/// Returns the version that the cluster can be raised to, given the version that its API server reports.
pub(crate) fn next_version(git_version: &str) -> Option<KubernetesVersion> {
    let current: KubernetesVersion = git_version.parse().ok()?;
    let next = KubernetesVersion::from_minor(current.minor() + 1)?;
    (version::in_git_version(git_version)? >= version::first_with(next)).then_some(next)
}

/// Returns a message that says when the support of `version` ends, and how to get the next version.
pub(crate) fn summary(version: KubernetesVersion, is_newest: bool) -> String {
    let end = version.end_of_life();
    let mut text = format!("Kubernetes: {version}, which upstream maintains until {end}");
    if let Some(next) = KubernetesVersion::from_minor(version.minor() + 1).filter(|_| !is_newest) {
        text += &format!("; `xebec cluster kubernetes-version {next}` raises it");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_kubernetes_version_is_offered_only_if_the_master_supports_it() {
        for (reported, expected) in [
            ("v1.36.0+xebec.0.5.0", Some(KubernetesVersion::V1_37)),
            ("v1.36.0+xebec.0.4.0", None),
            ("v1.36.2+k3s1", None),
            (&KubernetesVersion::NEWEST.git_version(), None),
        ] {
            assert_eq!(next_version(reported), expected, "{reported}");
        }
    }
}
