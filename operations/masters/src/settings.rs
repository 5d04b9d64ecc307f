//! Stores the cluster's settings on the masters. A master that starts with flags that change the settings writes them to the store, and
//! every master watches the store. `cluster.json` is a local copy that is used before there is a quorum, and is the only copy until the
//! settings are first changed.

mod api;
mod error;
pub(crate) mod last_start;
mod occupied;
mod record;
mod vxlan_filter;

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use cluster_settings::{ClusterSettings, KUBERNETES_VERSION, NETWORK_BACKEND, NetworkBackend, Values};
use features::KubernetesVersion;
use file_util::atomic_file::write_private;
use health::Check;
use jiff::Timestamp;
use raft_store::{Error, KeyRange, StoppedMember, Store, WatchRequest};
use tokio::sync::watch;

use crate::Options;
use crate::{copy, json_key, kubernetes_version};
pub use api::{Api, Listing, PATH};
use error::Result;
pub use error::SettingsError;
pub(crate) use last_start::LastStart;
use occupied::Occupied;
use record::Start;
pub use record::{Change, Record, Setting};

/// The file in `DATA_DIR/server` that holds the local copy of the cluster's settings.
pub const FILE: &str = "cluster.json";
pub(crate) const KEY: Bytes = Bytes::from_static(b"/xebec/settings");
/// The delay before a failed store call is retried.
const RETRY: Duration = Duration::from_millis(500);

/// A receiver that always holds the cluster's current settings.
pub type Current = watch::Receiver<ClusterSettings>;

/// Returns the cluster settings that this master expects from its local settings file and its flags, before it has read the store. Rejects
/// invalid flags.
pub fn expected(options: &Options) -> Result<ClusterSettings> {
    let mut flags = options.settings.clone();
    let Some(saved) = read(&options.data_dir.join("server"))? else {
        let version = flags.entry(KUBERNETES_VERSION.into());
        version.or_insert_with(|| KubernetesVersion::NEWEST.into());
        flags.entry(NETWORK_BACKEND.into()).or_insert_with(|| "vxlan".to_owned());
        return match ClusterSettings::new(&flags, options.suggests_ipv6) {
            // The cluster's ranges are not known yet, and the defaults say nothing about them.
            Err(_) if options.join.is_some() || options.token.is_some() => {
                flags.retain(|flag, _| flag == KUBERNETES_VERSION || flag == NETWORK_BACKEND);
                Ok(ClusterSettings::new(&flags, options.suggests_ipv6)?)
            }
            settings => Ok(settings?),
        };
    };
    saved.with_flags(&flags, &Values::new())?;
    Ok(saved)
}

