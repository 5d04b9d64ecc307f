//! Paces a controller that has no work queue, with the same limits for each key, and reports its hot loops.

use std::sync::{Arc, Weak};
use std::time::Duration;

use health::Health;
use parking_lot::Mutex;
use tokio::time::{sleep, sleep_until};

use crate::informer::ObjectKey;
use crate::pace::Paces;
use crate::writes::Writes;

const PROBE_PERIOD: Duration = Duration::from_secs(10);
const FIX: &str = "correct the webhook, policy or client that undoes the writes";

/// The rate limits of one controller's keys. Cheap to clone.
#[derive(Clone)]
pub struct Pacer(Arc<Mutex<Paces<ObjectKey>>>);

impl Pacer {
    /// Starts a pacer whose hot loops fail the health check `check`. The check is registered when it first fails.
    pub fn start(health: &Health, check: &'static str) -> Self {
        let paces = Arc::default();
        tokio::spawn(monitor(Arc::downgrade(&paces), health.clone(), check));
        Self(paces)
    }

    /// Waits until `key` may write again, runs `work`, and charges its writes. The waits of several keys overlap, so a caller that visits
    /// its keys in turn loses at most a tenth of a second in each round, unless it creates pods.
    pub async fn run<T>(&self, key: ObjectKey, work: impl Future<Output = T>) -> T {
        let held_until = self.0.lock().held_until(&key);
        if let Some(ready_at) = held_until {
            sleep_until(ready_at).await;
        }
        let (output, writes) = Writes::of(work).await;
        if !writes.is_empty() {
            self.0.lock().charge(key, writes, 0);
        }
        output
    }

    /// Declares that the key's next write is new work, even if it equals the last one.
    pub fn forget_last_write(&self, key: &ObjectKey) {
        self.0.lock().forget_last_write(key);
    }
}

/// Reports hot loops until the pacer is dropped.
async fn monitor(paces: Weak<Mutex<Paces<ObjectKey>>>, health: Health, check: &'static str) {
    let mut has_failed = false;
    while has_failed || paces.strong_count() > 0 {
        sleep(PROBE_PERIOD).await;
        let problem = paces.upgrade().and_then(|paces| {
            let mut paces = paces.lock();
            paces.forget_idle();
            paces.hot_loops()
        });
        if let Some(cause) = &problem {
            health.check(check, FIX).fail(cause);
        } else if has_failed {
            health.check(check, FIX).pass();
        }
        has_failed = problem.is_some();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tokio::time::Instant;

    use super::*;
    use crate::backend::Verb;
    use crate::writes::Write;

    /// Writes as fast as allowed, and returns whether the health check then names the key.
    async fn is_reported(body: impl Fn(u32) -> Value, is_new_work: bool) -> bool {
        let health = Health::default();
        let pacer = Pacer::start(&health, "loop");
        let key = ObjectKey::new("shop", "web");
        let start = Instant::now();
        for round in 0..2501 {
            if is_new_work {
                pacer.forget_last_write(&key);
            }
            let write = Write::of(Verb::Put, "/web", body(round).to_string().as_bytes());
            pacer.run(key.clone(), async { write.expect("a write").count(true) }).await;
        }
        assert_eq!(start.elapsed().as_secs(), 75);
        let problems = health.problems();
        drop(pacer);
        sleep(PROBE_PERIOD).await;
        assert_eq!(health.problems(), []);
        problems.iter().any(|problem| problem.cause.starts_with("keeps repeating a write for shop/web,"))
    }

    #[tokio::test(start_paused = true)]
    async fn key_that_repeats_its_write_is_paced_and_reported() {
        let with_time = |round| json!({"metadata": {"resourceVersion": round}, "status": {"second": round / 20}});
        assert!(is_reported(with_time, false).await);
        let patch = |round| json!([{"op": "test", "value": round}, {"op": "add", "value": 1}]);
        assert!(is_reported(patch, false).await);
    }

    #[tokio::test(start_paused = true)]
    async fn key_that_follows_the_writes_of_others_is_paced_but_not_reported() {
        assert!(!is_reported(|round| json!({"status": {"ready": round % 2}}), false).await);
        assert!(!is_reported(|round| json!([{"op": "add", "value": round}]), false).await);
        assert!(!is_reported(|_| json!({"status": {"used": 0}}), true).await);
    }
}
