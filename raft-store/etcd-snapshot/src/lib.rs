//! etcd-snapshot: reads the files that `etcdctl snapshot save` writes, which are a bbolt database and its SHA-256. It never writes, and
//! does not depend on the store.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/storage/schema`.

mod bbolt;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use bytes::Bytes;
use prost::Message;
use xebec_proto::mvccpb::KeyValue;

use bbolt::Database;

/// The major and minor number of the newest etcd version whose snapshot format this crate can read.
const NEWEST: (u32, u32) = (3, 7);
/// The sector size in bytes. The size of a bbolt database is a multiple of it, so a snapshot file's length shows whether a checksum is
/// appended to the database.
const SECTOR: u64 = 512;
/// The length of a key in the history: revision, `_`, sub-revision. The key of a deletion has an additional `t` at the end.
const REVISION_KEY: usize = 17;

/// Why a file cannot be read as a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is not a snapshot of etcd's v3 data: save one with `etcdctl snapshot save`")]
    Foreign,
    #[error("it is cut off after {size} of at least {needed} bytes: copy or save it again")]
    Truncated { size: u64, needed: u64 },
    #[error("it is damaged in {0}: copy or save it again")]
    Damaged(&'static str),
    #[error("its SHA-256 does not match: copy or save it again")]
    Checksum,
    #[error(
        "it does not end with a checksum: save it again, or pass --skip-hash-check if it is member/snap/db of an etcd that \
         was stopped cleanly"
    )]
    NoChecksum,
    #[error("it is of {0}, which is newer than this program reads: use a newer Xebec")]
    Newer(String),
}

/// One put or deletion in the history of an etcd snapshot. For a deletion, only the key and `mod_revision` are set.
pub struct Change {
    pub is_deletion: bool,
    pub kv: KeyValue,
}

#[derive(Clone, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The lease's granted TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// The authentication data in an etcd snapshot: users with the hashes of their passwords, and roles.
pub struct Auth {
    pub is_enabled: bool,
    /// The auth revision, as eight big-endian bytes.
    pub revision: Bytes,
    /// The name of each user, with the user's encoded `authpb` message.
    pub users: Vec<(Bytes, Bytes)>,
    pub roles: Vec<(Bytes, Bytes)>,
}

/// The status of a snapshot, as `etcdctl snapshot status` of etcd 3.5 shows it.
#[derive(Default)]
pub struct Status {
    pub hash: u32,
    pub revision: i64,
    pub rows: u64,
    pub size: u64,
}

/// Whether the file begins as etcd's snapshots do.
pub fn is_snapshot(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| bbolt::has_magic(&file))
}

/// An etcd snapshot file that is open for reading.
pub struct Snapshot {
    database: Database,
    buckets: BTreeMap<Bytes, Bytes>,
}

impl Snapshot {
    pub fn open(path: &Path, skip_hash_check: bool) -> Result<Self, Error> {
        let file = File::open(path)?;
        let database = Database::open(file.try_clone()?)?;
        if !skip_hash_check {
            check_hash(&file)?;
        }
        let buckets = database.buckets()?.collect::<Result<_, _>>()?;
        let snapshot = Self { database, buckets };
        let has = |name: &str| snapshot.buckets.contains_key(name.as_bytes());
        if !has("key") || !has("meta") {
            return Err(Error::Foreign);
        }
        let version = snapshot.get("meta", "storageVersion")?;
        let version = String::from_utf8_lossy(&version);
        let mut numbers = version.split('.').map(|n| n.parse().unwrap_or(0));
        if numbers.next().zip(numbers.next()) > Some(NEWEST) {
            Err(Error::Newer(format!("etcd {version}")))
        } else {
            Ok(snapshot)
        }
    }

    /// Returns the keys and values of a bucket. A bucket that does not exist has none.
    fn rows(&self, bucket: &'static str) -> Result<impl Iterator<Item = Result<(Bytes, Bytes), Error>>, Error> {
        let header = self.buckets.get(bucket.as_bytes());
        let rows = header.map(|header| self.database.rows(header));
        Ok(rows.transpose()?.into_iter().flatten())
    }

    /// Returns the value of `key` in a bbolt bucket of an etcd snapshot, or an empty value if the key is absent. It reads the whole bucket,
    /// so it is meant for small buckets.
    fn get(&self, bucket: &'static str, key: &str) -> Result<Bytes, Error> {
        let mut all: BTreeMap<_, _> = self.rows(bucket)?.collect::<Result<_, _>>()?;
        Ok(all.remove(key.as_bytes()).unwrap_or_default())
    }

