//! Runs many API calls for one object concurrently, without starving the work on other objects.

use futures::future::join_all;
use tokio::sync::Mutex;

/// Runs the API calls concurrently, but yields to all other tasks before each call starts. A call does the API server's work in the calling
/// task. With a plain `join_all`, every step of another controller would therefore have to wait for all of the calls.
pub(crate) async fn join_all_fairly<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    let turn = Mutex::new(());
    let mut waiting = Vec::new();
    for call in calls {
        waiting.push(yield_then_call(&turn, call));
    }
    join_all(waiting).await
}

async fn yield_then_call<F: Future>(turn: &Mutex<()>, call: F) -> F::Output {
    let held = turn.lock().await;
    tokio::task::yield_now().await;
    drop(held);
    call.await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn fair_join_runs_its_futures_concurrently_and_yields_to_other_tasks_before_starting_each() {
        static STEPS: AtomicUsize = AtomicUsize::new(0);
        tokio::spawn(async {
            loop {
                STEPS.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
            }
        });
        let all_started = tokio::sync::Barrier::new(40);
        let seen = join_all_fairly(
            (0..40)
                .map(|_| async {
                    let steps = STEPS.load(Ordering::Relaxed);
                    all_started.wait().await;
                    steps
                })
                .collect(),
        )
        .await;
        assert!(seen[39] - seen[0] >= 20, "{seen:?}");
    }
}
