//! The controller for API Priority and Fairness. It configures flow control from the FlowSchemas and PriorityLevelConfigurations, writes
//! the status of the FlowSchemas, and restores the default objects of both kinds.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/apf_controller.go`, `pkg/registry/flowcontrol/rest`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{AdminKind, Backend, Client, ObjectReader, User, Verb};
use api_machinery::{ObjectExt, Status, format_time};
use flow_control::BORROWING_PERIOD;
use flow_control::bootstrap::{self, Change};
use futures::future::join_all;
use futures::{Stream, StreamExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::handlers::Core;
use crate::registry::conditions;

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const LEVELS: AdminKind = AdminKind::PRIORITY_LEVELS;
const SCHEMAS: AdminKind = AdminKind::FLOW_SCHEMAS;
/// The field manager of the default flow control objects.
const PRODUCER: &str = "api-priority-and-fairness-config-producer-v1";
const CONSUMER: &str = "api-priority-and-fairness-config-consumer-v1";
/// How often the default FlowSchemas and priority levels are restored, and failed writes are retried.
const RESYNC_PERIOD: Duration = Duration::from_secs(60);
/// The pause after each round of writes to flow control objects. API servers whose caches differ may overwrite each other's writes, and the
/// pause limits how fast they do so.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long startup waits for the first writes of the default flow control objects and their status. A webhook or a full disk may block
/// these writes, but must not block the server's start.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of changes to FlowSchemas and priority levels that are processed in one batch.
const BATCH_LIMIT: usize = 1024;

#[derive(Clone)]
pub(crate) struct Controller {
    core: Arc<Core>,
    client: Client,
    reader: Arc<dyn ObjectReader>,
}

impl Controller {
    pub fn new(core: Arc<Core>, backend: Arc<dyn Backend>, reader: Arc<dyn ObjectReader>) -> Self {
        let client = Client::new(backend, User::api_server());
        Self { core, client, reader }
    }

    /// Restores the default FlowSchemas and priority levels, writes the status of the FlowSchemas, and configures flow control. It runs
    /// once, before the first client is served.
    pub async fn start(&self) {
        let writes = async {
            self.restore_defaults().await;
            let _ = self.core.caches.catch_up().await;
            self.write_status().await;
        };
        let _ = timeout(START_TIMEOUT, writes).await;
        self.configure();
    }

    /// Runs three loops: one applies configuration changes, one updates the seats that priority levels borrow from each other, and one
    /// writes default objects and statuses. They are separate so that a hanging write does not delay configuration changes.
    pub async fn run(self) {
        let (Ok(mut for_config), Ok(mut for_status)) = (self.changes(), self.changes()) else {
            return;
        };
        let configure = async {
            while for_config.next().await.is_some() {
                self.configure();
            }
        };
        let borrow = async {
            loop {
                sleep(BORROWING_PERIOD).await;
                self.core.flow.update_borrowing();
            }
        };
        let write = async {
            loop {
                self.restore_defaults().await;
                let resync = Instant::now() + RESYNC_PERIOD;
                while Instant::now() < resync {
                    let _ = timeout_at(resync, for_status.next()).await;
                    self.write_status().await;
                    sleep(WRITE_INTERVAL).await;
                }
            }
        };
        tokio::select! { () = configure => {}, _ = borrow => {}, _ = write => {} }
    }

    fn changes(&self) -> Result<impl Stream<Item = ()> + Send + Unpin, Status> {
        let watch = |kind: AdminKind| self.client.backend().watch(GROUP, kind.plural());
        let both = futures::stream::select(watch(LEVELS)?, watch(SCHEMAS)?);
        Ok(both.ready_chunks(BATCH_LIMIT).map(drop).boxed())
    }

    fn stored(&self, kind: AdminKind) -> Vec<Arc<Value>> {
        self.reader.list(kind, None)
    }

    fn configure(&self) {
        let (levels, schemas) = (self.stored(LEVELS), self.stored(SCHEMAS));
        self.core.flow.configure(&borrowed(&levels), &borrowed(&schemas));
    }

    async fn restore_defaults(&self) {
        let mut writes = Vec::new();
        for (kind, defaults) in [(LEVELS, bootstrap::levels()), (SCHEMAS, bootstrap::schemas())] {
            let plural = kind.plural();
            let path = |object: &Value| format!("{plural}/{}", object.name());
            for change in bootstrap::changes(defaults, &borrowed(&self.stored(kind))) {
                let (verb, path, body) = match change {
                    Change::Create(object) => (Verb::Post, plural.to_owned(), object),
                    Change::Update(object) => (Verb::Put, path(&object), object),
                    Change::Delete(object) => {
                        let unchanged = json!({"resourceVersion": object.resource_version()});
                        (Verb::Delete, path(&object), json!({"preconditions": unchanged}))
                    }
                };
                writes.push(self.write(verb, path, PRODUCER, body));
            }
        }
        join_all(writes).await;
    }

    async fn write_status(&self) {
        let (now, mut writes) = (format_time(jiff::Timestamp::now()), Vec::new());
        for stored in self.stored(SCHEMAS) {
            let level = stored.text(&["spec", "priorityLevelConfiguration", "name"]);
            let exists = self.reader.get(GROUP, LEVELS.plural(), "", level).is_some();
            let mut schema = Value::clone(&stored);
            conditions::set(&mut schema, dangling(level, exists), &now);
            if schema != *stored {
                let path = format!("{}/{}/status", SCHEMAS.plural(), schema.name());
                writes.push(self.write(Verb::Put, path, CONSUMER, schema));
            }
        }
        join_all(writes).await;
    }

    /// Writes a flow control object. Every API server makes the same writes, so 404 and 409 only mean that another server was first, and
    /// are ignored.
    async fn write(&self, verb: Verb, path: String, manager: &str, body: Value) {
        let url = format!("/apis/{GROUP}/v1/{path}?fieldManager={manager}");
        let written = self.client.raw(verb, url, "application/json", body.to_string().into());
        if let Err(error) = written.await
            && !matches!(error.code, 404 | 409)
        {
            tracing::warn!(path, %error, "failed to write an object of API Priority and Fairness; retrying within a minute");
        }
    }
}

fn borrowed(objects: &[Arc<Value>]) -> Vec<&Value> {
    objects.iter().map(Arc::as_ref).collect()
}

fn dangling(level: &str, exists: bool) -> Value {
    let (status, reason, end) =
        if exists { ("False", "Found", "and it exists") } else { ("True", "NotFound", "but there is no such object") };
    let message = format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?} {end}");
    json!({"type": "Dangling", "status": status, "reason": reason, "message": message})
}
