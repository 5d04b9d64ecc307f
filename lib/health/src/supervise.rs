//! Supervises long-running tasks. A task that fails, ends or panics is restarted with backoff, and its health check fails while it is down.

use std::any::Any;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::{Backoff, Check};

const FIRST_BACKOFF: Duration = Duration::from_millis(250);
/// The maximum delay before a task is restarted. It is short, because the task must recover within 10 s after the cause is gone.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// How long a restarted task must run before its health check passes again.
const UP_AFTER: Duration = Duration::from_secs(2);
/// The run time after which a task's restart backoff is reset.
const RESET_AFTER: Duration = Duration::from_secs(60);

impl Check {
    /// Runs the task that `start` creates until `stop` is cancelled, and restarts it whenever it returns or panics before that. The task
    /// itself must return at `stop`, so that it can shut down gracefully.
    ///
    /// This check says only whether the task runs. Whether its work succeeds belongs in a separate check.
    pub async fn supervise<F, E>(self, stop: CancellationToken, mut start: impl FnMut() -> F)
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        let mut backoff = Backoff::new(FIRST_BACKOFF, MAX_BACKOFF);
        loop {
            let began = Instant::now();
            let cause = self.run_once(start()).await;
            if stop.is_cancelled() {
                return;
            }
            self.fail(cause);
            if began.elapsed() >= RESET_AFTER {
                backoff.reset();
            }
            if stop.run_until_cancelled(sleep(backoff.next_delay())).await.is_none() {
                return;
            }
            tracing::debug!(task = self.name, "restarting task");
        }
    }

    /// Like [`Self::supervise`], for a task that returns no error. The task is dropped when `stop` is cancelled.
    pub async fn keep_running<F>(self, stop: CancellationToken, mut start: impl FnMut() -> F)
    where
        F: Future<Output = ()>,
    {
        let supervised = self.supervise(stop.clone(), || start().map(Ok::<(), &str>));
        stop.run_until_cancelled(supervised).await;
    }

    /// Runs a supervised task until it ends, without restarting it, and returns the reason why it ended.
    async fn run_once<E: Display>(&self, task: impl Future<Output = Result<(), E>>) -> String {
        let mut task = pin!(AssertUnwindSafe(task).catch_unwind().map(why_ended));
        if let Ok(cause) = timeout(UP_AFTER, &mut task).await {
            return cause;
        }
        self.pass();
        task.await
    }
}

fn why_ended<E: Display>(outcome: Result<Result<(), E>, Box<dyn Any + Send>>) -> String {
    match outcome {
        Ok(Ok(())) => "the task ended unexpectedly".to_owned(),
        Ok(Err(error)) => format!("{error:#}"),
        Err(panic) => {
            let formatted = panic.downcast_ref::<String>().map(String::as_str);
            let message = formatted.or(panic.downcast_ref::<&str>().copied());
            format!("the task panicked: {}", message.unwrap_or("no message"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Health;

    #[tokio::test(start_paused = true)]
    async fn supervised_task_that_fails_panics_or_returns_is_reported_and_restarted() {
        let (health, stop) = (Health::default(), CancellationToken::new());
        let (mut runs, stopped) = (0, stop.clone());
        let check = health.check("proxy", "see the log");
        let task = tokio::spawn(check.supervise(stop.clone(), move || {
            runs += 1;
            let stopped = stopped.clone();
            async move {
                match runs {
                    1 => return Err("nft is missing"),
                    2 => panic!("a bug"),
                    3 => {}
                    _ => stopped.cancelled().await,
                }
                Ok(())
            }
        }));
        let (mut known, mut seen) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            health.changed_from(&known).await;
            known = health.problems();
            seen.push(known.first().map(|p| p.cause.clone()).unwrap_or_default());
        }
        let ended = "the task ended unexpectedly";
        assert_eq!(seen, ["nft is missing", "the task panicked: a bug", ended, ""]);
        stop.cancel();
        task.await.unwrap();
        assert_eq!(health.problems(), []);
    }
}