/// Rejects a new cluster whose address ranges contain its master's address, and a master whose IP family the Service `kubernetes` could not
/// route to.
pub fn check_address(options: &Options, settings: &ClusterSettings, own: IpAddr) -> Result<()> {
    if own.is_ipv4() && settings.prefers_ipv6() {
        let range = settings.service_cidrs[0].to_string();
        return Err(SettingsError::OtherFamily { own, range });
    }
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

/// Rejects a joining master whose flags contradict the cluster's settings, before it becomes a member of the store.
pub fn check_join(flags: &Values, server: &Path) -> Result<()> {
    if let Some(settings) = read(server)? {
        let wanted = settings.with_flags(flags, &Values::new())?;
        if wanted.service_cidrs != settings.service_cidrs {
            return Err(SettingsError::FamilyAtJoin);
        }
        if wanted.cluster_cidrs != settings.cluster_cidrs {
            return Err(SettingsError::WiderAtJoin);
        }
    }
    Ok(())
}

/// Applies the flags with which this master was started to the cluster's settings, and returns the resulting settings record. The flags are
/// applied to the settings in the store, or to `saved` if the store has none.
pub async fn decide(store: &Store, options: &Options, name: &str, mut saved: ClusterSettings) -> Result<Record> {
    let server = options.data_dir.join("server");
    let has_file = read(&server)?.is_some();
    if !has_file && is_of_an_older_master(store).await? {
        saved.kubernetes_version = KubernetesVersion::IMPLIED;
        if !options.settings.contains_key(NETWORK_BACKEND) {
            saved.backend = NetworkBackend::Auto;
        }
    } else if !has_file {
        saved.record_first_backend();
        saved.vxlan_filter = Some(true);
    }
    let start = Start {
        name,
        flags: &options.settings,
        disable_local_storage: options.disable_local_storage,
        last: &LastStart::read(&server),
    };
    let occupied = Occupied::read(store, &saved, start.flags).await?;
    let apply_flags = |record: &mut Record| {
        record.recall_first_backend();
        let before = record.settings.clone();
        record.start(&start, Timestamp::now())?;
        if record.settings != before {
            check_node_addresses(options, &record.settings)?;
            occupied.check(&before, &record.settings)?;
            // This master has read its own configuration again.
            let mut others = kubernetes_version::members(store);
            others.retain(|master| master != name);
            check_gates(&before, record, &others)?;
        }
        // A first start records nothing yet, so that its flags can be corrected if it fails.
        if has_file {
            record.rollout.runs(name, record.settings.features());
        }
        Ok(())
    };
    let record = match update(store, &saved, apply_flags).await {
        // The API must start, so that objects can be deleted.
        Err(SettingsError::Store(Error::NoSpace)) => {
            tracing::warn!(
                "the store is out of space: changed flags of cluster settings take effect at this master's next start"
            );
            return update(store, &saved, |_| Ok(())).await;
        }
        record => record?,
    };
    warn_about_stale_flags(&record.settings, start.flags);
    if record.original.as_ref().is_some_and(|original| !original.is_detached) {
        copy::detach(store).await?;
        update(store, &saved, |record| {
            if let Some(original) = &mut record.original {
                original.is_detached = true;
            }
            Ok(())
        })
        .await?;
    }
    copy::mark(&server, &record)?;
    let ran = LastStart::Ran {
        flags: ClusterSettings::changeable(start.flags),
        disable_local_storage: start.disable_local_storage,
    };
    if let Err(error) = ran.write(&server) {
        tracing::warn!(%error, "failed to record this start: the next one may not notice a changed flag of a cluster setting");
    }
    Ok(record)
}

/// Returns whether the store belongs to an existing cluster rather than to a new one. It is called on a master that has no settings file.
///
/// The cluster exists if the store holds the cluster's keys. The first start of a new cluster saves the settings file before it stores the
/// keys, so a new cluster never has the keys without the file.
async fn is_of_an_older_master(store: &Store) -> Result<bool> {
    Ok(crate::keys::is_stored(store).await?)
}

/// Rejects a change of feature gates between `before` and `record` if one of `masters` could not start with the new gates.
fn check_gates(before: &ClusterSettings, record: &Record, masters: &[String]) -> Result<()> {
    let after = &record.settings;
    if before.features() == after.features() {
        return Ok(());
    }
    match record.rollout.obstacles(masters, after.features()).pop() {
        Some(obstacle) => Err(SettingsError::GateInUse(obstacle)),
        None => Ok(()),
    }
}

/// Applies `change` to the settings record in the store. If there is no record yet, it starts from the `saved` settings.
pub(crate) async fn update(
    store: &Store,
    saved: &ClusterSettings,
    change: impl Fn(&mut Record) -> Result<()>,
) -> Result<Record> {
    loop {
        let held = json_key::get(store, KEY).await?;
        let (revision, held) = held.unwrap_or_else(|| (0, Record::new(saved.clone())));
        let mut new = held.clone();
        change(&mut new)?;
        if new == held || json_key::put(store, KEY, revision, &new).await? {
            if new.settings != held.settings {
                tracing::info!(changed = differing(&held.settings, &new.settings), "changed the cluster's settings");
            }
            return Ok(new);
        }
    }
}

/// Returns the settings for a restore that does not take them from the replaced store. `stored` are those of the snapshot, and `staged` is
/// the restore's directory. `is_own` says that the master in `server` belongs to the cluster that it restores.
pub(crate) fn restored(server: &Path, staged: &Path, stored: Option<Record>, is_own: bool) -> Result<Option<Record>> {
    let has_run = is_own && matches!(LastStart::read(server), LastStart::Ran { .. });
    // A damaged file must not block a restore.
    let saved = [staged, server].into_iter().find_map(|folder| read(folder).ok()?);
    let mut record = match (stored, saved.clone()) {
        (Some(record), _) => record,
        // Only a cluster of that version lacks the record.
        (None, Some(saved)) => Record::new(ClusterSettings { kubernetes_version: KubernetesVersion::IMPLIED, ..saved }),
        (None, None) => return Ok(None),
    };
    record.rollout.forget_masters();
    match saved {
        Some(saved) if has_run => record.keep(saved, Timestamp::now()),
        _ => LastStart::Restored.write(staged)?,
    }
    Ok(Some(record))
}

impl Record {
    /// Reads the settings in a stopped store. Fails if this Xebec cannot read them, as when it lacks their Kubernetes version.
    pub(crate) fn of(store: &StoppedMember) -> anyhow::Result<Option<Self>> {
        Ok(store.get(&KEY)?.map(|json| json_key::decode(&KEY, &json)).transpose()?)
    }
}

/// Fails the check `restored-copy` on a copy, which no operator should take for the cluster itself.
fn report_copy(record: &Record, check: &Check) {
    let Some(original) = &record.original else {
        return check.pass();
    };
    let flags = original.addresses.iter().map(|(flag, value)| format!("--{flag} {value}, "));
    check.fail_with_fix(
        format_args!(
            "this cluster is a copy, and leaves {}nodes and backups to the original",
            String::from_iter(flags)
        ),
        "none in a test of a backup; if the original is lost, run `xebec cluster promote`",
    )
}

fn warn_about_stale_flags(settings: &ClusterSettings, flags: &Values) {
    let version = settings.kubernetes_version;
    if (flags.get(KUBERNETES_VERSION)).is_some_and(|given| *given != version.to_string()) {
        tracing::warn!(
            "--{KUBERNETES_VERSION} has no effect, because the cluster has {version}: `xebec cluster kubernetes-version` changes it"
        );
    }
    if let Err(error) = settings.check_not_narrower(flags) {
        tracing::warn!("{error}, so the flag has no effect: update or remove it");
    }
    let wanted = settings.with_flags(flags, &Values::new());
    if let Some(wanted) = wanted.ok().filter(|wanted| wanted != settings) {
        tracing::warn!(
            flags = differing(settings, &wanted),
            "these flags have no effect, because the cluster has other settings: `xebec cluster settings` shows and changes them"
        );
    }
}

/// Returns the flags of the settings that differ between `a` and `b`, separated by commas.
fn differing(a: &ClusterSettings, b: &ClusterSettings) -> String {
    let (a, b) = (Values::from(a.clone()), Values::from(b.clone()));
    let all: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
    let differing = all.into_iter().filter(|flag| a.get(*flag) != b.get(*flag));
    let flags: Vec<String> = differing.map(|flag| format!("--{flag}")).collect();
    flags.join(", ")
}

/// Watches the settings in the store and applies every change, for as long as the store runs.
pub async fn follow(store: Store, server: PathBuf, current: watch::Sender<ClusterSettings>, copy_check: Check) {
    while let Err(error) = follow_once(&store, &server, &current, &copy_check).await {
        if matches!(error, SettingsError::Store(Error::Stopped)) {
            return;
        }
        let error = health::describe(&error);
        tracing::warn!(error, "failed to watch the cluster's settings; retrying");
        tokio::time::sleep(RETRY).await;
    }
}

async fn follow_once(
    store: &Store,
    server: &Path,
    current: &watch::Sender<ClusterSettings>,
    copy_check: &Check,
) -> Result<()> {
    let mut changes = store.watch(WatchRequest { range: KeyRange::single(KEY), ..WatchRequest::default() })?;
    loop {
        // Read after the watch has begun, so that none is missed.
        if let Some((_, record)) = json_key::get::<Record>(store, KEY).await? {
            report_copy(&record, copy_check);
            let settings = record.settings.clone();
            current.send_if_modified(|held| std::mem::replace(held, settings.clone()) != settings);
            save(&settings, server)?;
            copy::mark(server, &record)?;
        }
        changes.next().await.map_err(|_| SettingsError::WatchEnded)?;
    }
}

/// Saves the settings in the local file, for the next start and for masters that join.
pub fn save(settings: &ClusterSettings, server: &Path) -> Result<()> {
    if read(server)?.as_ref() == Some(settings) {
        return Ok(());
    }
    let text = serde_json::to_vec_pretty(settings).expect("settings are JSON");
    Ok(write_private(&server.join(FILE), &text)?)
}

/// Returns this master's copy of the cluster's settings, if it has one that can be read.
pub fn saved(data_dir: &Path) -> Option<ClusterSettings> {
    read(&data_dir.join("server")).ok()?
}

/// Returns the masters' virtual IP according to this machine's copy of the settings.
pub fn saved_api_vip(data_dir: &Path) -> Option<IpAddr> {
    saved(data_dir)?.api_vip
}

fn read(server: &Path) -> Result<Option<ClusterSettings>> {
    let path = server.join(FILE);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(SettingsError::Read { path, source }),
    };
    let settings = serde_json::from_slice(&bytes);
    settings.map_err(|source| SettingsError::DamagedFile { path, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_of_a_kubernetes_version_that_this_xebec_lacks_is_rejected_by_name() {
        let mut settings = ClusterSettings::new(&Values::new(), false).unwrap();
        settings.kubernetes_version = KubernetesVersion::NEWEST;
        let json = serde_json::to_string(&Record::new(settings)).unwrap();
        let decode = |json: &str| json_key::decode::<Record>(&KEY, json.as_bytes());
        assert_eq!(decode(&json).unwrap().settings.kubernetes_version, KubernetesVersion::NEWEST);

        let later = json.replace(&KubernetesVersion::NEWEST.to_string(), "1.99");
        let error = health::describe(&decode(&later).unwrap_err());
        assert!(error.contains("1.99"), "{error}");
    }
}
