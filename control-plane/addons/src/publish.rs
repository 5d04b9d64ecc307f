//! Runs on every master, and writes the changes of that master's manifests folder to the cluster.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use api_client::Client;
use api_machinery::{ObjectExt, Status};
use serde_json::Value;
use tokio::task::spawn_blocking;

use crate::Config;
use crate::addon::{Addon, Observer};
use crate::folder::{File, Folder, is_named};
use crate::gateway_api::GATEWAY_CRDS;
use crate::manifest::Manifest;
use crate::objects::CRD;
use crate::removals::Removals;
use crate::secrets::{self, Addons, Stored};

const SCAN_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("cannot store {file}: {status}")]
struct SaveError {
    file: String,
    status: Status,
}

pub async fn run(config: &Config, client: &Client, stored: Stored) {
    let check = config.health.check("addon-folder", "fix the cause; the add-ons stay as they are meanwhile");
    let texts = config.bundled.clone();
    let path = config.folder.clone();
    let parsing = spawn_blocking(move || {
        crate::traefik::write_template(&path, &texts);
        parse_bundled(texts)
    });
    let Ok(bundled) = parsing.await else {
        return;
    };
    let (mut last, mut removals) = (None, Removals::default());
    loop {
        match scan(config, last.clone()).await {
            Ok(folder) => {
                if last.is_none() {
                    warn_of_unknown_names(config, &folder);
                }
                removals.observe(&folder.files);
                let mut files: BTreeMap<_, _> =
                    folder.files.iter().map(|(name, entry)| (name.as_str(), &entry.file)).collect();
                files.extend(bundled.iter().map(|(name, file)| (*name, file)));
                let addons = stored.borrow().clone();
                if let Some(addons) = addons {
                    check.record(&publish(config, client, &folder.id, &files, &mut removals, addons).await);
                }
                last = Some(folder);
            }
            Err(error) => {
                removals = Removals::default();
                check.fail(format!("cannot read {}: {error}", config.folder.display()));
            }
        }
        health::tick(SCAN_INTERVAL).await;
    }
}

fn warn_of_unknown_names(config: &Config, folder: &Folder) {
    for item in config.disabled.iter().filter(|item| !folder.files.keys().any(|file| is_named(file, item))) {
        tracing::warn!("--disable {item} has no effect: no component and no manifest of this master has that name");
    }
}

/// Parses the bundled manifests. From the Gateway API's release it keeps only the CRDs, because the admission policy in that release would
/// forbid the administrator to install other Gateway API CRDs.
fn parse_bundled(texts: Vec<(&'static str, String)>) -> Vec<(&'static str, File)> {
    let parse = |(name, text): (&'static str, String)| {
        let is_wanted = |object: &Value| name != GATEWAY_CRDS || object.kind() == CRD;
        (name, Manifest::parse_some(&text, is_wanted).into())
    };
    texts.into_iter().map(parse).collect()
}

async fn scan(config: &Config, last: Option<Folder>) -> io::Result<Folder> {
    let (path, disabled) = (config.folder.clone(), config.disabled.clone());
    spawn_blocking(move || last.map_or_else(|| Folder::open(&path), Ok)?.scan(&disabled)).await?
}

async fn publish(
    config: &Config,
    client: &Client,
    folder: &str,
    files: &BTreeMap<&str, &File>,
    removals: &mut Removals,
    mut addons: Addons,
) -> Result<(), SaveError> {
    for file in files.keys() {
        addons.entry(secrets::name(file)).or_default().file = (*file).to_owned();
    }
    if addons.is_empty() {
        return Ok(());
    }
    let Some(masters) = (config.masters)().await else {
        return Ok(());
    };
    let observer = Observer { master: &config.name, folder, cluster_id: config.cluster_id, masters: &masters };
    // A file that is gone may have been renamed, so deletions wait until all others are stored.
    let mut addons: Vec<Addon> = addons.into_values().collect();
    addons.sort_by_key(|addon| !files.contains_key(addon.file.as_str()));
    let mut is_complete = removals.is_settled();
    let mut outcome = Ok(());
    for before in addons {
        let (mut addon, file) = (before.clone(), files.get(before.file.as_str()).copied());
        if file.is_none() && !is_complete {
            continue;
        }
        addon.observe(&observer, file);
        if let Some(removed) = removals.confirmed.get(&addon.file) {
            addon.confirm_removal(removed, config.cluster_id);
        }
        if addon != before
            && let Err(status) = secrets::save(client, &mut addon).await
        {
            is_complete = false;
            if !status.is_conflict() {
                outcome = Err(SaveError { file: addon.file, status });
            }
        } else {
            removals.confirmed.remove(&addon.file);
        }
    }
    outcome
}
