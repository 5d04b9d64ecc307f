//! Tests of the inhibitor against a fake logind, over a real D-Bus connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use zbus::{Guid, Variant};

use super::*;

/// Serves a fake logind. For each inhibitor lock it sends the other end of the lock's socket to `locks`, which reaches end of file when the
/// lock is released.
async fn serve(
    bus: Connection,
    mut calls: MessageStream,
    is_preparing: Arc<AtomicBool>,
    locks: mpsc::UnboundedSender<UnixStream>,
) -> zbus::Result<()> {
    while let Some(Ok(call)) = calls.next().await {
        let header = call.header();
        match header.member().map(|name| name.as_str()) {
            Some("Get") => {
                let (_, name): (String, String) = call.body().deserialize()?;
                let value = match name.as_str() {
                    "InhibitDelayMaxUSec" => Variant::from(5_000_000_u64),
                    _ => Variant::from(is_preparing.load(Ordering::SeqCst)),
                };
                bus.reply(&header, &value).await?;
            }
            Some("Inhibit") => {
                let (ours, theirs) = UnixStream::pair()?;
                let theirs = OwnedFd::from(std::os::fd::OwnedFd::from(theirs.into_std()?));
                bus.reply(&header, &theirs).await?;
                let _ = locks.send(ours);
            }
            _ => bus.reply(&header, &()).await?,
        }
    }
    Ok(())
}

async fn connect() -> (Connection, Connection) {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair().expect("sockets");
    let server = Builder::unix_stream(ours).server(Guid::generate()).p2p();
    let client = Builder::unix_stream(theirs).p2p();
    tokio::try_join!(server.build(), client.build()).expect("a connection")
}

async fn released(mut lock: UnixStream) {
    assert_eq!(lock.read(&mut [0]).await.expect("the end"), 0);
}

#[tokio::test]
async fn inhibitor_lock_is_held_until_pods_have_stopped_and_retaken_if_shutdown_is_cancelled() {
    let (logind, bus) = connect().await;
    let is_preparing = Arc::new(AtomicBool::new(false));
    let (sender, mut locks) = mpsc::unbounded_channel();
    let calls = MessageStream::from(&logind);
    tokio::spawn(serve(logind.clone(), calls, is_preparing.clone(), sender));
    let (shutdown, delay) = (Shutdown::default(), Duration::from_secs(125));
    shutdown.pending.send_replace(Some(delay));
    let folder = tempfile::tempdir().expect("a folder");
    let drop_in = folder.path().join("logind.conf.d/xebec.conf");
    let mut inhibitor = Inhibitor {
        shutdown: shutdown.clone(),
        delay,
        drop_in: &drop_in,
        lock: None,
        backoff: Backoff::new(FIRST_RETRY, LAST_RETRY),
    };
    let signal = async |in_truth| {
        is_preparing.store(in_truth, Ordering::SeqCst);
        let sent = logind.emit_signal(None::<&str>, PATH, MANAGER, "PrepareForShutdown", &true);
        sent.await.expect("a signal");
    };
    let test = async {
        let first = locks.recv().await.expect("a lock");
        signal(false).await;
        let lock = locks.recv().await.expect("another lock");
        released(first).await;
        assert!(!shutdown.is_shutting_down(), "a signal alone stops no pod");
        let text = std::fs::read_to_string(&drop_in).expect("a drop-in");
        assert!(text.ends_with("[Login]\nInhibitDelayMaxSec=126\n"));

        signal(true).await;
        shutdown.becomes(true).await;
        let held = lock.try_read(&mut [0]).expect_err("it is held");
        assert_eq!(held.kind(), io::ErrorKind::WouldBlock);
        shutdown.pending.send_replace(None);
        released(lock).await;

        signal(false).await;
        shutdown.becomes(false).await;
        locks.recv().await.expect("a new lock");
    };
    tokio::select! {
        () = test => {}
        ended = inhibitor.follow(&bus) => panic!("{ended:?}"),
        () = sleep(Duration::from_secs(120)) => panic!("timed out"),
    }
}
