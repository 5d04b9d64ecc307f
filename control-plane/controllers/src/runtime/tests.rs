//! Tests that each kind of controller failure shows in the health check, and that the controller recovers from it by itself.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use api_client::{Call, RawEvent, WatchStream};
use api_machinery::Status;
use dyn_async::dyn_async;
use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::*;
use crate::error::Outcome;

/// The name of the stage at which the test's controller is currently made to fail, or empty if it works.
static BROKEN: Mutex<&str> = Mutex::new("");
static RECONCILED: AtomicBool = AtomicBool::new(false);
static TASKS: AtomicUsize = AtomicUsize::new(0);

fn pass(stage: &str) {
    let broken = *BROKEN.lock();
    assert!(broken != stage, "a bug in {stage}");
}

/// A fake backend with one Node that changes every second.
struct OneNode;

#[dyn_async]
impl Backend for OneNode {
    async fn call(&self, _: Call) -> Result<Bytes, Status> {
        Ok(Bytes::new())
    }

    fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
        if *BROKEN.lock() == "watch" {
            return Ok(stream::empty().boxed());
        }
        let changes = stream::iter(0_u32..).then(|generation| async move {
            sleep(Duration::from_secs(1)).await;
            let node = serde_json::json!({"metadata": {"name": "n", "generation": generation}});
            let json = Bytes::from(node.to_string());
            RawEvent::Applied { json }
        });
        Ok(stream::iter([RawEvent::Synced]).chain(changes).boxed())
    }
}

struct Breakable;

#[dyn_async]
impl Controller for Breakable {
    async fn reconcile(&self, _: &ObjectKey) -> Outcome {
        pass("reconcile");
        RECONCILED.store(true, SeqCst);
        Ok(())
    }
}

fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    context.keep_running("timer", || async {
        sleep(Duration::from_millis(1)).await;
        pass("task");
        TASKS.fetch_add(1, SeqCst);
        std::future::pending::<Result<(), Status>>().await
    });
    pass("start");
    let queue = queue.clone();
    context.informer::<Node>().on_change(move |change| {
        pass("handler");
        queue.add(ObjectKey::of(change.object().as_ref()));
    });
    Arc::new(Breakable)
}

const BREAKABLE: &[Row] = &[Row { name: "ttl-controller", identity: "ttl-controller", gate: None, workers: 2, start }];

#[tokio::test(start_paused = true)]
async fn a_broken_controller_fails_the_health_check_until_it_recovers() {
    for (stage, expect) in [
        ("start", "ttl-controller: the task panicked: a bug in start"),
        ("task", "timer: the task panicked: a bug in task"),
        ("reconcile", "reconcile: ttl-controller panicked on n: a bug in reconcile"),
        ("handler", "event handler: Node panicked on n: a bug in handler"),
        ("watch", "Node: the informer's watch ended"),
    ] {
        *BROKEN.lock() = stage;
        TASKS.store(0, SeqCst);
        let (options, stop) = (Options::default(), CancellationToken::new());
        let (health, backend) = (options.health.clone(), Arc::new(OneNode));
        let informers = Informers::new(backend.clone());
        let running = run(BREAKABLE, backend, informers.clone(), options, None, stop.clone());
        let running = tokio::spawn(running);
        sleep(Duration::from_secs(3)).await;
        let causes: Vec<_> = health.problems().into_iter().map(|p| p.cause).collect();
        assert_eq!(causes, [expect]);

        *BROKEN.lock() = "";
        RECONCILED.store(false, SeqCst);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(health.problems(), [], "{stage}");
        assert!(RECONCILED.load(SeqCst), "{stage}");
        assert_eq!(TASKS.load(SeqCst), 1, "{stage}");

        // A problem does not outlast the term.
        *BROKEN.lock() = "reconcile";
        sleep(Duration::from_secs(3)).await;
        assert_eq!(health.problems().len(), 1);
        stop.cancel();
        let stopped = timeout(Duration::from_secs(1), running).await;
        stopped.expect("in time").expect("no panic");
        informers.stop();
        assert_eq!(health.problems(), []);
    }
}

/// The number of pods that [`Replacing`] will still create.
static PODS_LEFT: AtomicUsize = AtomicUsize::new(1000);

/// A controller whose pods fail at once.
struct Replacing(Client, Queue);

#[dyn_async]
impl Controller for Replacing {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        self.0.post::<Pod>(key.namespace(), "", "", &()).await?;
        if PODS_LEFT.fetch_sub(1, SeqCst) > 1 {
            self.1.add(key.clone());
        }
        Ok(())
    }
}

fn start_replacing(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    queue.add(ObjectKey::new("shop", "web"));
    Arc::new(Replacing(context.client.clone(), queue.clone()))
}

#[tokio::test(start_paused = true)]
async fn a_controller_that_keeps_creating_pods_is_paced_and_its_key_is_reported_until_it_stops() {
    const REPLACING: &[Row] = &[Row { start: start_replacing, ..BREAKABLE[0] }];
    let options = Options::default();
    let health = options.health.clone();
    let backend = Arc::new(OneNode);
    let informers = Informers::new(backend.clone());
    tokio::spawn(run(REPLACING, backend, informers, options, None, CancellationToken::new()));
    sleep(Duration::from_secs(50)).await;
    assert!((390..400).contains(&PODS_LEFT.load(SeqCst)), "{PODS_LEFT:?}");
    assert_eq!(health.problems(), []);
    sleep(Duration::from_secs(25)).await;
    assert!(health.problems()[0].cause.starts_with("ttl-controller: keeps creating objects for shop/web,"));
    sleep(Duration::from_secs(40)).await;
    assert_eq!(PODS_LEFT.load(SeqCst), 0);
    assert_eq!(health.problems(), []);
}
