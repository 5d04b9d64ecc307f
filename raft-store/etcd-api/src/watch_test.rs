//! Tests the limits and timers of watch streams. The options are set so that the tests reach them quickly.

use std::time::Duration;

use futures::{Stream, StreamExt};
use tonic::Status;
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::watch_request::RequestUnion;

use crate::front::Options;
use crate::splice::WatchReply;
use crate::testing::front;

const LIMIT: Duration = Duration::from_secs(60);

fn create(progress_notify: bool) -> Result<pb::WatchRequest, Status> {
    let request = pb::WatchCreateRequest { key: "k".into(), progress_notify, ..Default::default() };
    Ok(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) })
}

/// Returns a stream that yields the given requests at once and then stays open.
fn requests(
    made: Vec<Result<pb::WatchRequest, Status>>,
) -> impl Stream<Item = Result<pb::WatchRequest, Status>> + Send + Unpin + 'static {
    futures::stream::iter(made).chain(futures::stream::pending())
}

fn creates(count: usize) -> Vec<Result<pb::WatchRequest, Status>> {
    (0..count).map(|_| create(false)).collect()
}

/// The fields of a watch response that the tests compare: the watcher's id, whether it was cancelled, and the reason.
type Reported = (i64, bool, String);

fn made(id: i64) -> Reported {
    (id, false, String::new())
}

fn refused(reason: &str) -> Reported {
    (-1, true, reason.to_owned())
}

/// Reads the next `count` responses of a watch stream.
async fn said(responses: &mut (impl Stream<Item = Result<WatchReply, Status>> + Unpin), count: usize) -> Vec<Reported> {
    let responses = responses.take(count).collect::<Vec<_>>();
    let responses = tokio::time::timeout(LIMIT, responses).await.unwrap();
    let said = responses.into_iter().map(|response| {
        let response = response.unwrap().into_message();
        (response.watch_id, response.canceled, response.cancel_reason)
    });
    said.collect()
}

#[tokio::test]
async fn number_of_watchers_on_one_etcd_watch_stream_is_limited() {
    let options = Options { max_watchers_per_stream: 2, ..Options::default() };
    let (front, _dir) = front(options).await;
    let mut responses = Box::pin(front.watch_stream(requests(creates(3))));
    let rejection = refused("etcdserver: too many watchers on one stream");
    assert_eq!(said(&mut responses, 3).await, [made(0), made(1), rejection]);
    front.store.shutdown().await;
}

#[tokio::test]
async fn total_number_of_watchers_across_all_etcd_watch_streams_is_limited() {
    let options = Options { max_watchers: 3, ..Options::default() };
    let (front, _dir) = front(options).await;
    let mut first = Box::pin(front.watch_stream(requests(creates(2))));
    assert_eq!(said(&mut first, 2).await, [made(0), made(1)]);
    let mut second = Box::pin(front.watch_stream(requests(creates(2))));
    let rejection = refused("etcdserver: too many watchers on this member");
    assert_eq!(said(&mut second, 2).await, [made(0), rejection]);
    let page = crate::metrics_page::render(&front);
    for line in ["xebec_store_watchers_refused_total 1", "etcd_debugging_mvcc_watch_stream_total 2"] {
        assert!(page.lines().any(|found| found == line), "{line}: {page}");
    }
    // Watchers that end free their slots.
    drop(first);
    let room = front.watchers.acquire_many(2);
    drop(tokio::time::timeout(LIMIT, room).await.unwrap().unwrap());
    let mut third = Box::pin(front.watch_stream(requests(creates(1))));
    assert_eq!(said(&mut third, 1).await, [made(0)]);
    front.store.shutdown().await;
}

#[tokio::test]
async fn progress_request_on_a_watch_stream_without_watchers_returns_the_current_revision() {
    let (front, _dir) = front(Options::default()).await;
    let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
    let progress = pb::WatchRequest { request_union: Some(progress) };
    let mut responses = Box::pin(front.watch_stream(requests(vec![Ok(progress)])));
    let told = tokio::time::timeout(LIMIT, responses.next()).await.unwrap();
    let told = told.unwrap().unwrap().into_message();
    assert_eq!((told.watch_id, told.created, told.canceled), (-1, false, false));
    assert_eq!(told.header.unwrap().revision, front.store.revision());
    front.store.shutdown().await;
}

#[tokio::test]
async fn idle_watchers_get_requested_progress_notifications() {
    let options = Options { watch_progress_notify_interval: Duration::ZERO, ..Options::default() };
    let (front, _dir) = front(options).await;
    let made = vec![create(false), create(true)];
    let mut responses = Box::pin(front.watch_stream(requests(made)).skip(2));
    for _ in 0..2 {
        let told = tokio::time::timeout(LIMIT, responses.next()).await.unwrap();
        let told = told.unwrap().unwrap().into_message();
        let revision = told.header.unwrap().revision;
        assert_eq!((told.watch_id, told.events.len(), revision), (1, 0, 1));
    }
    front.store.shutdown().await;
}
