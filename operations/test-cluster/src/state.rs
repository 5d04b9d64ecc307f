//! The objects of a stopped test cluster, and their file format: one line of JSON with the [`Header`], and one line for each key.

mod detach;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use api_machinery::ObjectExt;
use api_server::{Entry, Revision};
use cluster_settings::{ClusterSettings, Values, joined};
use file_util::atomic_file::Draft;
use masters::Contents;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::temp_dir::TempDir;

/// The bytes with which a state file begins, in every format version.
const MAGIC: &[u8] = b"{\"xebecState\":";
const FORMAT: u32 = 1;
const LOCAL_DRIVER: &str = "local.xebec.io";
/// The store key prefixes of MutatingWebhookConfigurations and ValidatingWebhookConfigurations.
pub(crate) const WEBHOOKS: [&str; 2] =
    ["/registry/mutatingwebhookconfigurations/", "/registry/validatingwebhookconfigurations/"];

pub struct State {
    pub(crate) header: Header,
    pub(crate) objects: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Header {
    pub revision: Revision,
    pub settings: ClusterSettings,
    /// Whether the objects originally came from a snapshot of a real cluster, even if they have been saved again since.
    pub is_from_snapshot: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct FirstLine<H> {
    xebec_state: u32,
    /// The number of lines that follow this first line in the state file. It is used to detect a truncated file.
    keys: usize,
    cluster: H,
}

#[derive(Serialize, Deserialize)]
struct Line<T> {
    key: T,
    revision: Revision,
    value: T,
}

impl State {
    /// Creates the state of a cluster without objects.
    pub fn new(settings: ClusterSettings) -> Self {
        Self { header: Header { revision: 0, settings, is_from_snapshot: false }, objects: Vec::new() }
    }

    /// Reads the objects with which a test cluster starts, from a file that `--save` wrote or from a datastore snapshot of a real cluster.
    /// Also returns notes for the user about what was left out.
    pub fn load(file: &Path, token: Option<&str>, has_real_node: bool) -> Result<(Self, Vec<String>)> {
        let mut reader = BufReader::new(File::open(file)?);
        let mut notes = Vec::new();
        let mut state = if reader.fill_buf()?.starts_with(MAGIC) {
            Self::read(reader)?
        } else {
            let mut state =
                Self::of_snapshot(file, token).context("it is no file of --save, and cannot be read as a snapshot")?;
            notes.extend(
                token.is_none().then(|| "the snapshot's Secrets are left out; --token decrypts them".to_owned()),
            );
            notes.extend(detach::remove_extensions(&mut state.objects));
            state
        };
        ensure!(
            !(has_real_node && state.header.is_from_snapshot),
            "its pods are those of a real cluster, and would run on this machine with their credentials and host paths: leave out --node, \
             and its nodes are simulated"
        );
        detach::from_machines(&mut state.objects, has_real_node);
        Ok((state, notes))
    }

    pub fn settings_mut(&mut self) -> &mut ClusterSettings {
        &mut self.header.settings
    }

    /// Returns whether the saved cluster state contains the CSIDriver object that serves the StorageClass `local`.
    pub fn has_local_storage(&self) -> bool {
        let key = format!("/registry/csidrivers/{LOCAL_DRIVER}");
        self.objects.iter().any(|entry| entry.key == key)
    }

    fn of_snapshot(file: &Path, token: Option<&str>) -> Result<Self> {
        let scratch = TempDir::create("/tmp")?;
        let Contents { revision, objects, settings } = Contents::read(file, token, &scratch.path)?;
        let mut settings = settings.map_or_else(|| settings_of(&objects), Ok)?;
        settings.api_vip = None;
        Ok(Self { header: Header { revision, settings, is_from_snapshot: true }, objects })
    }

    pub(crate) fn read(reader: impl BufRead) -> Result<Self> {
        let mut lines = reader.lines();
        let first: FirstLine<Value> =
            serde_json::from_str(&lines.next().context("it is empty")??).context("line 1 is damaged")?;
        ensure!(
            first.xebec_state == FORMAT,
            "it has the format {}, which needs a newer version of Xebec",
            first.xebec_state
        );
        let header: Header = serde_json::from_value(first.cluster).context("line 1 is damaged")?;
        ensure!(i64::try_from(header.revision).is_ok(), "line 1 is damaged: its revision is too high");
        let mut objects = Vec::new();
        for (number, line) in (2..).zip(lines) {
            let Line::<String> { key, revision, value } =
                serde_json::from_str(&line?).with_context(|| format!("line {number} is damaged"))?;
            ensure!(
                (1..=header.revision).contains(&revision),
                "line {number} is damaged: the cluster never had its revision"
            );
            objects.push(Entry {
                key: key.into(),
                value: value.into(),
                create_revision: revision,
                mod_revision: revision,
                lease: 0,
            });
        }
        ensure!(objects.len() == first.keys, "it is damaged: it has {} keys instead of {}", objects.len(), first.keys);
        Ok(Self { header, objects })
    }

    /// Creates the temporary file that will replace the state file at `path`. Only its owner can read it, because it holds Secrets. An
    /// existing state file is kept until [`Self::write`] has succeeded.
    pub fn create_file(path: &Path) -> Result<Draft> {
        ensure!(path.is_file() || !path.exists(), "{} is not a regular file", path.display());
        Ok(Draft::create(path, 0o600)?)
    }

    pub fn write(&self, mut file: Draft) -> Result<()> {
        file.append(&line(&FirstLine { xebec_state: FORMAT, keys: self.objects.len(), cluster: &self.header })?)?;
        for entry in &self.objects {
            let (key, value) = (str::from_utf8(&entry.key)?, str::from_utf8(&entry.value)?);
            file.append(&line(&Line { key, revision: entry.mod_revision, value })?)?;
        }
        Ok(file.finish()?)
    }
}

fn line(value: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

/// Derives the cluster settings for a datastore snapshot that contains none. They are the defaults, except that the Service address range
/// is taken from the snapshot's ServiceCIDR object.
fn settings_of(objects: &[Entry]) -> Result<ClusterSettings> {
    let mut flags = Values::new();
    if let Some(entry) = objects.iter().find(|entry| entry.key == "/registry/servicecidrs/kubernetes") {
        let object: Value = serde_json::from_slice(&entry.value)?;
        flags.insert("service-cidr".into(), joined(object.list(&["spec", "cidrs"]).iter().filter_map(Value::as_str)));
    }
    Ok(ClusterSettings::new(&flags, false)?)
}
