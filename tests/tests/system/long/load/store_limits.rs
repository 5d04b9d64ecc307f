//! Tests the store with more connections than its limit of open files allows. The excess connections wait, and the store keeps working.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::Client;
use tests::{Process, binary, eventually_async, free_port};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const SOFT: u64 = 256;
const HARD: u64 = 640;
/// The number of idle connections that the test opens. Connections may use half of the store's file descriptors, and this number is higher.
/// The excess connections wait in the listener's backlog, which is short.
const IDLE: u64 = 400;

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_leave_the_store_enough_file_descriptors() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let port = free_port()?;
    let url = format!("http://127.0.0.1:{port}");
    let mut command = Command::new("sh");
    command
        .arg("-c")
        .arg(format!("ulimit -S -n {SOFT}; ulimit -H -n {HARD}; exec \"$0\" \"$@\""))
        .arg(binary()?)
        .args(["store", "--data-dir"])
        .arg(folder.path().join("data"))
        .arg(format!("--listen-client-urls={url}"))
        .arg(format!("--advertise-client-urls={url}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()?));
    let mut process = Process::start(&mut command, &folder.path().join("log"))?;
    let mut client = eventually_async("it answers", WAIT_TIMEOUT, || async {
        let mut client = Client::connect([&url], None).await?;
        client.get("ready", None).await?;
        Ok(client)
    })
    .await?;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", process.pid()))?;
    let files = limits.lines().find(|line| line.starts_with("Max open files"));
    let soft = files.and_then(|line| line.split_whitespace().nth(3));
    ensure!(soft == Some(&HARD.to_string()), "{files:?}");

    let idle: Vec<TcpStream> =
        (0..IDLE).map(|_| TcpStream::connect(("127.0.0.1", port))).collect::<std::io::Result<_>>()?;
    // Several files of the log, and some of the state's.
    for number in 0..24 {
        client.put(format!("k{number}"), vec![b'v'; 1 << 20], None).await?;
    }
    ensure!(process.ended()?.is_none(), "{}", process.tail());
    let open = std::fs::read_dir(format!("/proc/{}/fd", process.pid()))?.count() as u64;
    ensure!(open < HARD * 3 / 4, "{open} open files");
    drop(idle);
    eventually_async("new connections are served again", WAIT_TIMEOUT, || async {
        let mut client = Client::connect([&url], None).await?;
        let found = client.get("k23", None).await?;
        ensure!(found.count() == 1);
        Ok(())
    })
    .await?;
    process.stop().context("a clean stop")
}
