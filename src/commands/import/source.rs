//! Reads the three kinds of datastore that can be imported: a running etcd, an etcd snapshot, and a kine database. Each is read as the keys
//! and values of a single revision.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use cluster_import::Kine;
use etcd_snapshot::{Latest, Snapshot};
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::{RangeRequest, RangeResponse};

use crate::cli::import::ImportArgs;
use crate::commands::{etcd_client, runtime};

/// The number of keys that one range request reads from etcd. A larger page could be too big, because a value has up to 1.5 MB. A smaller
/// page would be slow, because etcd counts all remaining keys for each page.
const PAGE_KEYS: i64 = 250;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The smallest etcd key, a single zero byte. As a `range_end` it means that the range has no upper bound.
const ZERO: Bytes = Bytes::from_static(&[0]);

type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

pub struct Source {
    pub revision: i64,
    pub keys: usize,
    reader: Reader,
}

enum Reader {
    Snapshot(Latest),
    Kine(Kine),
    Etcd(Channel, Runtime),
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
                let (runtime, url) = (runtime()?, args.endpoints.as_deref().unwrap_or_default());
                let channel = runtime.block_on(etcd_client::connect(url, &args.tls))?;
                let first = runtime.block_on(page(&channel, ZERO, 0))?;
                let revision = first.header.unwrap_or_default().revision;
                (revision, first.count as usize, Reader::Etcd(channel, runtime))
            }
        };
        Ok(Self { revision, keys, reader })
    }

    pub fn read(&self, visit: &mut Visit<'_>) -> Result<()> {
        match &self.reader {
            Reader::Snapshot(latest) => latest.read(visit),
            Reader::Kine(kine) => kine.read(visit),
            Reader::Etcd(channel, runtime) => {
                let mut next = Some(ZERO);
                while let Some(from) = next {
                    let page = runtime.block_on(page(channel, from, self.revision))?;
                    page.kvs.iter().try_for_each(|kv| visit(&kv.key, &kv.value))?;
                    let last = page.kvs.last().filter(|_| page.more);
                    next = last.map(|last| [&last.key[..], &[0]].concat().into());
                }
                Ok(())
            }
        }
    }
}

async fn page(channel: &Channel, key: Bytes, revision: i64) -> Result<RangeResponse> {
    let mut client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let request = RangeRequest { key, range_end: ZERO, limit: PAGE_KEYS, revision, ..RangeRequest::default() };
    let response = tokio::time::timeout(TIMEOUT, client.range(request)).await;
    let advice = "etcd did not return its keys; check the URL's scheme, --cert and --key, or import a snapshot";
    Ok(response.context(advice)?.context(advice)?.into_inner())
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
