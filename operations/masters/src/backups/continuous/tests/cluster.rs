//! A test cluster of real store members on loopback, each running the continuous backup, with a clock that the test sets.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;

use jiff::Timestamp;
use raft_store::{
    Bootstrap, Config, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, StoppedMember, Store, TxnRequest,
};
use tokio_util::task::AbortOnDropHandle;

use crate::backups::continuous::{Archive, Backup, Error, Moment, Options, Target, windows};

pub const OBJECTS: &str = "/registry/objects/";
pub const HOUR: i64 = 3600;

/// A point in time, and the objects that the test cluster's store held at that time.
pub type State = (Timestamp, Vec<KeyValue>);

pub struct Cluster {
    pub tasks: Vec<AbortOnDropHandle<()>>,
    pub backups: Vec<Arc<Backup>>,
    pub archive: Archive,
    seconds: Arc<AtomicI64>,
    pub directory: tempfile::TempDir,
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect(what);
}

pub fn put(key: &str, value: &str, lease: i64) -> RequestOp {
    RequestOp::Put(PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..PutRequest::default()
    })
}

impl Cluster {
    pub async fn start(size: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = || format!("http://127.0.0.1:{}", testbed_core::free_port().unwrap());
        let members: Vec<_> = (0..size).map(|at| (at.to_string(), url())).collect();
        let stores = members.iter().map(|(name, url)| {
            Store::open(Config {
                name: name.clone(),
                peer_urls: vec![url.clone()],
                listen_peer_urls: vec![url.clone()],
                bootstrap: Bootstrap::Static { members: members.clone(), token: "test".into() },
                disk_reserve_bytes: 0,
                log_segment_bytes: 1 << 20,
                ..Config::new(directory.path().join(name))
            })
        });
        let stores = futures::future::try_join_all(stores).await.unwrap();
        let mut cluster = Self {
            tasks: Vec::new(),
            backups: Vec::new(),
            archive: Archive::Folder(directory.path().to_owned()),
            seconds: Arc::new(AtomicI64::new(1_800_000_000)),
            directory,
        };
        for store in stores {
            store.ready().await.unwrap();
            let options = Options { archive: cluster.archive.clone(), retention: Duration::from_secs(24 * 3600) };
            let (mut backup, seconds) =
                (Backup::new(options, store, &health::Health::default()), cluster.seconds.clone());
            backup.times.clock = Box::new(move || Timestamp::from_second(seconds.load(SeqCst)).unwrap());
            cluster.backups.push(Arc::new(backup));
        }
        cluster.set_owner("a-1").await;
        cluster.restart_backup();
        cluster.await_snapshots(1).await;
        cluster
    }

    pub fn restart_backup(&mut self) {
        self.tasks.clear();
        for backup in &self.backups {
            let task = tokio::spawn(backup.clone().run(self.directory.path().to_owned()));
            self.tasks.push(AbortOnDropHandle::new(task));
        }
    }

    pub fn store(&self) -> &Store {
        &self.backups[0].store
    }

    pub fn file(&self, path: &str) -> PathBuf {
        self.directory.path().join("continuous").join(path)
    }

    pub fn set_clock_forward(&self, seconds: i64) {
        self.seconds.fetch_add(seconds, SeqCst);
    }

    pub async fn set_owner(&self, uid: &str) {
        let namespace = serde_json::json!({"metadata": {"uid": uid}}).to_string();
        self.write(vec![put("/registry/namespaces/kube-system", &namespace, 0)]).await;
    }

    /// Advances the test clock by a second, so that the write has its own timestamp, and runs a transaction.
    pub async fn write(&self, success: Vec<RequestOp>) -> State {
        self.set_clock_forward(1);
        let request = TxnRequest { success, ..TxnRequest::default() };
        until("the write succeeds", async || self.store().txn(request.clone()).await.is_ok()).await;
        let all = RangeRequest { range: KeyRange::prefix(OBJECTS), ..RangeRequest::default() };
        let found = self.store().range_serializable(&all).unwrap();
        let running = &self.backups[..self.tasks.len()];
        until("all have applied it", async || running.iter().all(|one| one.times.knows(found.revision))).await;
        (self.backups[0].times.now(), found.kvs)
    }

    /// Writes an object to the store, and waits until the continuous backup has uploaded that change to its archive.
    pub async fn upload(&self, name: &str) -> State {
        let state = self.write(vec![put(&format!("{OBJECTS}{name}"), name, 0)]).await;
        until("it is uploaded", async || {
            let last = windows(&self.archive).await.unwrap().pop();
            last.is_some_and(|window| window.to == state.0)
        })
        .await;
        state
    }

    pub async fn await_snapshots(&self, count: usize) {
        until("a snapshot is written", async || self.archive.snapshots().await.unwrap().len() >= count).await;
    }

    pub async fn restore(&self, target: Target) -> Result<Vec<KeyValue>, Error> {
        let scratch = tempfile::tempdir().unwrap();
        let store = scratch.path().join("store");
        let moment = Moment::fetch(&self.archive, target, scratch.path()).await?;
        moment.restore(&crate::reset::only_member(&store)).unwrap();
        Ok(StoppedMember::open(&store).unwrap().range(KeyRange::prefix(OBJECTS)).unwrap())
    }

    pub async fn assert_restores(&self, (time, objects): &State) {
        assert_eq!(self.restore(Target::Time(*time)).await.unwrap(), *objects, "at {time}");
    }

    pub async fn stop(mut self) {
        self.tasks.clear();
        futures::future::join_all(self.backups.iter().map(|one| one.store.shutdown())).await;
    }
}
