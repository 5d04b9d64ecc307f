//! Where masters keep the cluster's settings. A start whose flags change them writes them to the store, and every master follows
//! the store. `cluster.json` is a copy for what precedes the quorum, and all there is until the first change.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use atomic_file::write_private;
use bytes::Bytes;
use cluster_settings::{ClusterSettings, Values};
use raft_store::{
    Compare, CompareOp, CompareTarget, Error, KeyRange, PutRequest, RangeRequest, RequestOp, Store,
    TxnRequest, WatchRequest,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Versions;
use crate::Options;
use crate::version::Version;

/// The copy below `DATA_DIR/server`.
pub const FILE: &str = "cluster.json";
const KEY: Bytes = Bytes::from_static(b"/xebec/settings");
/// Earlier masters neither follow a change nor know the second family.
const CHANGES_SINCE: Version = Version::new(0, 3, 0);
/// The wait after a call of the store that failed.
const RETRY: Duration = Duration::from_millis(500);

/// The cluster's settings, kept current.
pub type Current = watch::Receiver<ClusterSettings>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Stored {
    settings: ClusterSettings,
    /// By master: the changeable flags of its last start, if it had any.
    flags: BTreeMap<String, Values>,
}

/// The settings as far as the file and the flags tell, before the store is asked. Refuses flags that are wrong.
pub fn expected(options: &Options) -> Result<ClusterSettings> {
    let flags = options.settings.clone();
    let Some(saved) = read(&options.data_dir.join("server"))? else {
        return match ClusterSettings::new(&flags, options.suggests_ipv6) {
            // The cluster's ranges are not known yet, and the defaults say nothing about them.
            Err(_) if options.join.is_some() || options.token.is_some() => {
                Ok(ClusterSettings::new(&Values::new(), options.suggests_ipv6)?)
            }
            settings => Ok(settings?),
        };
    };
    saved.with_flags(&flags, &Values::new())?;
    Ok(saved)
}

/// Refuses a new cluster whose ranges contain its master, and a master that the Service `kubernetes` could not lead to.
pub fn check_address(options: &Options, settings: &ClusterSettings, own: IpAddr) -> Result<()> {
    ensure!(
        own.is_ipv6() || !settings.prefers_ipv6(),
        "--advertise-address: {own} is not of the primary family of --service-cidr {}: give an IPv6 address",
        settings.service_cidrs[0]
    );
    if read(&options.data_dir.join("server"))?.is_none() {
        settings.check_outside("advertise-address", own)?;
        check_node_addresses(options, settings)?;
    }
    Ok(())
}

fn check_node_addresses(options: &Options, settings: &ClusterSettings) -> Result<()> {
    for (flag, address) in &options.node_addresses {
        settings.check_outside(flag, *address)?;
    }
    Ok(())
}

/// Refuses a master whose flags contradict the cluster, before it becomes a member.
pub fn check_join(flags: &Values, server: &Path) -> Result<()> {
    if let Some(settings) = read(server)? {
        settings.with_flags(flags, &Values::new())?;
    }
    Ok(())
}

/// Applies this start's flags to the cluster's settings, which are `saved` unless the store has some.
pub async fn decide(
    store: &Store,
    options: &Options,
    name: &str,
    saved: ClusterSettings,
    versions: &Versions,
) -> Result<ClusterSettings> {
    let flags = options.settings.clone();
    loop {
        let (revision, held) = stored(store).await?.unzip();
        let held = held.unwrap_or_else(|| Stored {
            settings: saved.clone(),
            flags: BTreeMap::new(),
        });
        let mut new = held.clone();
        let before = new.flags.remove(name).unwrap_or_default();
        new.settings = held.settings.with_flags(&flags, &before)?;
        let own = Some(ClusterSettings::changeable(&flags)).filter(|own| !own.is_empty());
        new.flags.extend(own.map(|own| (name.to_owned(), own)));
        if new.settings != held.settings {
            let changed = differing(&held.settings, &new.settings);
            if let Some(why) = versions.require(&CHANGES_SINCE, "changes of the network") {
                bail!("{changed}: {why}");
            }
            check_node_addresses(options, &new.settings)?;
            tracing::info!(changed, "this master's flags change the cluster's settings");
        }
        if new == held || put(store, &new, revision.unwrap_or(0)).await? {
            warn_about_stale_flags(&new.settings, &flags);
            return Ok(new.settings);
        }
    }
}

fn warn_about_stale_flags(settings: &ClusterSettings, flags: &Values) {
    let wanted = settings.with_flags(flags, &Values::new());
    if let Some(wanted) = wanted.ok().filter(|wanted| wanted != settings) {
        tracing::warn!(
            flags = differing(settings, &wanted),
            "these flags have no effect, because another master's have changed the settings since: give all masters the same"
        );
    }
}

/// The flags of the settings that differ.
fn differing(a: &ClusterSettings, b: &ClusterSettings) -> String {
    let (a, b) = (Values::from(a.clone()), Values::from(b.clone()));
    let all: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let differing = all.into_iter().filter(|flag| a.get(*flag) != b.get(*flag));
    let flags: Vec<String> = differing.map(|flag| format!("--{flag}")).collect();
    flags.join(", ")
}

/// Takes over every change, as long as the store goes on.
pub async fn follow(store: Store, server: PathBuf, current: watch::Sender<ClusterSettings>) {
    while let Err(error) = follow_once(&store, &server, &current).await {
        if matches!(error.downcast_ref(), Some(Error::Stopped)) {
            return;
        }
        let error = format!("{error:#}");
        tracing::warn!(error, "failed to watch the cluster's settings; retrying");
        tokio::time::sleep(RETRY).await;
    }
}

async fn follow_once(
    store: &Store,
    server: &Path,
    current: &watch::Sender<ClusterSettings>,
) -> Result<()> {
    let mut changes = store.watch(WatchRequest {
        range: KeyRange::single(KEY),
        ..WatchRequest::default()
    })?;
    loop {
        // Read after the watch has begun, so that none is missed.
        if let Some((_, Stored { settings, .. })) = stored(store).await? {
            current.send_if_modified(|held| std::mem::replace(held, settings.clone()) != settings);
            save(&settings, server)?;
        }
        ensure!(changes.next().await.is_ok(), "the watch ended");
    }
}

/// With the revision of their last change.
async fn stored(store: &Store) -> Result<Option<(i64, Stored)>> {
    let request = RangeRequest {
        range: KeyRange::single(KEY),
        ..RangeRequest::default()
    };
    let Some(kv) = store.range(request).await?.kvs.into_iter().next() else {
        return Ok(None);
    };
    let stored = serde_json::from_slice(&kv.value).context("the stored settings are damaged")?;
    Ok(Some((kv.mod_revision, stored)))
}

/// False if another master has written since `revision`.
async fn put(store: &Store, stored: &Stored, revision: i64) -> Result<bool> {
    let request = TxnRequest {
        compare: vec![Compare {
            range: KeyRange::single(KEY),
            op: CompareOp::Equal,
            target: CompareTarget::ModRevision(revision),
        }],
        success: vec![RequestOp::Put(PutRequest {
            key: KEY,
            value: serde_json::to_vec(stored)?.into(),
            ..PutRequest::default()
        })],
        ..TxnRequest::default()
    };
    Ok(store.with_reserve().txn(request).await?.succeeded)
}

/// Keeps them for the next start, and for masters that join.
pub fn save(settings: &ClusterSettings, server: &Path) -> Result<()> {
    if read(server)?.as_ref() == Some(settings) {
        return Ok(());
    }
    let text = serde_json::to_vec_pretty(settings)?;
    Ok(write_private(&server.join(FILE), &text)?)
}

/// The masters' virtual IP, as far as this machine's copy tells.
pub fn saved_api_vip(data_dir: &Path) -> Option<IpAddr> {
    read(&data_dir.join("server")).ok()??.api_vip
}

fn read(server: &Path) -> Result<Option<ClusterSettings>> {
    let path = server.join(FILE);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };
    let settings = serde_json::from_slice(&bytes);
    settings.with_context(|| format!("{} is damaged", path.display()))
}
