//! Tests the limits of the store: that one etcd API request can use only a bounded amount of resources, and that no request leaves a log
//! entry that crashes the store at every start.

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, GetOptions, Txn, TxnOp};
use tests::{Program, StoreProcess};

use super::measure::Memory;

/// The number of stored values, which hold 42 MB in total. The test's transaction reads all of them 110 times.
const VALUES: usize = 42;
const READS: usize = 110;
/// The memory in megabytes that the store may use for the transaction's response.
const MEGABYTES: u64 = 256;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_whose_reads_would_return_gigabytes_fails_without_using_much_memory() -> Result<()> {
    let mut store = StoreProcess::start(Program::Xebec, &[])?;
    let endpoint = format!("127.0.0.1:{}", store.port());
    let mut client = Client::connect([&endpoint], None).await?;
    for n in 0..VALUES {
        client.put(format!("v{n:02}"), vec![b'x'; 1_000_000], None).await?;
    }
    let memory = Memory::watch(store.pid().context("it runs")?)?;
    let all = || TxnOp::get("v", Some(GetOptions::new().with_prefix()));
    let mut operations = vec![TxnOp::put("w", "1", None)];
    operations.extend((0..READS).map(|_| all()));
    let response = client.txn(Txn::new().and_then(operations)).await;
    ensure!(response.is_err(), "4.6 GB were answered");
    let added = memory.added()?;
    ensure!(added <= MEGABYTES, "it took {added} MB");
    client.put("x", "after", None).await?;
    store.kill_and_restart()?;
    let mut client = Client::connect([&endpoint], None).await?;
    let kept = client.get("x", None).await?;
    ensure!(kept.kvs().len() == 1);
    Ok(())
}
