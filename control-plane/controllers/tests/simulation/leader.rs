//! Runs the controllers term after term, with the faults of Sieve (Sun et al., OSDI 2022): a term that ends between two writes, an informer
//! that lags, and one that misses intermediate states.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Call, Informers, RawEvent, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use controllers::{Options, run_all};
use dyn_async::dyn_async;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::world::{World, is_write, pause};

const CONTROLLERS: &str =
    "daemonset,deployment,garbagecollector,job,podgc,pvc-protection,replicaset,serviceaccount,statefulset";
const LONGEST_REQUEST: Duration = Duration::from_millis(50);
const LONGEST_ELECTION: Duration = Duration::from_secs(5);

/// A time in which the informer of one resource gets no events.
#[derive(Clone, Copy)]
pub struct Lag {
    pub plural: &'static str,
    pub until: Instant,
    /// Whether the informer then lists again, and so never sees the states in between.
    pub hides: bool,
}

#[derive(Default)]
pub struct Faults {
    /// The number of writes after which the term ends.
    pub writes_left: Option<u32>,
    pub lag: Option<Lag>,
}

/// The controllers' backend for one term.
#[derive(Clone)]
struct Term {
    world: Arc<World>,
    faults: Arc<Mutex<Faults>>,
    end: CancellationToken,
}

/// Runs the controllers for ever.
pub async fn run(world: Arc<World>, faults: Arc<Mutex<Faults>>) {
    loop {
        let end = CancellationToken::new();
        let term = Arc::new(Term { world: world.clone(), faults: faults.clone(), end: end.clone() });
        let informers = Informers::new(term.clone());
        let options = Options { controllers: CONTROLLERS.parse().expect("controllers"), ..Options::default() };
        run_all(term, informers.clone(), options, None, end).await;
        informers.stop();
        world.log("the term has ended");
        pause(LONGEST_ELECTION).await;
    }
}

impl Term {
    /// Counts a write, and ends the term if it is one too many.
    fn count_write(&self) {
        let writes_left = &mut self.faults.lock().writes_left;
        if *writes_left == Some(0) {
            self.end.cancel();
        }
        *writes_left = writes_left.and_then(|left| left.checked_sub(1));
    }
}

#[dyn_async]
impl Backend for Term {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        pause(LONGEST_REQUEST).await;
        if is_write(&call) {
            self.count_write();
        }
        if self.end.is_cancelled() {
            return Err(Status::service_unavailable("the term has ended"));
        }
        self.world.call(call).await
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        let start = (self.world.api.watch(group, plural)?, self.clone(), group.to_owned(), plural.to_owned());
        let events = stream::unfold(start, async |(mut events, term, group, plural)| {
            let mut event = events.next().await?;
            let lag = term.faults.lock().lag.filter(|lag| lag.plural == plural && lag.until > Instant::now());
            if let Some(lag) = lag {
                sleep_until(lag.until).await;
                if lag.hides {
                    (events, event) = (term.world.api.watch(&group, &plural).expect("a watch"), RawEvent::Restarted);
                }
            }
            Some((event, (events, term, group, plural)))
        });
        Ok(events.boxed())
    }
}
