//! Tests that compare `RangeStream` with `Range`, and that write and compact in the middle of a stream.

use prost::Message;
use raft_store::{PutRequest, RequestOp, TxnRequest};
use tonic::{Code, Request};
use xebec_proto::etcdserverpb::kv_server::Kv;

use super::*;
use crate::front::Options;
use crate::testing::front;

/// Writes 250 keys with two megabytes in all, and returns the store's revision.
async fn fill(front: &Front, byte: u8) -> i64 {
    let mut revision = 0;
    for first in (0..250).step_by(50) {
        let put = |number| {
            RequestOp::Put(PutRequest {
                key: format!("k{number:03}").into(),
                value: vec![byte; 8 * 1024].into(),
                ..Default::default()
            })
        };
        let txn = TxnRequest { success: (first..first + 50).map(put).collect(), ..Default::default() };
        revision = front.store.txn(txn).await.unwrap().revision;
    }
    revision
}

fn request(key: &'static str, range_end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

async fn open(front: &Front, request: &pb::RangeRequest) -> Result<Chunks, Status> {
    let opened = Kv::range_stream(front, Request::new(request.clone())).await;
    Ok(opened?.into_inner())
}

/// Merges the chunks of a `RangeStream` response into one `RangeResponse`, as a client does.
async fn merged(
    mut chunks: impl Stream<Item = Result<pb::RangeStreamResponse, Status>> + Unpin,
) -> Result<pb::RangeResponse, Status> {
    let mut whole = pb::RangeResponse::default();
    while let Some(chunk) = chunks.next().await {
        let bytes = chunk?.range_response.unwrap().encode_to_vec();
        assert!(whole.header.is_none(), "only the last chunk has a header");
        assert!(bytes.len() < 300 * 1024, "a chunk of {}", bytes.len());
        whole.merge(&bytes[..]).unwrap();
    }
    Ok(whole)
}

fn told(status: Status) -> (Code, String) {
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn range_stream_returns_the_same_data_or_error_as_a_single_range_call() {
    let (front, _dir) = front(Options::default()).await;
    let past = fill(&front, 1).await;
    let now = fill(&front, 2).await;
    front.store.compact(past - 1, false).await.unwrap();
    let ranges = [("k", "l"), ("k140", "\0"), ("k007", ""), ("x", "y"), ("l", "k"), ("", "")];
    for (key, end) in ranges {
        for revision in [0, past - 2, past - 1, now + 1] {
            for (limit, keys_only, count_only) in [
                (0, false, false),
                (-1, true, false),
                (1, false, true),
                (17, true, false),
                (100, false, false),
                (110, true, false),
                (250, true, false),
            ] {
                let request = pb::RangeRequest { revision, limit, keys_only, count_only, ..request(key, end) };
                let streamed = async { merged(open(&front, &request).await?).await };
                let streamed = streamed.await.map_err(told);
                let whole = front.handle_range(request.clone()).await.map_err(told);
                assert!(streamed == whole, "{request:?}");
            }
        }
    }
    front.store.shutdown().await;
}

#[tokio::test]
async fn range_stream_reads_one_revision_despite_concurrent_writes_or_fails_if_it_is_compacted() {
    let (front, _dir) = front(Options::default()).await;
    fill(&front, 0).await;
    for (byte, limit, compacts, fails) in [(1, 0, true, false), (2, 200, false, false), (3, 200, true, true)] {
        let request = pb::RangeRequest { limit, ..request("k", "l") };
        let before = front.handle_range(request.clone()).await.unwrap();
        let mut chunks = open(&front, &request).await.unwrap();
        let first = chunks.next().await;
        let revision = fill(&front, byte).await;
        if compacts {
            front.store.compact(revision, false).await.unwrap();
        }
        let found = merged(stream::iter(first).chain(chunks)).await;
        let compacted = told(status(raft_store::Error::Compacted { compact_revision: revision }));
        let expected = if fails { Err(compacted) } else { Ok(before) };
        assert!(found.map_err(told) == expected, "{limit} {compacts}");
    }
    front.store.shutdown().await;
}

#[test]
fn range_stream_rejects_sort_orders_and_revision_filters_as_unimplemented() {
    let rejection = |change: fn(&mut RangeRequest)| {
        let mut request = RangeRequest::default();
        change(&mut request);
        check(&request).err().map(|status| status.code())
    };
    let refused = Some(Code::Unimplemented);
    assert_eq!(rejection(|r| r.sort_order = SortOrder::Ascend), None);
    assert_eq!(rejection(|r| r.sort_order = SortOrder::Descend), refused);
    assert_eq!(rejection(|r| r.sort_target = SortTarget::Value), refused);
    assert_eq!(rejection(|r| r.max_create_revision = 3), refused);
}
