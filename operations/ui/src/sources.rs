//! Reads objects from the API, either once or continuously by watches, and turns them into the rows that the web UI shows. If one kind of
//! object cannot be read, a row of the kind `Notice` reports that, and the other kinds are still read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api_machinery::Timestamp;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt};
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::confidential::Confidential;
use crate::kinds::{self, CAUSES, Kind, NAMESPACES, NETWORK, NODE_METRICS, POLICIES, WORKLOADS};
use crate::live::{self, Probe, View};
use crate::redact::redact_for_display;
use crate::row::{Level, Row, Rows};
use crate::view;

/// How long changes to table rows are batched before they are sent to the web UI's page.
const BATCH: Duration = Duration::from_millis(400);
const METRICS_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long one watch request lasts before it is resumed by another. That reveals a revoked permission, and a dead connection beside which
/// the probes pass, as they may behind a load balancer.
const WATCH_SECONDS: u32 = 10;
/// How long the start of a watch may take. Behind a load balancer, it can reach a master that hangs.
const START_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(3);
const RETRY_FORBIDDEN: Duration = Duration::from_secs(60);
/// The number of objects in one page of a list request.
const PAGE: u32 = 500;
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The data sources of the UI for one cluster, and the rows that were read from them with one user's permissions.
pub struct Sources {
    pub(crate) client: watch::Sender<Client>,
    /// The confidential values that were found in the specs of workloads. They are collected only when workloads are listed, and not from
    /// watch events.
    confidential: Mutex<Confidential>,
    namespace: Option<String>,
    /// The UI's table rows, grouped by their source: a kind of API object, or `masters` for the status of the masters.
    rows: Mutex<BTreeMap<&'static str, Rows>>,
    probe: Mutex<Option<Probe>>,
    changed: Notify,
}

