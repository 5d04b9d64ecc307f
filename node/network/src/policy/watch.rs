//! Watches the masters' stream of policies, pods and namespaces, and reconnects when it ends.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{AsyncBufReadExt, StreamExt};
use health::Backoff;
use network_policy::{HEARTBEAT_INTERVAL, Message, PATH, State, Update};
use tokio::time::{sleep, timeout};

/// How long the node waits for a master to respond to a request for the NetworkPolicy stream, and then for each line of the stream.
const TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// The maximum number of lines of the policy stream that are combined into one [`Event::Changes`].
const BATCH: usize = 4096;

/// An event of the policy watch.
#[derive(Debug)]
pub(crate) enum Event {
    /// A snapshot of all NetworkPolicies, pods and namespaces. It replaces the state that was received so far, and is never older than that
    /// state.
    Snapshot(State),
    Changes(Vec<Update>),
    /// The source addresses that nodes use besides their InternalIPs, as the watch of Nodes reports them.
    Nodes(crate::routes::NodeAliases),
    /// The NetworkPolicy stream from the masters failed, so the node's copy of the policies may be stale until the next snapshot.
    Failed(WatchError),
}

/// The reason why the node's watch of NetworkPolicies did not start or broke off.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WatchError {
    #[error("cannot watch NetworkPolicies: {0}")]
    Api(#[from] Box<kube::Error>),
    #[error("the watch of NetworkPolicies broke off: {0}")]
    Read(#[from] std::io::Error),
    #[error("cannot parse the watch of NetworkPolicies: {0}")]
    Parse(#[from] serde_json::Error),
    #[error("the watch of NetworkPolicies timed out")]
    Timeout(#[from] tokio::time::error::Elapsed),
}

/// Returns an endless stream of policy events, which reconnects to the masters when necessary.
pub(crate) fn watch(client: kube::Client) -> BoxStream<'static, Event> {
    let watch = Watch { client, connection: None, backoff: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF), has_tried: false };
    let steps = futures::stream::unfold(watch, |mut watch| async move {
        let events = watch.step().await.unwrap_or_else(|error| {
            watch.connection = None;
            vec![Event::Failed(error)]
        });
        Some((futures::stream::iter(events), watch))
    });
    // The same failure again is no news, and would fill the log during a long outage.
    let mut last_failure: Option<String> = None;
    let news = steps.flatten().filter(move |event| {
        let failure = match event {
            Event::Failed(error) => Some(error.to_string()),
            _ => None,
        };
        let is_news = failure.is_none() || failure != last_failure;
        last_failure = failure;
        std::future::ready(is_news)
    });
    news.boxed()
}

struct Watch {
    client: kube::Client,
    connection: Option<Connection>,
    backoff: Backoff,
    /// Whether a connection to the NetworkPolicy stream has been attempted before. Only later attempts wait before they connect.
    has_tried: bool,
}

struct Connection {
    lines: BoxStream<'static, Vec<std::io::Result<String>>>,
    /// The snapshot of NetworkPolicies, pods and namespaces that a master is still sending, if there is one.
    partial: Option<State>,
}

impl Watch {
    async fn step(&mut self) -> Result<Vec<Event>, WatchError> {
        let Some(connection) = &mut self.connection else {
            if self.has_tried {
                sleep(self.backoff.next_delay()).await;
            }
            self.has_tried = true;
            self.connection = Some(timeout(TIMEOUT, connect(&self.client)).await??);
            return Ok(Vec::new());
        };
        let Some(lines) = timeout(TIMEOUT, connection.lines.next()).await? else {
            self.connection = None;
            return Ok(Vec::new());
        };
        let mut events = Vec::new();
        for line in lines {
            read(serde_json::from_str(&line?)?, &mut connection.partial, &mut events);
        }
        if connection.partial.is_none() {
            self.backoff.reset();
        }
        Ok(events)
    }
}

fn read(message: Message, partial: &mut Option<State>, events: &mut Vec<Event>) {
    match message {
        Message::Snapshot => *partial = Some(State::default()),
        Message::Synced => events.extend(partial.take().map(Event::Snapshot)),
        Message::Heartbeat => {}
        Message::Update(update) => match (partial, events.last_mut()) {
            (Some(state), _) => drop(state.apply(update)),
            (None, Some(Event::Changes(changes))) => changes.push(update),
            (None, _) => events.push(Event::Changes(vec![update])),
        },
    }
}

/// Opens the policy stream.
async fn connect(client: &kube::Client) -> Result<Connection, WatchError> {
    let request = http::Request::get(format!("{PATH}?watch=true")).body(Vec::new());
    let request = request.map_err(|error| Box::new(kube::Error::HttpError(error)))?;
    let body = client.request_stream(request).await.map_err(Box::new)?;
    Ok(Connection { lines: body.lines().ready_chunks(BATCH).boxed(), partial: Some(State::default()) })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use kube::client::Body;
    use serde_json::json;

    use super::*;

    const NAMESPACE: &str = r#"{"update":{"namespace":{"name":"a"}}}"#;

    /// Watches a fake master that gives these responses in turn, and returns the stream of policy events.
    fn master(responses: Vec<(u16, String)>) -> BoxStream<'static, Event> {
        let mut responses = responses.into_iter();
        let service = tower::service_fn(move |_: http::Request<Body>| {
            let (code, body) = responses.next().unwrap();
            let response = http::Response::builder().status(code);
            let response = response.body(Body::from(body.into_bytes())).unwrap();
            std::future::ready(Ok::<_, Infallible>(response))
        });
        watch(kube::Client::new(service, "default"))
    }

    #[tokio::test(start_paused = true)]
    async fn rejected_network_policy_watch_is_an_error_and_not_an_empty_list_of_policies() {
        for code in [403, 404, 503] {
            let status = json!({"kind": "Status", "status": "Failure", "code": code});
            let event = master(vec![(code, status.to_string())]).next().await;
            assert!(matches!(event, Some(Event::Failed(_))), "{code}: {event:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn network_policy_snapshot_is_discarded_if_its_stream_ends_before_it_is_complete() {
        let cut = format!("\"snapshot\"\n{NAMESPACE}\n");
        let whole = format!("\"snapshot\"\n\"synced\"\n\"heartbeat\"\n{NAMESPACE}\n");
        let mut events = master(vec![(200, cut), (200, whole)]);
        let first = events.next().await.unwrap();
        assert!(matches!(first, Event::Snapshot(state) if state == State::default()));
        let second = events.next().await.unwrap();
        assert!(matches!(second, Event::Changes(changes) if changes.len() == 1));
    }
}
