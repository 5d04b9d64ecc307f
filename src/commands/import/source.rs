//! Reads the three kinds of datastore that can be imported: a running etcd or kine, an etcd snapshot, and kine's SQLite file. Each is read
//! as the keys and values of a single revision.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use cluster_import::Kine;
use etcd_snapshot::{Latest, Snapshot};

use super::endpoint::Endpoint;
use crate::cli::import::ImportArgs;

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

pub struct Source {
    pub revision: i64,
    pub keys: usize,
    reader: Reader,
}

enum Reader {
    Snapshot(Latest),
    Kine(Kine),
    Endpoint(Endpoint),
}

impl Source {
    pub fn open(args: &ImportArgs) -> Result<Self> {
        let (revision, keys, reader) = match &args.file {
            Some(file) if etcd_snapshot::is_snapshot(file) => {
                let latest = Snapshot::open(file, args.skip_hash_check)?.latest()?;
                (latest.revision, latest.keys(), Reader::Snapshot(latest))
            }
            Some(file) => {
                require_sqlite(file)?;
                let kine = Kine::open(file)?;
                (kine.revision, kine.keys, Reader::Kine(kine))
            }
            None => {
                let endpoint = Endpoint::open(args.endpoints.as_deref().unwrap_or_default(), &args.tls)?;
                (endpoint.revision, endpoint.keys, Reader::Endpoint(endpoint))
            }
        };
        Ok(Self { revision, keys, reader })
    }

    pub fn read(&mut self, visit: &mut Visit<'_>) -> Result<()> {
        match &mut self.reader {
            Reader::Snapshot(latest) => latest.read(visit),
            Reader::Kine(kine) => kine.read(visit),
            Reader::Endpoint(endpoint) => endpoint.read(visit),
        }
    }

    /// Checks that a running kine still has what [`Self::read`] has found.
    pub fn ensure_unchanged(&self) -> Result<()> {
        match &self.reader {
            Reader::Endpoint(endpoint) => endpoint.ensure_unchanged(),
            Reader::Snapshot(_) | Reader::Kine(_) => Ok(()),
        }
    }
}

/// Checks that `file` is a SQLite database. If it is not, the error says what kind of file it is instead.
fn require_sqlite(file: &Path) -> Result<()> {
    const EXPECTED: &str =
        "give a file from `etcdctl snapshot save` or `k3s etcd-snapshot save`, or k3s' server/db/state.db";
    ensure!(!file.is_dir(), "it is a directory: {EXPECTED}");
    let mut start = Vec::new();
    File::open(file)?.take(7).read_to_end(&mut start)?;
    match &start[..] {
        b"SQLite " => Ok(()),
        b"XBCSNAP" => bail!("it is a snapshot of Xebec: use `xebec cluster restore`"),
        [b'P', b'K', ..] | [0x1f, 0x8b, ..] => bail!("it is compressed: unpack it first"),
        _ => bail!("it is neither a snapshot of etcd nor an SQLite file: {EXPECTED}"),
    }
}