fn is_forbidden(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

/// Returns a readable message for a client error. The error's own text is often unsuitable, because it contains the names of Rust types.
pub fn message(error: &kube::Error) -> String {
    let text = match error {
        kube::Error::Api(status) => return status.message.clone(),
        kube::Error::Service(_) | kube::Error::HyperError(_) => {
            let causes = std::iter::successors(Some(error as &dyn std::error::Error), |&error| error.source());
            causes.last().unwrap_or(error).to_string()
        }
        error => error.to_string(),
    };
    // rustls says this, with a link to its manual, when a master dies.
    if text.contains("close_notify") { "the connection has broken off".to_owned() } else { text }
}

fn notice(kind: &Kind, error: &kube::Error) -> Row {
    let notice = Row::new("Notice", kind.name).why(message(error));
    match error {
        _ if is_forbidden(error) => notice.status(Level::Idle, "Forbidden"),
        kube::Error::Api(status) if status.code == 404 => notice.status(Level::Idle, "Not served"),
        _ => notice.status(Level::Error, "Unavailable"),
    }
}

fn row(kind: &Kind, object: &mut DynamicObject) -> Row {
    object.metadata.managed_fields = None;
    object.data["metadata"] = json!(object.metadata);
    kind.row(&object.data)
}

/// Redacts a row for display. The report does not use this, because it finds secrets best in whole messages.
fn redacted(row: Row) -> Row {
    Row { why: redact_for_display(&row.why), ..row }
}

fn api(client: Client, kind: &Kind, namespace: Option<&str>) -> Api<DynamicObject> {
    let (group, version) = kind.api_version.split_once('/').unwrap_or(("", kind.api_version));
    let resource = ApiResource {
        group: group.into(),
        version: version.into(),
        api_version: kind.api_version.into(),
        kind: kind.name.into(),
        plural: kind.plural.into(),
    };
    match namespace.filter(|_| kind.is_namespaced) {
        Some(namespace) => Api::namespaced_with(client, namespace, &resource),
        None => Api::all_with(client, &resource),
    }
}

/// Returns a client whose requests fail unless their response begins within [`START_TIMEOUT`].
fn with_start_timeout(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let send = tower::service_fn(move |request| {
        let client = client.clone();
        async move { client.send(request).await }
    });
    Client::new(tower::timeout::Timeout::new(send, START_TIMEOUT), namespace)
}

impl Sources {
    /// Creates the UI's data sources, which read the objects in `namespace`. If that is `None`, they read all namespaces. If the user may
    /// not list pods in all namespaces, they fall back to the namespace of the kubeconfig's context.
    pub async fn new(client: Client, namespace: Option<String>) -> Self {
        let mut sources = Self {
            client: watch::Sender::new(client),
            confidential: Mutex::default(),
            namespace,
            rows: Mutex::default(),
            probe: Mutex::default(),
            changed: Notify::new(),
        };
        let [pods, ..] = &CAUSES;
        if sources.namespace.is_none()
            && let Ok(Err(error)) =
                timeout(RETRY, api(sources.client(), pods, None).list(&ListParams::default().limit(1))).await
            && is_forbidden(&error)
        {
            sources.namespace = Some(sources.client().default_namespace().to_owned());
        }
        sources
    }

    pub(crate) fn client(&self) -> Client {
        self.client.borrow().clone()
    }

    /// Restarts all of the UI's watches with `client`, which connects to another master. A watch on a master that has lost power would
    /// never end by itself.
    pub fn switch_to(&self, client: Client) {
        self.client.send_replace(client);
    }

    /// Returns the namespace to which the UI is restricted, or `None` if it shows all namespaces.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Replaces all UI table rows that were read from `source`, which names a kind of API object, or is `masters` for the status of the
    /// masters.
    pub fn set(&self, source: &'static str, rows: Vec<Row>) {
        self.change(source, |known| *known = rows.into_iter().map(Row::entry).collect());
    }

    fn insert(&self, source: &'static str, rows: impl IntoIterator<Item = Row>) {
        self.change(source, |known| known.extend(rows.into_iter().map(Row::entry)));
    }

    fn change(&self, source: &'static str, change: impl FnOnce(&mut Rows)) {
        change(self.rows.lock().entry(source).or_default());
        self.changed.notify_one();
    }

    fn view(&self) -> Rows {
        let all = self.rows.lock().values().flatten().map(|(key, row)| (key.clone(), row.clone())).collect();
        view::join(&all, Timestamp::now())
    }

    async fn list(&self, kind: &Kind, namespace: Option<&str>) -> Vec<Row> {
        self.select(kind, namespace, ListParams::default()).await
    }

    async fn select(&self, kind: &Kind, namespace: Option<&str>, parameters: ListParams) -> Vec<Row> {
        let api = api(self.client(), kind, namespace);
        let (mut rows, mut parameters) = (Vec::new(), parameters.labels(kind.selector).limit(PAGE));
        loop {
            let page = timeout(PAGE_TIMEOUT, api.list(&parameters)).await;
            let page = match page.map_err(|elapsed| kube::Error::Service(elapsed.into())).flatten() {
                Ok(page) => page,
                Err(error) => return vec![notice(kind, &error)],
            };
            for mut object in page.items {
                let row = row(kind, &mut object);
                let failing_in = row.needs_attention().then_some(&*row.namespace);
                self.confidential.lock().collect(&object.data["spec"], failing_in);
                rows.push(row);
            }
            parameters.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if parameters.continue_token.is_none() {
                return rows;
            }
        }
    }

    async fn load(&self, kinds: impl Iterator<Item = &Kind>, namespace: Option<&str>) {
        join_all(kinds.map(|kind| async move { self.insert(kind.name, self.list(kind, namespace).await) })).await;
    }

    /// Lists every kind of object that the UI shows once, without watching, and returns the resulting table rows.
    pub async fn read(&self) -> Rows {
        self.load(kinds::watched().chain([&NODE_METRICS, &POLICIES]), self.namespace()).await;
        self.view()
    }

    /// Returns the potentially confidential values, such as environment variables and command arguments, of the workloads that the UI has
    /// read. A value that equals the name or the namespace of an object is left out.
    pub async fn confidential_values(&self) -> BTreeSet<String> {
        let confidential = std::mem::take(&mut *self.confidential.lock());
        let mut values = confidential.resolve(&self.client()).await;
        for row in self.view().values() {
            values.remove(&row.name);
            values.remove(&row.namespace);
        }
        values
    }

    /// Returns the problems of the cluster's users as the page lists them, and the Namespaces whose deletion is stuck.
    pub fn failing(&self) -> Vec<Arc<Row>> {
        let mut rows = Vec::from_iter(self.view().into_values().filter(|row| row.place.is_some()));
        rows.sort_by_key(|row| row.place);
        rows.into_iter().map(|row| Arc::new(redacted(Arc::unwrap_or_clone(row)))).collect()
    }

    /// Loads from the API the objects from which [`Self::failing`] finds the problems. The Events that explain them are loaded only for the
    /// namespaces of the first `explained` problems. The call may be cancelled.
    pub async fn read_failing(&self, explained: usize) {
        let ([pods, events, claims, nodes, classes], [services, slices, ingresses]) = (&CAUSES, &NETWORK);
        // Each kind follows those whose absence would make it look broken.
        self.load(WORKLOADS.iter().chain([slices, nodes, classes]), self.namespace()).await;
        self.load([pods, services, claims].into_iter(), self.namespace()).await;
        self.load([ingresses, &NAMESPACES].into_iter(), self.namespace()).await;
        // Only an Event shows that a CronJob cannot start its Jobs.
        if self.rows.lock().get("CronJob").is_some_and(|rows| !rows.is_empty()) {
            let warnings = ListParams::default().fields("involvedObject.kind=CronJob,type=Warning");
            self.insert(events.name, self.select(events, self.namespace(), warnings).await);
        }
        let namespaces: BTreeSet<_> = self.failing().iter().take(explained).map(|row| row.namespace.clone()).collect();
        for namespace in namespaces.iter().filter(|namespace| !namespace.is_empty()) {
            self.load([events].into_iter(), Some(namespace)).await;
        }
    }

    /// Watches the API, and publishes the UI's table rows to `view` whenever they change, and after each probe. It never returns.
    pub(crate) async fn follow(&self, view: watch::Sender<Arc<View>>) {
        let metrics = async {
            loop {
                self.set(NODE_METRICS.name, self.list(&NODE_METRICS, None).await);
                sleep(METRICS_INTERVAL).await;
            }
        };
        let publish = async {
            loop {
                self.changed.notified().await;
                let next = view.borrow().next(self.view(), self.probe.lock().as_ref());
                view.send_replace(Arc::new(next));
                sleep(BATCH).await;
            }
        };
        let watches = async {
            let mut switches = self.client.subscribe();
            loop {
                tokio::select! {
                    _ = join_all(kinds::watched().map(|kind| self.keep_watching(kind))) => {}
                    _ = switches.changed() => {}
                    () = self.probe_until_recovery() => {}
                }
            }
        };
        futures::future::join3(watches, metrics, publish).await;
    }

    /// Probes the master, and returns when it passes after an outage. The watches must then start again, because they may have died
    /// silently. A single failure is not taken for an outage, so that a busy master gets no lists on top.
    async fn probe_until_recovery(&self) {
        let mut failures = 0_u32;
        loop {
            let next = sleep(PROBE_INTERVAL);
            let probe = live::probe(&self.client()).await;
            failures = match probe {
                Ok(_) if failures > 1 => return,
                Ok(_) => 0,
                Err(_) => failures + 1,
            };
            *self.probe.lock() = Some(probe);
            self.changed.notify_one();
            next.await;
        }
    }

    /// Keeps the UI's rows for `kind` up to date, forever. While there is no watch, a `Notice` row says so. A failed watch is followed by
    /// a new list instead of being resumed, because only a complete list removes that row.
    async fn keep_watching(&self, kind: &Kind) {
        use watcher::Error::{InitialListFailed, WatchFailed, WatchStartFailed};
        let loading = || Row::new("Notice", kind.name).status(Level::Idle, "Loading");
        self.insert(kind.name, [loading()]);
        loop {
            let notice = match self.watch(kind).await {
                Err(InitialListFailed(error) | WatchStartFailed(error) | WatchFailed(error)) => notice(kind, &error),
                _ => loading(),
            };
            if notice.status == "Forbidden" {
                self.set(kind.name, vec![notice]);
                sleep(RETRY_FORBIDDEN).await;
            } else {
                self.insert(kind.name, [notice]);
                sleep(RETRY).await;
            }
        }
    }

    /// Lists and watches the objects of `kind`, and keeps their UI table rows up to date. The previous rows are kept until the list is
    /// complete.
    async fn watch(&self, kind: &Kind) -> watcher::Result<()> {
        let config = watcher::Config::default().labels(kind.selector).timeout(WATCH_SECONDS);
        let mut events =
            watcher::watcher(api(with_start_timeout(self.client()), kind, self.namespace()), config).boxed();
        let mut listed = Vec::new();
        while let Some(event) = events.try_next().await? {
            match event {
                Event::Init => listed.clear(),
                Event::InitApply(mut object) => listed.push(redacted(row(kind, &mut object))),
                Event::InitDone => self.set(kind.name, std::mem::take(&mut listed)),
                Event::Apply(mut object) => self.insert(kind.name, [redacted(row(kind, &mut object))]),
                Event::Delete(mut object) => {
                    self.change(kind.name, |rows| drop(rows.remove(&*row(kind, &mut object).key())))
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_connection_is_described_without_the_link_of_a_library() {
        let cause = "peer closed connection without sending TLS close_notify: https://docs.rs/rustls";
        assert_eq!(message(&kube::Error::ReadEvents(std::io::Error::other(cause))), "the connection has broken off");
    }

    #[tokio::test(start_paused = true)]
    async fn watch_that_gets_no_response_is_reported() {
        let hung = tower::service_fn(|_| std::future::pending::<kube::Result<http::Response<kube::client::Body>>>());
        let sources = Sources::new(Client::new(hung, "a"), Some("a".into())).await;
        let failed = timeout(2 * START_TIMEOUT, sources.watch(&NAMESPACES)).await;
        assert!(matches!(failed, Ok(Err(_))), "{failed:?}");
    }
}