    /// Returns an iterator over the changes in the snapshot's history, oldest first.
    pub fn changes(&self) -> Result<impl Iterator<Item = Result<Change, Error>>, Error> {
        Ok(self.rows("key")?.map(|row| {
            let (key, value) = row?;
            let kv = KeyValue::decode(value).ok().filter(|_| key.len() >= REVISION_KEY);
            let mut kv = kv.ok_or(Error::Damaged("a key"))?;
            kv.mod_revision = big_endian(&key);
            let is_deletion = key.len() > REVISION_KEY;
            Ok(Change { is_deletion, kv })
        }))
    }

    /// Finds the latest version of each key in the snapshot, skipping deleted keys. Its memory use grows with the size of the keys, and not
    /// with the size of the values.
    pub fn latest(self) -> Result<Latest, Error> {
        let (mut revision, mut last) = (self.compacted()?, HashMap::new());
        for (index, change) in self.changes()?.enumerate() {
            let Change { is_deletion, kv } = change?;
            revision = revision.max(kv.mod_revision);
            if is_deletion {
                last.remove(&kv.key[..])
            } else {
                last.insert(kv.key.to_vec(), index)
            };
        }
        Ok(Latest { snapshot: self, revision, positions: last.into_values().collect() })
    }

    /// The revision of the last compaction, finished or not; 0 if there was none.
    pub fn compacted(&self) -> Result<i64, Error> {
        let revision = |key| self.get("meta", key).map(|value| big_endian(&value));
        Ok(revision("finishedCompactRev")?.max(revision("scheduledCompactRev")?).max(0))
    }

    pub fn leases(&self) -> Result<Vec<Lease>, Error> {
        let decode = |value: Bytes| Lease::decode(value).map_err(|_| Error::Damaged("a lease"));
        self.rows("lease")?.map(|row| decode(row?.1)).collect()
    }

    pub fn auth(&self) -> Result<Auth, Error> {
        Ok(Auth {
            is_enabled: self.get("auth", "authEnabled")?[..] == [1],
            revision: self.get("auth", "authRevision")?,
            users: self.rows("authUsers")?.collect::<Result<_, _>>()?,
            roles: self.rows("authRoles")?.collect::<Result<_, _>>()?,
        })
    }

    /// Computes the snapshot's status, which reads every row.
    pub fn status(&self) -> Result<Status, Error> {
        let mut status = Status { size: self.database.size(), ..Status::default() };
        for (name, header) in &self.buckets {
            status.hash = crc32c::crc32c_append(status.hash, name);
            for row in self.database.rows(header)? {
                let (key, value) = row?;
                status.hash = crc32c::crc32c_append(status.hash, &key);
                status.hash = crc32c::crc32c_append(status.hash, &value);
                status.rows += 1;
                if name == "key" {
                    status.revision = big_endian(&key);
                }
            }
        }
        Ok(status)
    }
}

/// A view of a snapshot that has only the latest version of each existing key, without the history.
pub struct Latest {
    snapshot: Snapshot,
    pub revision: i64,
    /// For each key of an etcd snapshot, the position of its latest version among all changes in the snapshot's history.
    positions: HashSet<usize>,
}

impl Latest {
    pub fn keys(&self) -> usize {
        self.positions.len()
    }

    /// Calls `visit` with each key that exists in an etcd snapshot, and with the key's latest value.
    pub fn read<E: From<Error>>(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        for (index, change) in self.snapshot.changes()?.enumerate() {
            let kv = change?.kv;
            if self.positions.contains(&index) {
                visit(&kv.key, &kv.value)?;
            }
        }
        Ok(())
    }
}

fn big_endian(bytes: &[u8]) -> i64 {
    bytes.first_chunk().map_or(0, |n| i64::from_be_bytes(*n))
}

fn check_hash(mut file: &File) -> Result<(), Error> {
    let size = file.metadata()?.len();
    if size % SECTOR != SHA256_OUTPUT_LEN as u64 {
        return Err(Error::NoChecksum);
    }
    let (mut sum, mut block) = (Context::new(&SHA256), vec![0; 1 << 20]);
    let mut database = file.take(size - size % SECTOR);
    while let read @ 1.. = database.read(&mut block)? {
        sum.update(&block[..read]);
    }
    let mut stated = [0; SHA256_OUTPUT_LEN];
    file.read_exact(&mut stated)?;
    if sum.finish().as_ref() == stated { Ok(()) } else { Err(Error::Checksum) }
}
