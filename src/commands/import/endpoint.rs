//! Reads a running etcd, or a kine that serves k3s' PostgreSQL or MySQL database, through etcd's API.
//!
//! kine implements only the requests that Kubernetes makes, and its versions differ in how they read a range. The requests here mean the
//! same to all of them since 0.11.9.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use xebec_proto::mvccpb::KeyValue;

use crate::cli::snapshot::ClientTlsArgs;
use crate::commands::{etcd_client, runtime};

/// The number of keys that one range request reads. A larger page could be too big, because a value has up to 1.5 MB. A smaller page would
/// be slow, because the server counts all remaining keys for each page.
const PAGE_KEYS: i64 = 250;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The time for which kine's keys must stay unchanged. A running k3s renews its Leases every 10 s.
const QUIET_PERIOD: Duration = Duration::from_secs(15);

/// A first key and a `range_end`.
type Range = [&'static [u8]; 2];
/// All keys of etcd. A single zero byte is the smallest key, and as a `range_end` it means that there is no upper bound.
const ALL_KEYS: Range = [&[0], &[0]];
/// The keys that begin with a slash. kine has no range without an upper bound, and no other key but its compaction's mark.
const KINE_KEYS: Range = [b"/", b"0"];

/// The keys of a server at the revision that it had when it was opened.
pub struct Endpoint {
    pub revision: i64,
    pub keys: usize,
    range: Range,
    opened: Instant,
    /// The number of keys without a lease that [`Self::read`] has found.
    lasting: usize,
    channel: Channel,
    runtime: Runtime,
}

impl Endpoint {
    pub fn open(url: &str, tls: &ClientTlsArgs) -> Result<Self> {
        let runtime = runtime()?;
        let channel = runtime.block_on(etcd_client::connect(url, tls))?;
        let opened = Instant::now();
        let mut endpoint = Self { revision: 0, keys: 0, range: KINE_KEYS, opened, lasting: 0, channel, runtime };
        let header = endpoint.header()?;
        // Only kine has no cluster ID.
        if header.cluster_id != 0 {
            endpoint.range = ALL_KEYS;
        }
        endpoint.revision = header.revision;
        endpoint.keys = endpoint.count(header.revision)?;
        Ok(endpoint)
    }

    pub fn read(&mut self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        self.lasting = self.list(self.revision, self.keys, |entry| visit(&entry.key, &entry.value))?;
        Ok(())
    }

    /// Checks that nobody writes to kine's database, where a k3s that still runs would go unnoticed. kine itself deletes the keys whose
    /// lease has ended, such as Events. It does nothing for etcd.
    pub fn ensure_unchanged(&self) -> Result<()> {
        const FIX: &str = "stop every k3s server, and try again";
        if self.range != KINE_KEYS {
            return Ok(());
        }
        eprintln!("Checking that nothing writes to the database, which takes at least {QUIET_PERIOD:?}.");
        #[expect(clippy::disallowed_methods, reason = "only the passing of time shows that nobody writes")]
        std::thread::sleep(QUIET_PERIOD.saturating_sub(self.opened.elapsed()));
        let now = self.header()?.revision;
        let lasting = self.list(now, self.count(now)?, |entry| {
            ensure!(entry.mod_revision <= self.revision, "{} was written meanwhile: {FIX}", entry.key.escape_ascii());
            Ok(())
        })?;
        ensure!(lasting == self.lasting, "objects were deleted meanwhile: {FIX}");
        Ok(())
    }

    /// Visits the keys at `revision`, and fails unless there are `count` of them. Returns how many of them have no lease.
    fn list(&self, revision: i64, count: usize, mut visit: impl FnMut(&KeyValue) -> Result<()>) -> Result<usize> {
        let (mut listed, mut lasting, mut last) = (0, 0, None::<Bytes>);
        loop {
            // PostgreSQL and MySQL do not agree with etcd on which key follows the last one, so a page begins at that key itself. Older
            // versions of kine leave it out.
            let mut request = RangeRequest { limit: PAGE_KEYS, ..self.request(revision) };
            request.key = last.clone().unwrap_or(request.key);
            let page = self.send(request)?;
            let is_repeated = page.kvs.first().is_some_and(|first| Some(&first.key) == last.as_ref());
            let entries = &page.kvs[usize::from(is_repeated)..];
            entries.iter().try_for_each(&mut visit)?;
            listed += entries.len();
            lasting += entries.iter().filter(|entry| entry.lease == 0).count();
            match entries.last() {
                Some(entry) if page.more && listed < count => last = Some(entry.key.clone()),
                _ if listed == count && !page.more => return Ok(lasting),
                _ => bail!(
                    "it counts {count} keys, but its list does not end there ({listed} were read): if it is kine, use the version of \
                     your k3s, and at least 0.11.9"
                ),
            }
        }
    }

    /// Returns a header with the server's current revision.
    fn header(&self) -> Result<ResponseHeader> {
        Ok(self.send(RangeRequest { limit: 1, ..self.request(0) })?.header.unwrap_or_default())
    }

    fn count(&self, revision: i64) -> Result<usize> {
        Ok(self.send(RangeRequest { count_only: true, ..self.request(revision) })?.count as usize)
    }

    fn request(&self, revision: i64) -> RangeRequest {
        let [key, range_end] = self.range.map(Bytes::from_static);
        RangeRequest { key, range_end, revision, ..RangeRequest::default() }
    }

    fn send(&self, request: RangeRequest) -> Result<RangeResponse> {
        let mut client = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let response = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, client.range(request)).await });
        let advice =
            "it did not return its keys; check the URL's scheme, --cert and --key, or import a snapshot of etcd";
        Ok(response.context(advice)?.context(advice)?.into_inner())
    }
}
