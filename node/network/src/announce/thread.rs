//! The thread on which a node announces its pool addresses.
//!
//! A holder that is silent for a second loses its addresses, and their connections break. So it must wait neither for the agent's other
//! tasks, nor for a processor while the node starts many pods.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The highest priority of ordinary scheduling. Unlike a real-time priority, it leaves other threads a share during a flood of packets.
const NICENESS: i32 = -20;

/// Runs `task` on a new thread with a high priority and its own runtime. Dropping the returned future cancels the task, and a panic of the
/// task continues in the caller.
pub(super) async fn run_with_priority<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    let dropped = CancellationToken::new();
    let task = dropped.clone().run_until_cancelled_owned(task);
    let _cancel = dropped.drop_guard();
    std::thread::Builder::new().name("announce".to_owned()).spawn(move || {
        // On Linux this concerns only the calling thread, and what it starts.
        if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
            tracing::info!(%error, "failed to raise a thread's priority; load balancer addresses may move under load");
        }
        let run = || tokio::runtime::Builder::new_current_thread().enable_all().build().map(|own| own.block_on(task));
        let _ = sender.send(catch_unwind(AssertUnwindSafe(run)));
    })?;
    let ended = receiver.await.expect("the thread sends its outcome, also after a panic");
    let output = ended.unwrap_or_else(|panic| resume_unwind(panic))?;
    Ok(output.expect("the task is cancelled only when this future is dropped"))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use rustix::process::getpriority_process;

    use super::*;

    #[tokio::test]
    async fn only_the_task_gets_the_high_priority() {
        if let Some(reason) = crate::testbed::missing(&[]) {
            return testbed_core::skip::because(reason);
        }
        let before = getpriority_process(None);
        assert_eq!(run_with_priority(async { getpriority_process(None) }).await.unwrap(), Ok(NICENESS));
        assert_eq!(getpriority_process(None), before);
    }

    #[tokio::test]
    async fn a_panic_of_the_task_reaches_the_caller() {
        let running = run_with_priority::<()>(async { resume_unwind(Box::new("the cause")) });
        let panic = AssertUnwindSafe(running).catch_unwind().await.unwrap_err();
        assert_eq!(panic.downcast_ref(), Some(&"the cause"));
    }
}
