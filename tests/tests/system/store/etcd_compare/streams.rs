//! Tests `--max-concurrent-streams`: a call that exceeds the limit waits until another stream ends. `xebec store` is compared with etcd
//! 3.4, because 3.5.1 has no such flag.

use anyhow::{Context, Result, ensure};
use tests::{Program, StoreProcess};
use tonic::transport::Channel;
use xebec_proto::etcdserverpb::kv_client::KvClient;

use super::cases::{get, watch_of};
use super::session::Session;
use super::watching::WatchStream;

/// The number of calls that the test makes on a second connection, to let time pass while a call on the first connection is blocked by
/// `--max-concurrent-streams`. If that call were not blocked, it would be answered within this time.
const CALLS_MEANWHILE: usize = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_call_beyond_max_concurrent_streams_waits_for_a_free_stream() -> Result<()> {
    for program in [Program::Xebec, Program::Etcd34] {
        let store = StoreProcess::start(program, &["--max-concurrent-streams=2"])?;
        check(store.port()).await.with_context(|| program.name())?;
    }
    Ok(())
}

async fn check(port: u16) -> Result<()> {
    let (one, other) = (Session::at(port).await?, Session::at(port).await?);
    let mut watches = Vec::new();
    for _ in 0..2 {
        let mut watch = WatchStream::open(&one, watch_of("a", "")).await?;
        watch.response().await?;
        watches.push(watch);
    }
    let mut kv: KvClient<Channel> = one.kv();
    let third = tokio::spawn(async move { kv.range(get("a")).await });
    for _ in 0..CALLS_MEANWHILE {
        other.kv().range(get("a")).await?;
    }
    ensure!(!third.is_finished(), "a third stream was let in");
    watches.pop();
    third.await??;
    Ok(())
}
