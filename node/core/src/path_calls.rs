//! Calls on paths that a pod or a user can mount over. Such a call hangs for as long as the file server behind the path is gone, and
//! nothing can cancel it. It therefore has a thread of its own, and only its own pod or volume waits for it (docs/adr/0152).
//!
//! This module must not know what the calls do.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// The maximum number of threads. It is well above the number of volumes on a node, all of which may hang at once.
const MAX_THREADS: usize = 16_384;
/// How long an idle thread waits for another call before it ends.
const THREAD_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The age at which the last value of a path is dropped, because nobody asks for it any more.
const UNUSED_TTL: Duration = Duration::from_secs(600);

/// Runs blocking work on a thread that the rest of the process does not need, and for which the process does not wait when it exits. The
/// caller must not repeat the work before it has returned; [`PathCalls`] ensures that.
pub fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // Only its pool of blocking threads is used.
    static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = Builder::new_current_thread();
        builder.thread_name("path-call").max_blocking_threads(MAX_THREADS).thread_keep_alive(THREAD_IDLE_TIMEOUT);
        builder.build().expect("a runtime without drivers needs nothing from the kernel")
    });
    THREADS.spawn_blocking(work)
}

/// How recent a value must be, and how long a caller waits for it.
#[derive(Debug, Clone, Copy)]
pub struct Freshness {
    /// The age below which the last value is used without a new call.
    pub max_age: Duration,
    /// How long to wait for a call. It counts from the call's start, so that a call that hangs does not delay each later caller.
    pub timeout: Duration,
}

/// Makes at most one call at a time for each path, and keeps its last value.
pub struct PathCalls<T>(Mutex<HashMap<PathBuf, Call<T>>>);

/// The latest call for a path.
#[derive(Clone)]
struct Call<T> {
    began: Instant,
    /// The last value, with the time at which it arrived. The channel is open while the call is in flight.
    last: watch::Receiver<Option<(T, Instant)>>,
}

impl<T> Call<T> {
    /// Returns whether the call has ended, and has left no value that is younger than `max_age`.
    fn is_outdated(&self, max_age: Duration) -> bool {
        let has_ended = self.last.has_changed().is_err();
        has_ended && self.last.borrow().as_ref().is_none_or(|(_, arrived)| arrived.elapsed() >= max_age)
    }
}

impl<T> Default for PathCalls<T> {
    fn default() -> Self {
        PathCalls(Mutex::default())
    }
}

impl<T: Clone + Send + Sync + 'static> PathCalls<T> {
    /// Returns the value for `path`, and runs `call` for it unless the last value is recent enough or a call is in flight. If the call
    /// takes too long, it continues, and the last value is returned. Returns `None` if there is no value yet.
    ///
    /// `call` must do its blocking work in [`on_own_thread`]. If it returns `None`, the last value stays.
    pub async fn get(
        &self,
        path: &Path,
        freshness: Freshness,
        call: impl Future<Output = Option<T>> + Send + 'static,
    ) -> Option<T> {
        let Call { began, mut last } = self.begin(path, freshness.max_age, call);
        let ended = async { while last.changed().await.is_ok() {} };
        let _ = timeout_at(began + freshness.timeout, ended).await;
        last.borrow().as_ref().map(|(value, _)| value.clone())
    }

    /// Forgets the values of the paths below `directory`, which has been removed.
    pub fn forget_below(&self, directory: &Path) {
        self.0.lock().retain(|path, call| !(path.starts_with(directory) && call.is_outdated(Duration::ZERO)));
    }

    fn begin(&self, path: &Path, max_age: Duration, call: impl Future<Output = Option<T>> + Send + 'static) -> Call<T> {
        let mut calls = self.0.lock();
        let value = match calls.get(path) {
            Some(latest) if !latest.is_outdated(max_age) => return latest.clone(),
            Some(latest) => latest.last.borrow().clone(),
            None => {
                calls.retain(|_, call| !call.is_outdated(UNUSED_TTL));
                None
            }
        };
        let (sender, last) = watch::channel(value);
        tokio::spawn(async move {
            if let Some(value) = call.await {
                sender.send_replace(Some((value, Instant::now())));
            }
        });
        let latest = Call { began: Instant::now(), last };
        calls.insert(path.to_owned(), latest.clone());
        latest
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};
    use std::sync::mpsc;

    use tokio::time::sleep;

    use super::*;

    const FRESHNESS: Freshness = Freshness { max_age: Duration::from_secs(60), timeout: Duration::from_secs(1) };

    #[tokio::test(start_paused = true)]
    async fn value_is_used_until_it_is_too_old_or_forgotten() {
        let calls = PathCalls::default();
        let path = Path::new("/pod/volume");
        assert_eq!(calls.get(path, FRESHNESS, ready(Some(1))).await, Some(1));
        assert_eq!(calls.get(path, FRESHNESS, ready(Some(2))).await, Some(1));
        sleep(FRESHNESS.max_age).await;
        assert_eq!(calls.get(path, FRESHNESS, ready(None)).await, Some(1));
        assert_eq!(calls.get(path, FRESHNESS, ready(Some(3))).await, Some(3));
        calls.forget_below(Path::new("/pod"));
        assert_eq!(calls.get(path, FRESHNESS, ready(Some(4))).await, Some(4));
    }

    #[tokio::test(start_paused = true)]
    async fn call_that_hangs_is_not_repeated_and_delays_only_its_first_caller() {
        let calls = PathCalls::default();
        let hung = Path::new("/hung");
        calls.get(hung, FRESHNESS, ready(Some(1))).await;
        sleep(FRESHNESS.max_age).await;
        let began = Instant::now();
        assert_eq!(calls.get(hung, FRESHNESS, pending()).await, Some(1));
        assert_eq!(calls.get(hung, FRESHNESS, ready(Some(2))).await, Some(1));
        assert_eq!(began.elapsed(), FRESHNESS.timeout);
        sleep(2 * UNUSED_TTL).await;
        calls.forget_below(hung);
        assert_eq!(calls.get(Path::new("/other"), FRESHNESS, ready(Some(3))).await, Some(3));
        assert_eq!(calls.get(hung, FRESHNESS, ready(Some(4))).await, Some(1));
    }

    #[test]
    fn work_that_hangs_takes_no_thread_from_the_runtime_and_does_not_delay_its_end() {
        let (_never, blocked) = mpsc::channel::<()>();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            drop(on_own_thread(move || blocked.recv()));
            assert_eq!(on_own_thread(|| 1).await.unwrap(), 1);
            assert_eq!(tokio::task::spawn_blocking(|| 2).await.unwrap(), 2);
        });
    }
}
