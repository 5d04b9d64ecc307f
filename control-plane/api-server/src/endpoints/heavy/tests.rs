//! Tests of the thread pool for CPU-heavy work: it does not delay light requests, and it cancels work whose caller is gone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{FutureExt, StreamExt};
use tokio::sync::oneshot;

use super::*;

fn heavy() -> Arc<HeavyWork> {
    Arc::new(HeavyWork::start().expect("threads"))
}

fn occupy(time: Duration) {
    let begin = Instant::now();
    while begin.elapsed() < time {
        std::hint::spin_loop();
    }
}

#[tokio::test]
async fn cpu_heavy_work_runs_on_its_own_threads_and_does_not_block_the_main_runtime() {
    let heavy = heavy();
    let works: Vec<_> = (0..available_parallelism().map_or(1, usize::from) * 2)
        .map(|_| {
            let heavy = heavy.clone();
            tokio::spawn(async move {
                let work = async {
                    occupy(Duration::from_millis(300));
                    Ok(std::thread::current().name().map(str::to_owned))
                };
                heavy.run(work).await
            })
        })
        .collect();
    // This runtime has one thread: it would not come here before they are done.
    tokio::task::yield_now().await;
    assert!(works.iter().all(|work| !work.is_finished()));
    for work in works {
        let thread = work.await.expect("no panic").expect("an outcome");
        assert_eq!(thread.as_deref(), Some("heavy-work"));
    }
}

#[tokio::test]
async fn heavy_work_is_cancelled_when_its_caller_is_dropped() {
    let heavy = heavy();
    let (begun, begins) = oneshot::channel();
    let (held, dropped) = oneshot::channel::<()>();
    let mut work = Box::pin(heavy.run(async move {
        let _held = held;
        let _ = begun.send(());
        std::future::pending::<Result<(), Status>>().await
    }));
    assert!((&mut work).now_or_never().is_none());
    begins.await.expect("it has begun");
    drop(work);
    assert!(dropped.await.is_err(), "its state went with it");
}

#[tokio::test]
async fn panic_in_heavy_work_propagates_to_the_caller() {
    let heavy = heavy();
    let work = heavy.run(async { panic!("as planned") as Result<(), Status> });
    let outcome = std::panic::AssertUnwindSafe(work).catch_unwind().await;
    assert!(outcome.is_err());
    assert_eq!(heavy.run(async { Ok(1) }).await.expect("it goes on"), 1);
}

#[tokio::test]
async fn nested_heavy_work_does_not_deadlock() {
    let heavy = heavy();
    let mut all = Vec::new();
    for _ in 0..available_parallelism().map_or(1, usize::from) * RUNNING_PER_PROCESSOR {
        let inner = heavy.clone();
        all.push(heavy.run(async move { inner.run(async { Ok(2) }).await }));
    }
    let outcomes = tokio::time::timeout(Duration::from_secs(20), futures::future::join_all(all));
    assert!(outcomes.await.expect("none waits for itself").iter().all(Result::is_ok));
}

#[tokio::test]
async fn response_stream_whose_producer_panics_ends_with_an_error() {
    let heavy = heavy();
    let pieces = |ends: bool| {
        futures::stream::iter(0..5).map(move |n| {
            assert!(ends || n < 3, "as planned");
            Ok(Bytes::from(vec![n]))
        })
    };
    let whole: Vec<_> = heavy.stream(pieces(true)).collect().await;
    assert!(whole.len() == 5 && whole.iter().all(Result::is_ok));
    let broken: Vec<_> = heavy.stream(pieces(false)).collect().await;
    assert!(broken.last().is_some_and(Result::is_err), "{broken:?}");
}

#[tokio::test]
async fn stream_on_the_heavy_work_thread_pool_stops_when_its_reader_is_dropped() {
    let heavy = heavy();
    let (held, dropped) = oneshot::channel::<()>();
    let endless = futures::stream::pending().inspect(move |_: &std::io::Result<Bytes>| {
        let _ = &held;
    });
    let mut stream = heavy.stream(endless);
    assert!(stream.next().now_or_never().is_none());
    drop(stream);
    assert!(dropped.await.is_err(), "its source went with it");
}
